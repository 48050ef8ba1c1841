"""Each test makes a small edit to a class or a database, and then does what the refusal or the status says."""

import sys
import types

import attrs
import pytest
import trio

import trio_raft
from tests.replicated.deploys import DEARER, OLD, hotel
from tests.replicated.doubts import WITH_LOG, differ, income, lead, left_in_doubt, pay, problems
from tests.sqlite.test_guards import Guarded, Old, Unguarded
from trio_raft import ConfigurationError, IncompatibleVersion, StateMachineError

pytestmark = pytest.mark.slow

HEAD = """
import enum
from typing import Any
from trio_raft import Replicated, ReplicatedSQLite, command

class Color(enum.Enum):
    RED = enum.auto()
"""
COUNTER = """
class App(Replicated):
    state_version = 2
    value: int = 0

    @command
    def add(self, amount: int, tag: Any, color: Color) -> None:
        self.value += amount
"""
NOTES = """
class App(ReplicatedSQLite):
    migrations = ["create table notes (text)", "create table tags (name)"]

    @command
    def add(self, amount: int, tag: Any, color: Color) -> None:
        self.db.execute("insert into notes values (?)", [amount])
"""
PROGRAMS = {"counter": HEAD + COUNTER, "notes": HEAD + NOTES}


@pytest.fixture
def start(config, path, monkeypatch):
    async def start(source, *, adds=False, snapshot=False, is_fresh=False):
        module = types.ModuleType("edited")
        monkeypatch.setitem(sys.modules, "edited", module)
        exec(source, vars(module))
        file = path.with_name("fresh.db") if is_fresh else path
        settings = attrs.evolve(config, data_directory=path.with_name("fresh")) if is_fresh else config
        async with trio_raft.open_node(settings, module.App(file) if "migrations" in source else module.App()) as node:
            await node.wait_leader()
            await node.barrier()
            if adds:
                await node.propose(module.App.add(1, (1, 2), module.Color.RED))
            if snapshot:
                await node.snapshot()

    return start


async def refusal(start, source, kind=ConfigurationError):
    with pytest.raises(kind) as caught:
        await start(source)
    assert caught.type is kind
    text = str(caught.value)
    last = text.rsplit(". ", maxsplit=1)[-1]
    assert "if the data is disposable" in last
    assert ("database file" in last) == ("migrations" in source)
    return text


@pytest.mark.real_clock
@pytest.mark.gate_cases(3)
@pytest.mark.parametrize(
    ("program", "old", "new"),
    [
        ("counter", "def add", "def plus"),
        ("counter", "tag: Any, ", ""),
        ("counter", "tag: Any", "tag: tuple[int, int]"),
        ("counter", "tag: Any", "tag: dict[str, int]"),
        ("notes", "amount: int", "amount: str"),
    ],
)
@pytest.mark.usefixtures("in_format_6")
async def test_a_snapshot_lets_a_command_change(start, program, old, new):
    source = PROGRAMS[program]
    await start(source, adds=True)
    text = await refusal(start, source.replace(old, new))
    assert "once a snapshot covers its calls" in text
    assert "True" not in text
    assert "has no command" not in text or len(text.split()) <= 60
    await start(source, snapshot=True)
    await start(source.replace(old, new))


OTHER_COMMAND = "    @command\n    def plus(self, step: int) -> None: ...\n    @command"


@pytest.mark.usefixtures("in_format_6")
@pytest.mark.real_clock
@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("program", "edit", "advice", "followed"),
    [
        ("counter", ("amount", "step"), "add a command with another name", ("    @command", OTHER_COMMAND)),
        ("notes", ("amount", "step"), "add a command with another name", ("    @command", OTHER_COMMAND)),
        ("counter", ("int = 0", "str = ''"), "add a new attribute", ("= 0", "= 0; text: str = ''")),
        ("counter", ("= 0", "= 5"), "Put it back", ("", "")),
        ("counter", ("RED", "TAN = 1; RED"), "RED = 1", ("enum.auto()", "1; TAN = 2")),
        ("notes", ("(text)", "(text, day)"), "append a new", ('(name)"', '(name)", "alter table notes add day"')),
    ],
)
async def test_a_change_of_meaning_is_not_sent_to_a_snapshot(start, program, edit, advice, followed):
    source = PROGRAMS[program]
    await start(source, adds=True)
    text = await refusal(start, source.replace(*edit))
    assert advice in text
    assert "snapshot" not in text
    await start(source.replace(*edit), is_fresh=True)
    await start(source.replace(*followed))


