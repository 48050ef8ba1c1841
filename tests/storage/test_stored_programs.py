"""The replicated classes and databases of each release open whole (``tests/golden/busy_programs.py``)."""

import pytest
import trio

from tests.golden import habit_programs, token_programs
from tests.golden.doubting_programs import SCENES, check_scene
from tests.golden.fenced_programs import ODD_CODE
from tests.golden.habits import lifted_in
from tests.golden.program_checks import (
    CLASS_SOURCES,
    DATABASE_SOURCES,
    check_class,
    check_contents,
    check_database,
    check_refused_rebuild,
    remove,
)
from tests.golden.programs import Basket, Hamper, OddBasket, OddShelf, Shelf
from tests.golden.sample import config_of
from tests.support.samples import ARCHIVES, opened, unpack
from tests.tasks.conftest import without_syncs
from trio_raft import (
    MethodFailed,
    NoLeader,
    RaftError,
    Snapshots,
    command,
    open_node,
    testing,
)
from trio_raft.testing._world.network import MemoryNetwork

pytestmark = pytest.mark.real_clock

__all__ = ["without_syncs"]

CLASSES = ARCHIVES.with_name("classes")
DATABASES = ARCHIVES.with_name("databases")
FENCED = ARCHIVES.with_name("fenced")
REFUSALS = ARCHIVES.with_name("refusals")
FORMAT_5 = ARCHIVES.with_name("format_5")
DOUBTS = ARCHIVES.with_name("doubts")


def names_in(archives):
    return sorted(path.name.removesuffix(".tar.xz") for path in archives.iterdir())


@pytest.mark.gate_cases
@pytest.mark.parametrize("source", CLASS_SOURCES)
@pytest.mark.parametrize("name", names_in(CLASSES))
async def test_class_opens_whole(name, source, tmp_path):
    """Values, their times, expiries, the switch, shared objects and the outcomes of keys are there."""
    await check_class(name, source, tmp_path, unpack(name, tmp_path, CLASSES))


@pytest.mark.gate_cases
@pytest.mark.parametrize("source", DATABASE_SOURCES)
@pytest.mark.parametrize("name", names_in(DATABASES))
async def test_database_opens_whole(name, source, tmp_path):
    """Each source gives the same rows, with their dates and random numbers, and the same outcomes of keys."""
    await check_database(name, source, tmp_path, unpack(name, tmp_path, DATABASES))


@pytest.mark.parametrize("name", [name for name in names_in(DATABASES) if name.endswith("_killed")])
async def test_database_that_lost_its_wal_opens_whole(name, tmp_path):
    facts = unpack(name, tmp_path, DATABASES)
    remove(tmp_path, "n1.db-*")
    await check_database(name, "file", tmp_path, facts)


def test_database_of_0_6_0_shows_the_rules_of_its_entries(tmp_path):
    """A switch ran all its scripts before one call of the hook.  A result that did not fit undid nothing."""
    contents = unpack("70008683", tmp_path, DATABASES)["contents"]
    assert contents["switches"] == [
        "(1, 3, 'items owners switches')",
        "(3, 5, 'items owners prices switches tags')",
    ]
    assert sum("'misfit'" in row for row in contents["items"]) == 2


@pytest.mark.gate_cases
@pytest.mark.parametrize("source", habit_programs.SOURCES)
@pytest.mark.parametrize("name", names_in(REFUSALS))
async def test_refused_commands_keep_their_outcomes(name, source, tmp_path):
    """So do those that have swallowed a refusal, and stored its text."""
    await habit_programs.check_outcomes(name, source, tmp_path, unpack(name, tmp_path, REFUSALS))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["cca961dd_class", "cca961dd_database"])
async def test_one_replay_has_the_old_rules_before_the_switch_and_the_new_ones_after_it(name, tmp_path):
    before = unpack(name, tmp_path, REFUSALS)
    async with opened(tmp_path, habit_programs.new_machine(name, tmp_path)) as node:
        after = await habit_programs.call_all(node)
    assert lifted_in(type(node.machine)).items() <= after["outcomes"].items()
    assert after["outcomes"] != before["outcomes"]
    for facts in before, after:
        await habit_programs.check_outcomes(name, "log", tmp_path, facts | {"contents": after["contents"]})


