"""What each release has stored (``tests/golden``) replays to its recorded contents."""

import pytest

from tests.golden import habit_programs
from tests.golden.doubting_programs import NAMES, SCENES
from tests.golden.program_checks import format_of
from tests.golden.programs import Basket, Chest, Crate, Hamper, OddBasket, OddShelf, Rack, Shelf
from tests.golden.sample import Ledger, OwnLedger, Pay
from tests.golden.store_checks import VALUES, is_erased
from tests.support.releases import LAST
from tests.support.samples import ARCHIVES, unpack
from tests.tasks.conftest import without_syncs
from trio_raft import MethodFailed, Rejected
from trio_raft.recovery import replay
from trio_raft.store import StoreMachine
from trio_raft.store._client.values import holders_of, item_of
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format.results import unpack_holders, unpack_page
from trio_raft.store._typed.values import ANY

__all__ = ["without_syncs"]

OLDEST = {
    "directories": "9c4d34b",
    "stores": "4e4a419",
    "classes": "70008683",
    "databases": "70008683",
    "refusals": "cca961dd",
    "fenced": "ef95b71f",
    "doubts": "9445ab2f",
}
"""The first release that has samples of each kind."""

from_both_starts = pytest.mark.parametrize("start", ["log", "snapshot"])


def samples(kind):
    """Parametrize a test with the samples of one kind.  The quick suite has the oldest release and the last one."""
    names = sorted(path.name.removesuffix(".tar.xz") for path in ARCHIVES.with_name(kind).iterdir())
    quick = (OLDEST[kind], LAST)
    cases = [pytest.param(name, marks=() if name.startswith(quick) else pytest.mark.slow) for name in names]
    return pytest.mark.parametrize("name", cases)


def unpack_sample(kind, name, root):
    return unpack(name, root, ARCHIVES.with_name(kind))


def backup_for(start, directory):
    """The oldest snapshot, or None.  The samples have their whole log, so a replay then begins at the first entry."""
    return min(directory.glob("*.snapshot")) if start == "snapshot" else None


def replay_program(directory, machine, **options):
    """Return the steps of the commands, and the contents after the last step."""
    with replay(directory, machine, **options) as steps:
        commands = [step for step in steps if step.command is not None]
        return commands, machine.contents()


@from_both_starts
@samples("directories")
def test_directory(name, start, tmp_path):
    """Commands and expiries have their times, and a retry in a session is no step."""
    facts = unpack_sample("directories", name, tmp_path)
    ledger = Ledger()
    with replay(tmp_path / "n1", ledger, backup=backup_for(start, tmp_path / "n1")) as steps:
        restored = len(ledger.lines)
        results = [repr(step.result) for step in steps if step.command is not None]
    assert ledger.lines == facts["lines"]
    assert ledger.restores == (start == "snapshot")
    assert results == [text for text, _ in facts["lines"][restored:] if text != "expired"]


def class_of(name):
    return {1: Basket, 2: Hamper, 3: Crate, 4: Chest}[format_of(name)]


def database_of(name):
    return Rack if format_of(name) >= 3 else Shelf


def check_program(root, facts, machine, start, misfit, *, has_record):
    """Require the recorded contents, and the outcomes that ``busy_programs.py`` has got with its command keys."""
    with replay(root / "n1", machine, backup=backup_for(start, root / "n1")) as steps:
        commands = [step for step in steps if step.command is not None]
        assert machine.contents() == facts["contents"]
    assert steps.checked == (len(commands) if has_record else 0)

    program = type(machine)
    parts = ["snapshot", "log"] if start == "log" else ["log"]
    calls = [step.command for step in commands]
    assert [part for part in facts["parts"] if program.register(part) in calls] == parts

    def last_step_of(call):
        return [step for step in commands if step.command == call][-1]

    for part in parts:
        known = facts["parts"][part]
        assert last_step_of(program.add(part, "once")).result == tuple(known["result"])
        assert type(last_step_of(program.refuse(part)).error) is Rejected
        assert type(last_step_of(program.misfit(part)).error) is misfit
        for result in known.get("padded", {}).values():
            assert last_step_of(program.pad(part, len(result))).result == result


@pytest.mark.gate_cases(19)
@from_both_starts
@samples("classes")
def test_class(name, start, tmp_path):
    facts = unpack_sample("classes", name, tmp_path)
    check_program(tmp_path, facts, class_of(name)(), start, TypeError, has_record=format_of(name) >= 2)


