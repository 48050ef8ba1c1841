"""From format 5 on, random values depend on a secret.  The cluster switches once all members know that format."""

import logging
from contextlib import ExitStack, nullcontext

import attrs
import pytest
import trio

import trio_raft
from tests.golden.tokens import Vault, Wallet
from tests.support.formats import RELEASED_FORMAT, held_at
from tests.support.samples import opened
from trio_raft import MembershipRefused, recovery
from trio_raft.__main__ import main
from trio_raft._formats import HAND_WRITTEN_FORMAT, LATEST_FORMAT
from trio_raft._server.raft.core.server import Server
from trio_raft._transport.handshake import Handshake
from trio_raft._types.releases import RELEASE
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import ClusterSettings, run, running_cluster

PROGRAMS = pytest.mark.parametrize("program", [Wallet, Vault])


def new(program, root):
    return program(root / "n1.db") if program is Vault else program()


@PROGRAMS
def test_values_follow_from_the_secret(monkeypatch, program):
    """Two simulated runs with one seed have the same ids, indexes and times."""

    async def drawn(digits):
        monkeypatch.setattr("trio_raft._calls.versions.secret_digits", lambda _: digits * 64)
        async with running_cluster(program, size=1) as cluster:
            leader = await cluster.wait_leader()
            await leader.propose(program.write("a"))
            [[_, values, *columns]] = await leader.read(program.contents)
        return [*values.split(), *columns]

    first, second, other = [run(drawn, digits, seed=0) for digits in "aab"]
    assert first == second
    assert set(first).isdisjoint(other)


@pytest.mark.gate_cases(1)
@PROGRAMS
async def test_a_member_gets_the_secret_with_a_snapshot(raft_cluster, program):
    settings = ClusterSettings(snapshots=trio_raft.Snapshots(trailing_entries=0, pinned_entries=0))
    async with raft_cluster(program, settings=settings) as cluster:
        await cluster.client().propose(program.write("a"))
        for node in cluster.nodes.values():
            await node.barrier()
            await node.snapshot()
        await cluster.restart("n3", disk="wiped")
        await cluster.until(lambda: cluster.nodes["n3"].statistics().snapshots.installed, "n3 has a snapshot")
        await cluster.restart("n2")
        await cluster.client().propose(program.write("b"))
        await trio.sleep(5)
        first, *others = [await node.read(program.contents) for node in cluster.nodes.values()]
        assert others == [first] * 2


class Tokens(trio_raft.StateMachine[str, str]):
    """A hand-written machine without snapshots."""

    def __init__(self):
        self.tokens = []

    def __eq__(self, other):
        return self.tokens == other.tokens

    __hash__ = None

    def apply(self, entry):
        self.tokens.append(str(entry.uuid()))
        return self.tokens[-1]


class SavedTokens(Tokens):
    def snapshot(self):
        return [" ".join(self.tokens).encode()]

    def restore(self, state):
        self.tokens = b"".join(state).decode().split()


@pytest.mark.parametrize("is_beside_store", [False, True])
def test_a_hand_written_machines_first_token_follows_from_the_secret(monkeypatch, is_beside_store):
    async def drawn(digits):
        monkeypatch.setattr("trio_raft._calls.versions.secret_digits", lambda _: digits * 64)
        async with running_cluster((lambda: StoreMachine(Tokens())) if is_beside_store else Tokens, size=1) as cluster:
            node = await cluster.wait_leader()
            async with use_store(node) if is_beside_store else nullcontext(node) as caller:
                return await caller.propose("login")

    first, second, other = [run(drawn, digits, seed=0) for digits in "aab"]
    assert first == second != other


@pytest.mark.parametrize("program", [Tokens, SavedTokens])
async def test_a_hand_written_machine_keeps_its_tokens_from_before_and_after_the_secret(raft_cluster, program):
    settings = ClusterSettings(snapshots=trio_raft.Snapshots(trailing_entries=0, pinned_entries=0))
    with ExitStack() as earlier_release:
        earlier_release.enter_context(held_at(1))
        async with raft_cluster(program, settings=settings) as cluster:
            given = [await cluster.client().propose("before")]
            earlier_release.close()
            await cluster.restart(*cluster.ids)
            assert await formats_soon(cluster) == {HAND_WRITTEN_FORMAT}
            given.append(await cluster.client().propose("after"))
            if program is SavedTokens:
                await (await cluster.wait_leader()).snapshot()
            await cluster.restart("n3", disk="wiped")
            await trio.sleep(5)
            await cluster.restart(*cluster.ids)
            given.append(await cluster.client().propose("after a restart"))
            await trio.sleep(3)
            assert [each.tokens for each in cluster.machines.values()] == [given] * 3


async def test_a_plain_store_has_no_secret(raft_cluster):
    async with raft_cluster(StoreMachine, size=1) as cluster:
        assert await formats_soon(cluster) == {1}


