"""The tools on a database's log, which has SQL in place of calls, and entries that span several records."""

import json
import time
from traceback import walk_tb

import pytest

import trio_raft
from tests.replicated.conftest import short_first_start
from tests.sqlite.machines import together
from tests.tools.replays import cluster, run
from trio_raft import Config, recovery
from trio_raft.__main__ import main

__all__ = ["short_first_start"]

pytestmark = pytest.mark.usefixtures("short_first_start", "shared_parser")


class Notes(trio_raft.ReplicatedSQLite):
    migrations = ["create table notes (text, size check (size < 100))"]

    @trio_raft.command
    def add(self, text: str, size: int = 1) -> int:
        return self.db.execute("insert into notes\n    values (?, ?)", (text, size)).lastrowid

    @trio_raft.command
    def add_large(self) -> None:
        """Its effects need parts."""
        rows = [{"text": f"{self.entry.uuid()} {'x' * 1000}"} for _ in range(200)] + [{"text": "the last"}]
        self.db.executemany("insert into notes (text) values (:text)", rows)

    @trio_raft.command
    def add_time(self) -> None:
        self.db.execute("insert into notes (text) values (?)", [time.time_ns()])

    @trio_raft.query
    def count(self) -> int:
        return self.db.execute("select count(*) from notes").fetchone()[0]

    def next_expiry(self):
        return self.db.execute("select min(0) from notes where text = 'fleeting'").fetchone()[0]

    def expire(self, time):
        self.db.execute("delete from notes where text = 'fleeting'")


class OpenNotes(Notes):
    logs_arguments = True


async def record(path, kind, *commands):
    async with cluster(path, lambda _: kind(path / "notes.db")) as [node]:
        await together(node, *commands)
    return path / "n1"


@pytest.fixture
def listed(capsys):
    def entries(directory, *options):
        assert main(["log", "inspect", str(directory), "--json", *options]) == 0
        return json.loads(capsys.readouterr().out)["entries"]

    return entries


# ------------------------------------------------------------------------------------ log inspect


@pytest.mark.real_clock
async def test_the_log_shows_and_finds_a_method_and_its_sql(tmp_path, listed):
    commands = Notes.add("Tea\x1b[2J", 57), Notes.add("huge", 100), Notes.add("fleeting"), Notes.add_large()
    directory = await record(tmp_path, Notes, *commands)

    def found(text):
        return [entry["call"] for entry in listed(directory, "--find", text)]

    tea = "add(...): insert into notes values (?, ?) -- ('Tea\\x1b[2J', 57)"
    assert found("tea") == found("2J', 57)") == [tea]
    assert tea in found("NOTES VALUES (?")
    assert found("rejected") == ["add(...) (rejected)"]
    assert found("expire") == ["expire: delete from notes where text = 'fleeting'"]
    [large] = found("text='the last'")
    assert large.startswith("add_large(...): insert into notes (text) values (:text) -- (text='")
    assert len(large) < 1100


@pytest.mark.real_clock
async def test_the_log_shows_the_arguments_that_it_has(tmp_path, listed):
    [entry] = listed(await record(tmp_path, OpenNotes, Notes.add("tea")), "--find", "text=tea")
    assert entry["call"] == "add(text='tea', size=1): insert into notes values (?, ?) -- ('tea', 1)"


# ------------------------------------------------------------------------------------ replay


@pytest.mark.real_clock
async def test_a_replay_needs_the_setting_and_names_a_command_without_arguments(tmp_path):
    directory = await record(tmp_path, Notes, Notes.add("tea"))
    with pytest.raises(trio_raft.ConfigurationError, match="logs_arguments = True"):
        run(directory, Notes(tmp_path / "a.db"))
    steps, checked = run(directory, OpenNotes(tmp_path / "b.db"))
    assert (steps[-1].command, steps[-1].result, checked) == ("add", 1, 0)


@pytest.mark.real_clock
async def test_a_replay_runs_each_method_and_reports_other_writes(tmp_path):
    commands = Notes.add("fleeting"), Notes.add_large(), Notes.add_time(), Notes.add("huge", 100)
    directory = await record(tmp_path, OpenNotes, *commands)
    notes = OpenNotes(tmp_path / "copy.db")
    with recovery.replay(directory, notes) as replayed:
        steps = [(step, notes.count()) for step in replayed if step.command or step.has_expired]
    assert [count for _, count in steps] == [1, 0, 201, 202, 202]
    fleeting, expiry, large, timed, failed = (step for step, _ in steps)
    assert (fleeting.result, expiry.command, replayed.checked) == (1, None, 3)
    assert fleeting.difference == expiry.difference == large.difference == ""
    assert timed.difference.startswith("the log has `insert into notes (text) values (?)` with (")
    [(frame, _)] = walk_tb(failed.error.__traceback__)
    assert frame.f_locals["text"] == "huge"


@pytest.mark.real_clock
async def test_a_replay_shows_that_an_edit_breaks_a_command(tmp_path):
    class Broken(OpenNotes):
        @trio_raft.command
        def add(self, text: str, size: int = 1) -> int:
            return self.db.execute("insert into nodes values (?)", [text]).lastrowid

    directory = await record(tmp_path, OpenNotes, Notes.add("tea"))
    notes = Broken(tmp_path / "copy.db")
    steps, checked = run(directory, notes)
    assert "no such table: nodes" in str(steps[-1].error)
    assert steps[-1].difference.endswith("the replay has no further write")
    assert (checked, notes.count()) == (0, 1)


# ------------------------------------------------------------------------------------ recover and reject


@pytest.mark.real_clock
@pytest.mark.parametrize(("before", "count"), [(0, 202), (1, 1)], ids=["at its entry", "at one of its parts"])
async def test_a_recovery_keeps_a_large_command_whole_or_not_at_all(tmp_path, listed, before, count):
    directory = await record(tmp_path, Notes, Notes.add("tea"), Notes.add_large(), Notes.add("later"))
    [large] = listed(directory, "--find", "add_large")
    new = {"node_id": "m", "cluster_id": "d"}
    recovery.recover([directory], to=tmp_path / "new", as_of=large["index"] - before, accept_data_loss=True, **new)
    config = Config(members={"m": "127.0.0.1:1"}, listen="127.0.0.1:0", data_directory=tmp_path / "new", **new)
    async with trio_raft.open_node(config, Notes(tmp_path / "new.db")) as node:
        await node.propose(Notes.add("first of the new cluster"))
        assert await node.query(Notes.count()) == count + 1


@pytest.mark.real_clock
async def test_a_rejection_takes_along_what_rests_on_its_entry(tmp_path, listed):
    directory = await record(tmp_path, Notes, Notes.add("tea"), Notes.add_large(), Notes.add("fleeting"))
    [large] = listed(directory, "--find", "add_large")
    added, expired = listed(directory, "--find", "fleeting")
    for file in [*directory.glob("*.notes"), *tmp_path.glob("notes.db*")]:  # As if it had applied nothing.
        file.unlink()
    place = {"index": large["index"], "term": large["term"]}
    recovery.reject_entry(directory, **place)
    rejected = [each.index for each in recovery.inspect_log(directory).rejected]
    assert rejected == [large["index"], added["index"], expired["index"]]
    recovery.reject_entry(directory, **place, undo=True)
    assert recovery.inspect_log(directory).rejected == ()
    recovery.reject_entry(directory, **place)
    async with cluster(tmp_path, lambda _: Notes(tmp_path / "notes.db")) as [node]:
        assert await node.query(Notes.count()) == 1