@pytest.mark.gate_cases(13)
@from_both_starts
@samples("databases")
def test_database(name, start, tmp_path):
    """Unlike a node's rebuild, a replay needs no consent on other versions of SQLite and Python."""
    facts = unpack_sample("databases", name, tmp_path)
    misfit = TypeError if format_of(name) == 1 else MethodFailed
    database = database_of(name)(tmp_path / "replay.db")
    check_program(tmp_path, facts, database, start, misfit, has_record=format_of(name) >= 3)


@pytest.mark.gate_cases(18)
@samples("classes")
def test_rehearsal_with_the_same_class(name, tmp_path):
    """A rehearsal starts at the newest snapshot, and most samples have two."""
    facts = unpack_sample("classes", name, tmp_path)
    _, contents = replay_program(tmp_path / "n1", class_of(name)(), migrate=True)
    assert contents == facts["contents"]


@pytest.mark.gate_cases(4)
@samples("databases")
def test_rehearsal_with_the_same_migrations(name, tmp_path):
    facts = unpack_sample("databases", name, tmp_path)
    _, contents = replay_program(tmp_path / "n1", database_of(name)(tmp_path / "replay.db"), migrate=True)
    assert contents == facts["contents"]


def outcome_of(step):
    return repr(step.result) if step.error is None else f"{type(step.error).__name__}: {step.error}"


@pytest.mark.gate_cases(12)
@samples("refusals")
def test_refused_commands_have_their_outcomes(name, tmp_path):
    facts = unpack_sample("refusals", name, tmp_path)
    (tmp_path / "replay").mkdir()
    machine = habit_programs.new_machine(name, tmp_path / "replay")
    commands, contents = replay_program(tmp_path / "n1", machine)
    assert contents == facts["contents"]
    assert [outcome_of(step) for step in commands[-len(facts["outcomes"]) :]] == list(facts["outcomes"].values())


def contents_of_member(name, member, directory, root):
    """Replay a member of a cluster in which n3 has run a wrong deploy, with the member's own code."""
    if "_database" in name:
        machine = (OddShelf if member == "n3" else Shelf)(root / f"replay-{member}.db")
    else:
        machine = OddBasket() if member == "n3" else Basket()
    return replay_program(directory, machine)[1]


@pytest.mark.gate_cases(10)
@samples("fenced")
def test_fenced_member_and_the_others(name, tmp_path):
    facts = unpack_sample("fenced", name, tmp_path)
    found = {member: contents_of_member(name, member, tmp_path / member, tmp_path) for member in NAMES}
    assert found["n1"] == found["n2"] == facts["contents"]
    assert found["n3"]["items"] == facts["contents"]["items"]
    assert sorted(each[:6] for each in found["n3"]["owners"]) == ["('ANN'", "('ann'"]


@pytest.mark.gate_cases(7)
@pytest.mark.slow
@samples("doubts")
def test_members_in_doubt(name, tmp_path):
    facts = unpack_sample("doubts", name, tmp_path)
    for scene in SCENES:
        root = tmp_path / scene
        recorded = facts[scene]["contents"]
        found = {member: contents_of_member(name, member, root / member / "data", root) for member in recorded}
        assert found == recorded, scene


def check_store_part(store, part, facts):
    page = unpack_page(store.query(v1.StoreListV1(f"{part}/", "", v1.MAX_ITEMS)))
    pairs = zip(page.parts[::2], page.parts[1::2], strict=True)
    items = [item_of(key, record, page.revision, ANY) for key, record in pairs]
    assert {item.key: item.value for item in items} == {f"{part}/{key}": value for key, value in VALUES.items()}
    assert {item.key: item.revision for item in items} == facts["revisions"]
    holders = holders_of(unpack_holders(store.query(v1.StoreHoldersV1(part))))
    assert [(each.token, each.value) for each in holders] == [(facts["token"], "holder")]
    assert store.query(v1.StoreLengthV1(part)) == [2]


@pytest.mark.gate_cases(9)
@samples("stores")
def test_store(name, tmp_path):
    """The log alone gives the same whole state as the backup and the entries after it, but for erased values."""
    facts = unpack_sample("stores", name, tmp_path)
    digests = []
    for backup in (None, tmp_path / "backup"):
        own = OwnLedger() if name.endswith("_own") else None
        store = StoreMachine(own)
        with replay(tmp_path / "n1", store, backup=backup) as steps:
            assert list(steps)
        for part, known in facts.items():
            check_store_part(store, part, known)
        if own:
            assert [command for command, _ in own.lines] == [repr(Pay(len(part))) for part in facts]
        digests.append(store.state_digest())
    assert (digests[0] != digests[1]) == is_erased(tmp_path / "backup")
