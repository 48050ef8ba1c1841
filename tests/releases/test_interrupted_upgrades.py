"""Real processes roll from the last release although members are killed on the way, and also during a pause."""

import pytest
import trio

from tests.golden.tokens import Vault, Wallet
from tests.releases.member import until
from tests.releases.test_class_upgrade import check_equal, wait_format
from tests.releases.test_rolling_upgrade import FOUNDERS, NEW, OLD, Cluster, cluster, ports
from tests.support.formats import RELEASED_FORMAT
from trio_raft._formats import LATEST_FORMAT

__all__ = ["cluster", "ports"]

pytestmark = pytest.mark.processes


async def begin(cluster, program):
    if program is not None:
        cluster.program = "tests.releases.class_member"
        cluster.machine = program.__name__
    cluster.has_outages = True
    await cluster.start_founders(OLD, OLD, OLD)
    await cluster.wait_writes()
    if program is not None:
        await wait_format(cluster, RELEASED_FORMAT)


async def check_whole(cluster):
    await cluster.wait_writes()
    with trio.fail_after(60):  # The steps may have been too quick for the writes that the checks ask for.
        await until(lambda: (cluster.root / "acknowledged").read_text().count("\n") > 100)
    await cluster.check_nothing_is_lost()


async def kill_all(cluster):
    for name in FOUNDERS:
        await cluster.kill(name)


@pytest.mark.parametrize("program", [Vault, Wallet])
async def test_the_leader_is_killed_at_each_step(cluster, program):
    await begin(cluster, program)
    releases = dict.fromkeys(FOUNDERS, OLD)
    for name, victim in ("n1", "n1"), ("n2", "n3"), ("n3", "n2"):
        await cluster.call(victim, "lead")
        releases[name] = NEW
        await cluster.kill(name)
        await cluster.start(name, NEW)
        await cluster.restart(victim, releases[victim])  # At the last step, the switch is under way.
    await wait_format(cluster, LATEST_FORMAT)
    await kill_all(cluster)
    await cluster.start_founders(NEW, NEW, NEW)
    await check_whole(cluster)
    await check_equal(cluster)


@pytest.fixture
async def clients(tmp_path, python_of, ports):
    running = Cluster(tmp_path, python_of, ports)
    running.program = "tests.releases.database_client"
    try:
        yield running
    finally:
        with trio.CancelScope(shield=True):
            for name in list(running.processes):
                await running.kill(name)


async def test_clients_of_both_releases_write_through_the_upgrade_of_a_database(cluster, clients):
    """The releases number a session's commands differently.  A key keeps its outcome for both."""
    await begin(cluster, Vault)
    await clients.start("n1", OLD)
    await clients.start("n2", NEW)
    await clients.wait_writes()
    parts = await clients.call_all("facts")
    for name in FOUNDERS:
        await cluster.call(name, "lead")
        await cluster.restart(name, NEW)
        await clients.wait_writes()
    await wait_format(cluster, LATEST_FORMAT)
    parts += await clients.call_all("facts")
    await cluster.call("n1", "lead")
    await cluster.restart("n1", NEW)
    await clients.wait_writes()

    for part in parts:
        assert part["outcomes"] == parts[0]["outcomes"]
        assert [await clients.call(name, "facts", part["keys"]) for name in clients.processes] == [part] * 2
    assert (await cluster.call("n1", "commands")).count("token") == len(parts)
    await check_whole(cluster)
    await check_equal(cluster)


@pytest.mark.parametrize("program", [Vault, Wallet, None], ids=["database", "class", "hand-written"])
async def test_a_pause_outlasts_the_upgrade(cluster, program):
    async def check_paused():
        assert await cluster.call_all("is_paused") == [True] * 3
        assert await cluster.call_all("commands") == [commands] * 3

    await begin(cluster, program)
    await cluster.call("n1", "pause")
    commands = await cluster.call("n1", "commands")
    # n1 also goes back, with the snapshot that this release has taken in the pause.
    for name, release in ("n1", NEW), ("n1", OLD), ("n1", NEW), ("n2", NEW), ("n3", NEW):
        await cluster.kill(name)
        await cluster.start(name, release)
        await cluster.call(name, "lead")
        await cluster.call(name, "snapshot")
        await check_paused()
    if program is not None:
        await wait_format(cluster, LATEST_FORMAT)
    await cluster.call("n2", "resume")
    await cluster.wait_writes()

    # The last release cannot read the snapshot of a pause in the latest format.  A hand-written machine can go back.
    await cluster.call("n2", "pause")
    commands = await cluster.call("n2", "commands")
    await kill_all(cluster)
    if program is not None:
        assert "IncompatibleVersion" in await cluster.failure_of("n1", OLD)
    await cluster.start_founders(NEW if program else OLD, NEW, NEW)
    await check_paused()
    await cluster.call("n1", "resume")
    await check_whole(cluster)