@pytest.mark.real_clock
async def test_the_change_feed_gives_each_entry_the_values_that_it_had(one_node):
    with held_at(4):
        async with one_node(Wallet()) as node:
            await node.propose(Wallet.write("before"))
    async with one_node(Wallet()) as node:
        await node.propose(Wallet.write("after"))
    async with one_node(Wallet()) as node:
        changes = node.changes(after=0)
        for _, drawn in await node.read(Wallet.contents):
            assert drawn.startswith(str((await anext(changes)).uuid()))


@pytest.mark.real_clock
@pytest.mark.gate_cases(2)
@PROGRAMS
@pytest.mark.parametrize("way", ["backup", "recovery from the snapshot", "recovery from the log"])
async def test_a_new_cluster_goes_on_with_the_secret(tmp_path, program, way):
    old, later = tmp_path / "old", tmp_path / "later"
    old.mkdir()
    later.mkdir()
    async with opened(old, new(program, old)) as node:
        await node.propose(program.write("a"))
        secret = (await node.snapshot()).meta.secret
        if way != "backup":
            await node.propose(program.write("b"))
        contents = await node.read(program.contents)
    target = {"to": later / "n1", "node_id": "n1", "cluster_id": "later"}
    if way == "backup":
        recovery.save_snapshot(old / "n1", tmp_path / "backup")
        recovery.restore_snapshot(tmp_path / "backup", **target)
    else:
        if way.endswith("log"):
            next(old.glob("n1/*.snapshot")).unlink()
        recovery.recover([old / "n1"], accept_data_loss=True, **target)
    async with opened(later, new(program, later), cluster_id="later") as node:
        assert await node.read(program.contents) == contents
        assert (await node.snapshot()).meta.secret == secret


@pytest.mark.real_clock
async def test_an_import_draws_a_new_secret(tmp_path):
    later = tmp_path / "later"
    later.mkdir()
    async with opened(tmp_path, new(Vault, tmp_path)) as node:
        _, digits = (await node.snapshot()).meta.secret.split()
    source = [str(tmp_path / "n1.db"), "--machine", "tests.golden.tokens:Vault"]
    target = ["--to", str(later / "n1"), "--node-id", "n1", "--cluster-id", "later"]
    assert await trio.to_thread.run_sync(main, ["import", *source, *target]) == 0
    async with opened(later, new(Vault, later), cluster_id="later") as node:
        _, new_digits = (await node.snapshot()).meta.secret.split()
    assert (len(new_digits), new_digits != digits) == (64, True)


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@PROGRAMS
async def test_nothing_prints_the_secret(tmp_path, capsys, caplog, monkeypatch, program):
    monkeypatch.setattr(Vault, "logs_arguments", True)  # For ``changes``.
    caplog.set_level(logging.DEBUG)
    directory = str(tmp_path / "n1")
    async with opened(tmp_path, new(program, tmp_path)) as node:
        await node.propose(program.write("a"))
        snapshot = await node.snapshot()
        shown = [snapshot, await node.status(), node.statistics(), node.recent_events(), node.members]
        entry = await anext(node.changes(after=0))
        shown += [entry, attrs.asdict(entry)]
    [file] = map(str, tmp_path.glob("n1/*.snapshot"))
    shown += [recovery.inspect_log(directory), recovery.inspect_snapshot(file), recovery.survey([directory])]
    for arguments in offline_commands(directory, file, tmp_path):
        assert await trio.to_thread.run_sync(main, arguments) == 0
    texts = [repr(shown), caplog.text, *capsys.readouterr(), *map(type(tmp_path).read_text, tmp_path.rglob("*.jsonl"))]
    assert snapshot.meta.secret[-16:] not in "".join(texts)


def offline_commands(directory, file, root):
    """The arguments of each command that describes a log or a snapshot."""
    for number, form in enumerate([[], ["--json"]]):
        target = ["--node-id", "n1", "--cluster-id", "later", *form]
        yield ["log", "inspect", directory, *form]
        yield ["log", "inspect", directory, "--entries", "1:1000", *form]
        yield ["snapshot", "inspect", directory, *form]
        yield ["snapshot", "inspect", file, *form]
        yield ["snapshot", "save", directory, f"{root}/saved{number}", *form]
        yield ["snapshot", "restore", file, "--to", f"{root}/restored{number}", *target]
        yield ["recover", directory, "--to", f"{root}/recovered{number}", "--accept-data-loss", *target]


# ---------------------------------------------------------------------------------------- the switch


@pytest.fixture
def old(monkeypatch):
    """The ids of the nodes that pass for the last release.  Change an id's release only while its node is down."""
    ids = set()

    def as_old(greet):
        def greeting(handshake, *arguments, **named):
            message = greet(handshake, *arguments, **named)
            return attrs.evolve(message, release=RELEASE - 1) if handshake.config.node_id in ids else message

        return greeting

    common_format = Server.common_format
    monkeypatch.setattr(Handshake, "hello", as_old(Handshake.hello))
    monkeypatch.setattr(Handshake, "answer", as_old(Handshake.answer))
    monkeypatch.setattr(
        Server, "common_format", lambda s, lead: RELEASED_FORMAT if s.node_id in ids else common_format(s, lead)
    )
    return ids