@pytest.mark.real_clock
@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.parametrize(
    ("program", "cut"), [("counter", "state_version = 2"), ("notes", '"create table tags (name)"')]
)
async def test_a_lowered_version_is_put_back(start, program, cut, snapshot):
    source = PROGRAMS[program]
    await start(source, adds=True, snapshot=snapshot)
    assert "put it back" in await refusal(start, source.replace(cut, ""), IncompatibleVersion)
    await start(source)


@pytest.mark.real_clock
async def test_two_releases_remove_an_attribute(start):
    source = PROGRAMS["counter"]
    raised = source.replace("version = 2", "version = 3")
    first = raised.replace("self.value +=", "if self.entry.version < 3: self.value +=")
    first += "    def switch_version(self, entry): self.value = 0"
    second = raised.replace("value: int = 0", "").replace("self.value += amount", "pass")
    await start(source, adds=True, snapshot=True)
    assert "put it back, and see docs/deploying-versions.md, 'Removing an attribute'" in await refusal(start, second)
    await start(first, adds=True, snapshot=True)
    await start(second, adds=True)


@pytest.mark.real_clock
async def test_a_connection_is_set_up_in_its_hook(start):
    source = PROGRAMS["notes"]
    early = "    def __init__(self, path): super().__init__(path); self.db.execute('select 1')"
    with pytest.raises(ConfigurationError, match=r"__init__ uses self\.db.*connection_opened"):
        await start(source + early)
    await start(source + "    def connection_opened(self, db): db.create_function('one', 0, int)", is_fresh=True)


async def test_a_changed_body_starts_after_an_orderly_close(raft_cluster):
    async with raft_cluster(OLD, attrs.evolve(left_in_doubt(WITH_LOG), size=1)) as cluster:
        await pay(await cluster.wait_leader(), 10)
        await trio.sleep(3)
        cluster.expect_divergence()
        cluster.expect_failure("n1", StateMachineError)
        await cluster.deploy(DEARER)
        assert str(cluster.failures["n1"]).endswith("disposable, use a fresh data directory")
        await cluster.deploy(OLD)
        await cluster.start()
        await cluster.wait_leader()
        await cluster.deploy(DEARER, orderly=True)
        assert await income(await cluster.wait_leader()) == 10


class Empty(trio_raft.Replicated):
    @trio_raft.command
    def other(self) -> None: ...


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("founders", [1, 3])
async def test_a_member_of_a_cluster_is_not_told_to_throw_its_data_away(raft_cluster, founders):
    async with raft_cluster(OLD, attrs.evolve(WITH_LOG, size=founders)) as cluster:
        leader = await cluster.wait_leader()
        if founders == 1:
            await leader.add_member(await cluster.start_new(), "n2:1")
        await pay(leader, 10)
        await trio.sleep(1)
        cluster.expect_failure("n1", ConfigurationError)
        await cluster.deploy(Empty, "n1")
        assert "disposable" not in str(cluster.failures["n1"])
        await cluster.deploy(OLD, "n1")
        await cluster.start()


@pytest.mark.soak
async def test_a_tie_ends_with_the_new_code(raft_cluster):
    async with raft_cluster(OLD, left_in_doubt(WITH_LOG)) as cluster:
        await differ(cluster, hotel, n2=1, n3=2)
        await cluster.deploy(hotel(fee=3), orderly=True)
        leader = await lead(cluster, "n1")
        assert "delete nothing, and run trio-raft repair" in (await problems(leader, "diverged"))["n1"].remedy
        await leader.unfence()
        for name in "n2", "n3":
            await cluster.restart(name, disk="wiped")
            await trio.sleep(10)
        assert not (await leader.verify()).diverged
        assert [await income(node) for node in cluster.nodes.values()] == [10, 10, 10]


