"""The example of docs/deploying-versions.md goes through its upgrade on real processes."""

import signal
import sys
from contextlib import AsyncExitStack
from functools import partial
from itertools import pairwise

import pytest
import trio

import points_v2
import trio_raft
from tests.processes.deployed import until
from tests.processes.programs import COMMAND_POLL_SECONDS, ROOT, environment, run_program, start_program
from tests.support.ports import held_ports

POINTS = ROOT / "examples" / "points.py"


def balances(output):
    """Those of the complete lines."""
    return [int(line.removesuffix(" points")) for line in output.split("\n")[:-1]]


@pytest.mark.usefixtures("warm_starts")
async def test_upgrade_under_the_writes_of_an_old_client(tmp_path):
    """Each write counts once, in the version of its entry.  A member can go back until the switch, but not after it."""
    nodes = {}

    async def start(name, version):
        nodes[name] = await stack.enter_async_context(start_program(POINTS, name, f"--version={version}", *options))
        await nodes[name].wait_for_output(f"{name} runs version {version}")

    async def write():
        # A line may have been printed long before it is read, but the client prints only five a second.
        wanted = len(balances(client.output)) + 4
        await client.wait_until(lambda output: len(balances(output)) >= wanted)

    async def deploy(name, version, number=signal.SIGTERM):
        await nodes[name].end_with(number)
        await start(name, version)
        await write()

    async def succeeds(verb):
        command = [sys.executable, "-m", "trio_raft", verb, "-d", tmp_path / "n1"]
        return (await trio.run_process(command, env=environment(), check=False)).returncode == 0

    async with AsyncExitStack() as stack:
        ports = stack.enter_context(held_ports(3))
        options = (f"--directory={tmp_path}", f"--port={ports[0]}")
        for name in ("n1", "n2", "n3"):
            await start(name, 1)
        client = await stack.enter_async_context(start_program(POINTS, "client", *options))
        await write()
        await deploy("n1", 2)
        await until(partial(succeeds, "status"), COMMAND_POLL_SECONDS)
        assert await succeeds("verify")
        await deploy("n2", 2, signal.SIGKILL)
        await deploy("n1", 1)
        await deploy("n3", 2)
        await deploy("n1", 2)
        await client.wait_until(lambda output: balances(output)[-1] - balances(output)[-2] == 10)

        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        async with trio_raft.open_client({"n2": members["n2"]}, "points", points_v2.Points) as new:
            assert await new.propose(points_v2.Points.spend(0)) >= 10
        await nodes["n2"].end_with(signal.SIGTERM)
        refused = await run_program(POINTS, "n2", "--version=1", *options)
        assert (refused.status, "version 2" in refused.errors) == (1, True)
        await start("n2", 2)
        await deploy("n3", 2, signal.SIGKILL)
        assert await client.end_with(signal.SIGINT) == 0

    seen = balances(client.output)
    [before] = [one for one, following in pairwise(seen) if following - one not in (1, 10)]
    assert seen == [*range(1, before + 1), *range(10 * (before + 1), 10 * len(seen) + 1, 10)]