@pytest.mark.gate_cases
@pytest.mark.parametrize("source", token_programs.SOURCES)
@pytest.mark.parametrize("name", names_in(FORMAT_5))
async def test_format_5_keeps_its_secret_its_values_and_its_commits(name, source, tmp_path):
    """The entries from before the switch keep those of format 4."""
    await token_programs.check_outcomes(name, source, tmp_path, unpack(name, tmp_path, FORMAT_5))


class LenientHamper(Hamper):
    @command
    def refuse(self, owner: str) -> None:
        self.add(owner, "accepted")


async def test_record_of_0_7_0_refuses_a_replay_that_differs(tmp_path):
    unpack("ef95b71f_killed", tmp_path, CLASSES)
    with pytest.raises(RaftError, match="accept_replay"):
        async with opened(tmp_path, LenientHamper()):
            pass


async def test_database_of_0_7_0_warns_of_its_triggers_until_a_snapshot_covers_their_entries(tmp_path, caplog):
    async def warns_in_rebuild(**settings):
        remove(tmp_path, "n1.db*")
        accepted = await check_refused_rebuild(tmp_path, Shelf(tmp_path / "n1.db"))
        caplog.clear()
        async with opened(tmp_path, Shelf(tmp_path / "n1.db"), accept_replay=accepted, **settings) as node:
            await check_contents(node, facts, MethodFailed)
        return "applied them with triggers" in caplog.text

    facts = unpack("ef95b71f_killed", tmp_path, DATABASES)
    never = Snapshots(threshold_entries=0, threshold_bytes=0, interval=0)
    assert [await warns_in_rebuild(snapshots=never) for _ in range(2)] == [True, True]
    async with opened(tmp_path, Shelf(tmp_path / "n1.db"), snapshots=Snapshots()) as node:
        await node.wait_for(lambda node: node.statistics().snapshots.taken > 0)
    assert not await warns_in_rebuild()


@pytest.mark.slow
@pytest.mark.parametrize("name", names_in(FENCED))
async def test_fenced_member_stays_fenced_with_its_state(name, tmp_path):
    """The others serve, and after ``unfence`` it serves what it had (``tests/golden/fenced_programs.py``)."""
    facts = unpack(name, tmp_path, FENCED)
    members = {member: f"{member}:7000" for member in ("n1", "n2", "n3")}
    program, odd_program = (Shelf, OddShelf) if "_database" in name else (Basket, OddBasket)
    network = MemoryNetwork()

    def opening(member, kind):
        machine = kind(tmp_path / f"{member}.db") if program is Shelf else kind()
        config = config_of(tmp_path, member, members=members, accept_code=ODD_CODE[program])
        return open_node(config, machine, transport=network.transport(member))

    async def require_fenced(node):
        with pytest.raises(NoLeader, match="n3 is fenced"):
            await node.read(program.contents, consistency="stale")

    with trio.fail_after(60):
        async with opening("n3", odd_program) as odd:
            await require_fenced(odd)
        async with opening("n1", program) as sound, opening("n2", program), opening("n3", odd_program) as odd:
            await sound.wait_leader()
            assert await sound.read(program.contents) == facts["contents"]
            await odd.wait_for(lambda node: node.last_applied >= sound.last_applied)
            assert (await sound.verify()).diverged == ("n3",)
            await require_fenced(odd)

            await odd.unfence()
            await odd.wait_leader()
            contents = await odd.read(program.contents)
    assert contents["items"] == facts["contents"]["items"]
    assert sorted(each[:6] for each in contents["owners"]) == ["('ANN'", "('ann'"]


@pytest.mark.gate_cases
@pytest.mark.slow
@pytest.mark.parametrize("scene", SCENES)
@pytest.mark.parametrize("name", names_in(DOUBTS))
def test_members_keep_their_doubts_and_states(name, scene, tmp_path):
    testing.run(check_scene, name, scene, tmp_path, unpack(name, tmp_path, DOUBTS), seed=0)
