"""Three processes of a database take six releases by plain rolling restarts, under writes and reads."""

import itertools
import json
import signal
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

import trio_raft
from tests.processes import rolled_shop
from tests.processes.programs import STEADY_SECONDS, start_program
from tests.processes.rolled_shop import NODES, PAUSE_SECONDS, First, addresses, request
from tests.support.ports import held_ports

RELEASES = [
    ("Fixed", 11),
    ("WithCommand", 11),
    ("WithColumn", 12),
    ("WithTable", 13),
    ("WithColumn", 12),
    ("First", 10),
]
"""With their prices: a fix, a new command, a new column, a new table, and two rollbacks."""


class Shop:
    """The members' processes, and what they and a client of the first release were told."""

    def __init__(self, directory, stack, patience):
        self.directory = directory
        self.stack = stack
        self.patience = patience
        self.port = stack.enter_context(held_ports(3))[0]
        self.running = {}
        self.answers = []

    async def start(self, release, name):
        arguments = release, name, str(self.port), str(self.patience)
        program = start_program(Path(rolled_shop.__file__), *arguments, directory=self.directory)
        self.running[name] = await self.stack.enter_async_context(program)

    async def wait_for_requests(self, name, count=2):
        await self.running[name].wait_until(lambda output: output.count("\n") >= count)

    async def stop(self, name):
        program = self.running.pop(name)
        assert await program.end_with(signal.SIGTERM) == 0, f"a call has failed on {name}"
        rest = b"".join([each async for each in program.process.stdout])
        self.answers += map(json.loads, (program.output + rest.decode()).splitlines())

    async def keep_buying(self, client, stop):
        for number in itertools.count():
            self.answers.append(await request(client, client, First, f"client/{number}"))
            if stop.is_set():
                return
            await trio.sleep(PAUSE_SECONDS)


async def take_releases(directory, patience):
    """Returns the longest wait of a write since the cluster has formed, in seconds."""
    async with AsyncExitStack() as stack:
        shop = Shop(directory, stack, patience)
        for name in NODES:
            await shop.start("First", name)
        for name in NODES:
            await shop.wait_for_requests(name)
        first_sales = {json.loads(each.output.splitlines()[0])[0] for each in shop.running.values()}
        async with trio_raft.open_client(addresses(shop.port), "shop", First) as client:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(shop.keep_buying, client, stop := trio.Event())
                for number, (release, price) in enumerate(RELEASES):
                    for name in NODES[number % 3 :] + NODES[: number % 3]:
                        await shop.stop(name)
                        await shop.start(release, name)
                        await shop.wait_for_requests(name)
                    shop.answers.append(await request(client, client, First, f"release/{number}"))
                    assert shop.answers[-1][1] == price, f"{release} is not in force"
                stop.set()
            await shop.stop(NODES[0])
            rows = await client.query(First.sales())
            assert [each.process.returncode for each in shop.running.values()] == [None, None], "a call has failed"
    # The two members that still ran have told their sales to nobody.
    untold = tuple(f"{each.process.pid}/" for each in shop.running.values())
    assert sorted(each for each in rows if not each[0].startswith(untold)) == sorted(
        (sale, price) for sale, price, _ in shop.answers
    )
    return max(seconds for sale, _, seconds in shop.answers if sale not in first_sales)


@pytest.mark.usefixtures("warm_starts")
async def test_no_call_fails_in_six_releases(tmp_path):
    """The database has each sale once, at the price that its caller was told.  (D1, D2, D4)"""
    await take_releases(tmp_path, STEADY_SECONDS)


@pytest.mark.soak
@pytest.mark.alone
async def test_no_write_waits_longer_than_a_second(tmp_path):
    seconds = await take_releases(tmp_path, trio_raft.Timeouts().election_timeout)
    print(f"the longest wait of a write: {seconds:.2f} s")  # noqa: T201
    assert seconds <= 1