async def formats_soon(cluster):
    await trio.sleep(10)
    return {server.versions.format for server in cluster.servers()}


async def restart_as(cluster, old, name, *, is_old):
    await cluster.kill(name)
    (old.add if is_old else old.discard)(name)
    await cluster.restart(name)


async def test_the_switch_waits_for_a_founder_even_while_it_is_down(raft_cluster, old):
    old.add("n3")
    async with raft_cluster(Wallet) as cluster:
        assert await formats_soon(cluster) == {RELEASED_FORMAT}
        await cluster.kill("n3")
        assert await formats_soon(cluster) == {RELEASED_FORMAT}
        await restart_as(cluster, old, "n3", is_old=False)
        assert await formats_soon(cluster) == {LATEST_FORMAT}


@PROGRAMS
@pytest.mark.parametrize("switches", [False, True])
async def test_the_simulator_replays_each_command_in_its_format(raft_cluster, monkeypatch, program, switches):
    """Its final check compares the snapshot with a replay of the log."""
    monkeypatch.setattr(Server, "common_format", lambda *_: 4)
    async with raft_cluster(program, size=1) as cluster:
        await cluster.client().propose(program.write("a"))
        await cluster.kill("n1")
        if switches:
            monkeypatch.setattr(Server, "common_format", lambda *_: LATEST_FORMAT)
        await cluster.restart("n1")
        await cluster.client().propose(program.write("b"))
        snapshot = await cluster.nodes["n1"].snapshot()
        assert snapshot.meta.machine_format == (LATEST_FORMAT if switches else 4)


async def test_the_switch_waits_for_a_learner(raft_cluster, old):
    old.update(["n3", "n4"])
    async with raft_cluster(Wallet) as cluster:
        await (await cluster.wait_leader()).add_member(await cluster.start_new(), "n4:1", voter=False)
        await restart_as(cluster, old, "n3", is_old=False)
        assert await formats_soon(cluster) == {RELEASED_FORMAT}
        await restart_as(cluster, old, "n4", is_old=False)
        assert await formats_soon(cluster) == {LATEST_FORMAT}


@pytest.mark.parametrize("keeps_commit_index", [True, False])
async def test_the_switch_waits_for_a_member_that_has_gone_back_unseen(raft_cluster, old, keeps_commit_index):
    old.add("n2")
    async with raft_cluster(Wallet) as cluster:
        assert await formats_soon(cluster) == {RELEASED_FORMAT}
        for member in cluster.members.values():
            member.drops_commit_index = not keeps_commit_index
        await cluster.kill("n1", "n2", "n3")
        old.symmetric_difference_update(["n2", "n3"])
        await cluster.restart("n1", "n2")
        assert await formats_soon(cluster) == {RELEASED_FORMAT}
        await cluster.restart("n3")
        assert await formats_soon(cluster) == {RELEASED_FORMAT}


@pytest.mark.parametrize("keeps_commit_index", [True, False])
async def test_a_lone_node_switches_before_its_first_command(raft_cluster, old, keeps_commit_index, caplog):
    caplog.set_level("INFO", "trio_raft")
    old.add("n1")
    async with raft_cluster(Wallet, size=1) as cluster:
        await cluster.client().propose(Wallet.write("a"))
        cluster.members["n1"].drops_commit_index = not keeps_commit_index
        await restart_as(cluster, old, "n1", is_old=False)
        await cluster.client().propose(Wallet.write("b"))
        assert [server.versions.format for server in cluster.servers()] == [LATEST_FORMAT]
        assert f"n1 has applied the switch to format {LATEST_FORMAT}" in caplog.messages


async def test_an_old_node_cannot_be_added_after_the_switch(raft_cluster, old):
    old.add("n4")
    async with raft_cluster(Wallet) as cluster:
        leader = await cluster.wait_leader()
        with pytest.raises(MembershipRefused, match=r"too old to read the log of this cluster\. Upgrade n4"):
            await leader.add_member(await cluster.start_new(), "n4:1")
        await restart_as(cluster, old, "n4", is_old=False)
        await leader.add_member("n4", "n4:1")


@pytest.mark.soak
async def test_an_old_node_does_not_rejoin_after_the_switch(raft_cluster, old):
    async with raft_cluster(Wallet) as cluster:
        await cluster.client().propose(Wallet.write("a"))
        await cluster.kill("n3")
        old.add("n3")
        await cluster.restart("n3", disk="wiped")
        await trio.sleep(30)
        assert cluster.nodes["n3"].last_applied == 0
        await restart_as(cluster, old, "n3", is_old=False)
        await cluster.until(lambda: cluster.nodes["n3"].last_applied, "n3 has rejoined")
