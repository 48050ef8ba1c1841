"""Real processes roll from the last release to the latest format.  That release then stops, and prints no secret."""

import sys

import pytest
import trio

from tests.golden.tokens import Vault, Wallet
from tests.releases.member import until
from tests.releases.test_class_upgrade import check_equal, wait_format
from tests.releases.test_rolling_upgrade import FOUNDERS, NEW, OLD, cluster, ports
from tests.replicated.test_secret import offline_commands
from trio_raft._formats import LATEST_FORMAT

__all__ = ["cluster", "ports"]

pytestmark = pytest.mark.processes


async def rebuild(cluster, name):
    """Make a member replay its whole log."""
    await cluster.kill(name)
    for path in [*cluster.root.glob(f"{name}.db*"), *cluster.root.glob(f"{name}/closing*")]:
        path.unlink()
    assert not [*cluster.root.glob(f"{name}/*.snapshot")]
    await cluster.start(name, NEW)
    assert await cluster.call(name, "restores") == 0


@pytest.mark.parametrize("program", [Vault, Wallet])
async def test_each_old_entry_keeps_its_outcome(cluster, python_of, program):
    cluster.program = "tests.releases.class_member"
    cluster.machine = program.__name__
    cluster.has_outages = True
    cluster.keeps_log = True  # So that a member can replay the old entries.
    await cluster.start_founders(OLD, OLD, OLD)
    parts = [await cluster.call("n1", "facts")]
    for name in FOUNDERS[:2]:
        await cluster.restart(name, NEW)
        await cluster.call(name, "lead")
        parts.append(await cluster.call(name, "facts"))
        assert parts[-1]["outcomes"] == parts[0]["outcomes"]

    await cluster.restart("n3", NEW)
    await wait_format(cluster, LATEST_FORMAT)
    parts.append(await cluster.call("n3", "facts"))
    assert parts[-1]["outcomes"] == parts[0]["outcomes"]
    await rebuild(cluster, "n2")
    await cluster.wait_writes()
    with trio.fail_after(60):  # The steps so far may have been too quick for the writes that the checks ask for.
        await until(lambda: (cluster.root / "acknowledged").read_text().count("\n") > 100)
    lines = await cluster.call("n2", "lines")
    for part in parts:
        assert (await cluster.call("n2", "facts", part["keys"]))["outcomes"] == part["outcomes"]
        assert lines[: len(part["contents"])] == part["contents"]
    await check_equal(cluster)
    await cluster.check_nothing_is_lost()

    # The old release meets the switch in a log, after a close, and in a snapshot.
    secret = await cluster.call("n1", "secret_of_snapshot")
    await cluster.kill("n1")
    await cluster.close("n2")
    await cluster.kill("n3")
    printed = [await cluster.failure_of(name, OLD) for name in FOUNDERS]
    assert all("IncompatibleVersion" in each for each in printed), printed
    [file] = cluster.root.glob("n1/*.snapshot")
    for arguments in offline_commands(str(cluster.root / "n1"), str(file), cluster.root):
        command = [sys.executable, "-m", "trio_raft", *arguments]
        ended = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False, **python_of(OLD))
        printed.append(f"{ended.stdout}{ended.stderr}")
    printed += [each.read_text() for each in cluster.root.rglob("audit.jsonl")]
    assert secret[:8] not in "".join(printed)

    await cluster.start_founders(NEW, NEW, NEW)
    await cluster.wait_writes()
    await cluster.start("n4", OLD)
    assert "too old to read the log" in await cluster.call("n1", "refusal_of", "n4", cluster.addresses["n4"])
    await cluster.kill("n4")
    await cluster.check_nothing_is_lost()