async def remedy_of_halted(cluster, name, *, offers_reject):
    """The remedy in the status, which leads with the guard."""
    remedy = (await problems(cluster.nodes[name], "fenced"))[name].remedy
    assert remedy.startswith("Add the guard `if self.entry.version < 3` to Unguarded.add")
    assert "Or go back to the earlier code" in remedy
    for way in "No member has applied the entry", "accept_replay":
        assert (way in remedy) == offers_reject
    return remedy


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("way", ["guard", "earlier code", "reject", "accept_replay"])
@pytest.mark.usefixtures("in_format_6")
async def test_members_that_have_all_halted_go_on_by_each_way_of_the_remedy(raft_cluster, way):
    async with raft_cluster(Old, left_in_doubt(WITH_LOG)) as cluster:
        cluster.expect_divergence()
        await cluster.client().propose(Old.add("before"))
        await trio.sleep(1)
        await cluster.kill("n3")  # This holds the switch back.
        await cluster.deploy(Unguarded)
        ticket = await (await cluster.wait_leader()).submit(Unguarded.add("during"))
        await trio.sleep(3)
        await remedy_of_halted(cluster, "n1", offers_reject=False)  # For all that it knows, n3 has applied the entry.
        await cluster.start("n3")
        await trio.sleep(10)
        for name in cluster.ids:
            assert (await remedy_of_halted(cluster, name, offers_reject=True)).endswith(f"={ticket.index}")
        remedy = (await problems(cluster.nodes["n1"], "no_leader"))[""].remedy
        assert remedy == "See the problem of n1, and follow its remedy"
        await cluster.kill(*cluster.ids)
        if way == "reject":
            for name in cluster.ids:
                cluster.reject(name, index=ticket.index, term=ticket.term)
        elif way == "accept_replay":
            config_of = cluster._config_of
            cluster._config_of = lambda each: attrs.evolve(config_of(each), accept_replay=ticket.index)
        else:
            await cluster.deploy(Guarded if way == "guard" else Old)
        await cluster.start()
        await cluster.client().propose(Old.add("after"))
        kept = ["during"] if way in ("guard", "earlier code") else []
        for node in cluster.nodes.values():
            assert await node.query(Old.titles()) == ["first", "before", *kept, "after"]


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("upgraded", [1, 2, 3])
@pytest.mark.usefixtures("in_format_6")
async def test_the_guard_ends_a_rolling_deploy_that_has_halted_members(raft_cluster, upgraded):
    """Each member halts at another entry.  With the third, no member serves."""
    async with raft_cluster(Old, left_in_doubt(WITH_LOG)) as cluster:
        cluster.expect_divergence()
        await lead(cluster, "n3")
        for name in cluster.ids[:upgraded]:
            await cluster.deploy(Unguarded, name, orderly=True)
            await (await cluster.wait_leader()).submit(Old.add(name))
            await trio.sleep(3)
        for name in cluster.ids[:upgraded]:
            await remedy_of_halted(cluster, name, offers_reject=False)
        await cluster.deploy(Guarded, orderly=True)
        for node in cluster.nodes.values():
            assert await node.query(Old.titles()) == ["first", *cluster.ids[:upgraded]]
        assert not (await (await cluster.wait_leader()).verify()).diverged


@pytest.mark.usefixtures("in_format_6")
async def test_a_halted_member_that_the_quorum_needs_is_told_of_the_guard_first(raft_cluster):
    async with raft_cluster(Old, left_in_doubt(WITH_LOG)) as cluster:
        cluster.expect_divergence()
        leader = await lead(cluster, "n3")
        await cluster.deploy(Unguarded, "n1", orderly=True)
        await leader.propose(Old.add("during"))
        await cluster.kill("n2")
        await trio.sleep(3)
        assert (await remedy_of_halted(cluster, "n1", offers_reject=False)).endswith("first bring back n2")


class HalfGuarded(Unguarded):
    @trio_raft.command
    def add(self, title: str) -> None:
        if title == "guarded":
            super(Unguarded, self).add(title)
        else:
            super().add(title)


@pytest.mark.soak
@pytest.mark.usefixtures("in_format_6")
async def test_an_entry_that_a_halted_member_has_applied_is_not_to_be_rejected(raft_cluster):
    async with raft_cluster(Old, left_in_doubt(WITH_LOG)) as cluster:
        cluster.expect_divergence()
        await cluster.client().propose(Old.add("before"))
        await trio.sleep(1)
        await cluster.kill("n3")  # This holds the switch back.
        await cluster.deploy(Unguarded)
        await cluster.deploy(HalfGuarded, "n3")
        leader = await cluster.wait_leader()
        for title in "guarded", "unguarded":
            await leader.submit(Unguarded.add(title))
        await trio.sleep(3)
        await cluster.start("n3")
        await trio.sleep(10)
        assert cluster.nodes["n3"].statistics().last_applied > cluster.nodes["n1"].statistics().last_applied
        fenced = await problems(cluster.nodes["n1"], "fenced")
        assert all(fenced[name].remedy.startswith("Add the guard") for name in cluster.ids)
        assert not any("reject" in each.remedy for each in fenced.values())
        assert "reject" not in (await problems(cluster.nodes["n1"], "no_leader"))[""].remedy
        await cluster.deploy(Guarded)


class ByHand(trio_raft.abc.StateMachine[int, None]):
    """Unlike a class, it takes no snapshot for a new member."""

    def apply(self, entry): ...
    def switch_version(self, entry): ...

    def snapshot(self):
        return [b"state"]

    def restore(self, state):
        list(state)


class Raised(ByHand):
    state_version = 2


async def test_a_cluster_that_has_grown_since_its_snapshot_keeps_its_data(raft_cluster):
    async with raft_cluster(Raised, attrs.evolve(WITH_LOG, size=1)) as cluster:
        leader = await cluster.wait_leader()
        await trio.sleep(5)  # For the switch.
        await leader.propose(1)
        await leader.snapshot()
        await leader.add_member(await cluster.start_new(), "n2:1")
        cluster.expect_failure("n1", IncompatibleVersion)
        await cluster.deploy(ByHand, "n1")
        assert "disposable" not in str(cluster.failures["n1"])
        await cluster.deploy(Raised, "n1")
        await cluster.start()


async def test_a_newcomer_whose_data_names_only_the_founder_keeps_it(raft_cluster):
    settings = attrs.evolve(WITH_LOG, snapshots=trio_raft.Snapshots(trailing_entries=0, pinned_entries=0), size=1)
    async with raft_cluster(Raised, settings) as cluster:
        leader = await cluster.wait_leader()
        await trio.sleep(5)  # For the switch.
        await leader.propose(1)
        await leader.snapshot()
        await cluster.start_new()
        cluster.network.set_delay("n1", "n2", 0.1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.add_member, "n2", "n2:1")
            await cluster.until(lambda: cluster.nodes["n2"].statistics().last_applied > 0, "n2 has the snapshot")
            cluster.expect_failure("n2", IncompatibleVersion)
            await cluster.deploy(ByHand, "n2")  # It has the snapshot, but not the entry that adds it.
            nursery.cancel_scope.cancel()
        assert "disposable" not in str(cluster.failures["n2"])
        await cluster.deploy(Raised, "n2")
        await cluster.start()


@pytest.mark.real_clock
async def test_a_default_that_fits_two_members_of_a_new_union_is_named(start):
    source = PROGRAMS["counter"] + "    items: list[int] = []"
    await start(source, adds=True)
    assert "fits several members" in await refusal(start, source.replace("list[int]", "list[int] | set[int]"))
