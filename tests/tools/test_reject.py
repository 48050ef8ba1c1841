"""``trio-raft reject`` on the directory of a lone node, for each kind of machine (X4)."""

import json
import logging
import os
import shlex
import shutil
from contextlib import asynccontextmanager, nullcontext

import attrs
import pytest
import trio

import trio_raft
from tests.replicated.conftest import config, short_first_start
from tests.support.formats import held_at
from trio_raft import (
    ConfigurationError,
    DirectoryInUse,
    LogCorrupt,
    RecoveryRefused,
    Rejected,
    StateMachineError,
    command,
    query,
    recovery,
)
from trio_raft.__main__ import main
from trio_raft.store import StoreMachine, use_store

__all__ = ["config", "short_first_start"]

pytestmark = [pytest.mark.usefixtures("shared_parser"), pytest.mark.real_clock]

POISON = 13
EXIT = 66


def spoil(number):
    if number == POISON:
        raise MemoryError
    if number == EXIT:
        raise SystemExit(3)


class Plain(trio_raft.StateMachine[int, None]):
    """Without snapshots."""

    def __init__(self):
        self.numbers = []

    @staticmethod
    def add(number):
        return number

    def apply(self, entry):
        self.numbers.append(entry.command)
        spoil(entry.command)

    def all(self):
        return list(self.numbers)


class Slow(Plain):
    runs_in_thread = True


class Stored(Plain):
    def __init__(self, path):
        self.path = path
        self.index, self.numbers = json.loads(path.read_text()) if path.exists() else (0, [])

    def applied_index(self):
        return self.index

    def apply(self, entry):
        super().apply(entry)
        self.path.write_text(json.dumps([entry.index, self.numbers]))


class Numbers(trio_raft.Replicated):
    numbers: list[int] = []

    @command
    def add(self, number: int) -> None:
        self.numbers.append(number)
        spoil(number)

    @query
    def all(self) -> list[int]:
        return self.numbers


class Table(trio_raft.ReplicatedSQLite):
    migrations = ("create table numbers (number integer)",)
    logs_arguments = True

    @command
    def add(self, number: int) -> None:
        self.db.execute("insert into numbers values (?)", (number,))
        spoil(number)

    @query
    def all(self) -> list[int]:
        return [number for (number,) in self.db.execute("select number from numbers order by rowid")]


KINDS = [Plain, Slow, Stored, Numbers, Table]


@pytest.fixture(autouse=True)
def _with_logged_calls(request):
    """From format 7 on, a database's command that fails on its leader is not logged, and stops no node."""
    is_database = "kind" in request.fixturenames and request.getfixturevalue("kind") is Table
    with held_at(6) if is_database else nullcontext():
        yield


@asynccontextmanager
async def opened(config, kind):
    machine = kind(config.data_directory.with_suffix(".own")) if kind in (Stored, Table) else kind()
    async with trio_raft.open_node(config, machine) as node:
        await node.wait_leader()
        await node.barrier()
        yield node


async def numbers_of(node):
    return await node.read(lambda machine: list(machine.all()))


async def stopped(config, kind, *numbers):
    """The error of a node that gets these commands at once, after the number 1."""
    with pytest.raises(StateMachineError) as caught:
        async with opened(config, kind) as node:
            if numbers:
                await node.propose(kind.add(1))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send_all, node, [kind.add(number) for number in numbers])
                await trio.sleep_forever()
    return caught.value


async def send_all(node, commands):
    for each in commands:
        await node.submit(each)


def run_printed(text, *more):
    """Run the command at the end of an error's text."""
    return main([*shlex.split(str(text).rpartition("trio-raft ")[2]), *more])


def reject(config, error, **options):
    return recovery.reject_entry(config.data_directory, index=error.index, term=error.term, **options)


def files_of(config):
    return {path.name: path.read_bytes() for path in config.data_directory.iterdir() if path.is_file()}


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_the_printed_command_rejects_the_entry_in_every_later_start(config, kind, capsys):
    """The commands before and after it count, also those of its batch."""
    error = await stopped(config, kind, 2, POISON, 3)
    assert (await stopped(config, kind)).index == error.index
    with pytest.raises(RecoveryRefused, match="has applied"):
        recovery.reject_entry(config.data_directory, index=error.index - 1, term=error.term)
    assert run_printed(error) == 0
    printed = capsys.readouterr().out
    assert "is now marked as rejected" in printed
    assert "Then start them, unless one has applied the entry" in printed
    for _ in range(2):
        async with opened(config, kind) as node:
            assert await numbers_of(node) == [1, 2, 3]
            changes = aiter(node.changes(after=error.index - 2))
            assert [(await anext(changes)).command for _ in range(2)] == [kind.add(2), kind.add(3)]
        before = files_of(config)
        assert run_printed(error, "--json") == 0
        assert json.loads(capsys.readouterr().out)["changed"] is False
        assert files_of(config) == before


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_a_retry_with_the_key_gets_the_rejection(config, kind):
    with pytest.raises(StateMachineError) as caught:
        async with opened(config, kind) as node, node.session() as session:
            key = await session.new_key()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(fail_with_key, session, kind.add(POISON), key)
                await trio.sleep_forever()
    reject(config, caught.value)
    for _ in range(2):
        async with opened(config, kind) as node, node.session() as session:
            with pytest.raises(Rejected, match=f"operator has rejected this command, entry {caught.value.index} of"):
                await session.propose(kind.add(POISON), key=key)


async def fail_with_key(session, poison, key):
    with pytest.raises(StateMachineError):
        await session.propose(poison, key=key)


async def test_a_snapshot_follows(config):
    error = await stopped(config, Numbers, POISON)
    reject(config, error)
    async with opened(config, Numbers):
        with trio.fail_after(10):
            while not (found := recovery.inspect_snapshots(config.data_directory).snapshots):  # noqa: ASYNC110
                await trio.sleep(0.01)
    assert found[0].index >= error.index


@pytest.mark.slow
async def test_a_second_copy_is_named_next(config):
    first = await stopped(config, Numbers, POISON, POISON, 2)
    run_printed(first)
    second = await stopped(config, Numbers)
    assert second.index == first.index + 1
    run_printed(second)
    async with opened(config, Numbers) as node:
        assert await numbers_of(node) == [1, 2]


@pytest.mark.slow
async def test_the_own_machine_of_a_store(config):
    with pytest.raises(StateMachineError) as caught:
        async with trio_raft.open_node(config, StoreMachine(Numbers())) as node, use_store(node) as store:
            await store.put("kept", 1)
            with pytest.raises(StateMachineError):
                await store.propose(Numbers.add(POISON))
            await trio.sleep_forever()
    run_printed(caught.value)
    async with trio_raft.open_node(config, StoreMachine(Numbers())) as node, use_store(node) as store:
        assert await store.query(Numbers.all()) == []
        assert (await store.get("kept")).value == 1


async def test_a_marked_command_is_not_decoded(config):
    """So a class may also drop the method."""

    class Other(trio_raft.Replicated):
        numbers: list[int] = []

        @command
        def clear(self) -> None:
            self.numbers = []

    with pytest.raises(StateMachineError) as caught:
        async with opened(config, Numbers) as node:
            await node.submit(Numbers.add(POISON))
            await trio.sleep_forever()
    reject(config, caught.value)
    async with opened(config, Other) as node:
        assert await node.propose(Other.clear()) is None


@pytest.mark.parametrize("kind", [Plain, Slow])
async def test_an_exit_in_a_command_logs_the_command(config, kind, caplog):
    with pytest.raises(SystemExit):
        async with opened(config, kind) as node:
            await node.submit(EXIT)
            await trio.sleep_forever()
    [line] = [record.getMessage() for record in caplog.records if "trio-raft reject" in record.getMessage()]
    assert caplog.records[0].levelno == logging.ERROR
    assert "start the node again. Only if no member serves" in line
    assert run_printed(line) == 0
    async with opened(config, kind) as node:
        assert await numbers_of(node) == []


@pytest.mark.parametrize("kind", KINDS)
async def test_an_applied_entry_is_refused(config, kind):
    """After a close, and in what a kill would leave."""
    killed = attrs.evolve(config, data_directory=config.data_directory.with_name("killed"))
    async with opened(config, kind) as node:
        await node.propose(kind.add(1))
        entry = await anext(aiter(node.changes(after=0)))
        with trio.fail_after(10):
            while True:
                await trio.sleep(0.11)
                shutil.rmtree(killed.data_directory, ignore_errors=True)
                shutil.copytree(
                    config.data_directory, killed.data_directory, ignore=shutil.ignore_patterns("control*", "*.new")
                )
                try:
                    reject(killed, entry)
                except RecoveryRefused:
                    break
        await node.propose(kind.add(2))
        last = await anext(aiter(node.changes(after=entry.index)))
    before = files_of(config)
    with pytest.raises(RecoveryRefused, match="n1 has applied entry"):
        reject(config, last)
    assert files_of(config) == before


@pytest.mark.parametrize("kind", [Stored, Table])
async def test_a_start_refuses_a_mark_that_its_own_storage_has_passed(config, kind):
    """The notes may be lost, or be those of an earlier release."""
    async with opened(config, kind) as node:
        await node.propose(kind.add(1))
        entry = await anext(aiter(node.changes(after=0)))
    for name in ("applied", "replay"):
        (config.data_directory / f"{name}.notes").unlink(missing_ok=True)
    assert reject(config, entry)
    with pytest.raises(ConfigurationError, match="has applied and stored it") as caught:
        async with opened(config, kind):
            pytest.fail("the block has begun")
    assert run_printed(caught.value) == 0
    async with opened(config, kind) as node:
        assert await numbers_of(node) == [1]


async def test_a_mark_can_be_removed_until_it_is_used(config, capsys):
    error = await stopped(config, Plain, POISON)
    with pytest.raises(RecoveryRefused, match="has no mark"):
        reject(config, error, undo=True)
    reject(config, error)
    assert main(["log", "inspect", str(config.data_directory)]) == 0
    assert f"rejected     {error.index} of term {error.term}" in capsys.readouterr().out
    reject(config, error, undo=True)
    assert (await stopped(config, Plain)).index == error.index
    reject(config, error)
    async with opened(config, Plain):
        pass
    with pytest.raises(RecoveryRefused, match="already passed"):
        reject(config, error, undo=True)


async def test_bad_input_changes_nothing(config, tmp_path, capsys):
    async with opened(config, Numbers) as node:
        await node.propose(Numbers.add(0))
        await node.snapshot()
        covered = node.last_applied
        with pytest.raises(DirectoryInUse):
            recovery.reject_entry(config.data_directory, index=covered, term=1)
    error = await stopped(config, Numbers, POISON)
    before = files_of(config)
    for directory, index, term, status, words in [
        (config.data_directory, error.index + 100, error.term, 1, "has no entry"),
        (config.data_directory, 2**64, error.term, 1, "has no entry"),
        (config.data_directory, error.index, error.term + 1, 1, f"is of term {error.term}"),
        (config.data_directory, covered + 1, error.term, 1, "is no command"),
        (config.data_directory, covered, 1, 1, "already in a snapshot"),
        (config.data_directory, error.index - 1, error.term, 1, "has applied"),
        (tmp_path, error.index, error.term, 2, "has no log"),
        (tmp_path / "missing", error.index, error.term, 2, "does not exist"),
    ]:
        assert main(["reject", str(directory), "--index", str(index), "--term", str(term)]) == status
        assert words in capsys.readouterr().err
    for index in (0, -1, "1", True):
        with pytest.raises(ConfigurationError, match="positive integer"):
            recovery.reject_entry(config.data_directory, index=index, term=1)
    assert files_of(config) == before
    assert [path.name for path in tmp_path.iterdir()] == ["n1"]


async def test_a_damaged_mark_is_reported(config, tmp_path):
    error = await stopped(config, Plain, POISON)
    reject(config, error)
    path = config.data_directory / "rejected.notes"
    whole = path.read_bytes()
    first_note = 8 + int.from_bytes(whole[:4], "little")
    for damaged in (whole[:-1], whole[:first_note], whole[:-2] + b"\x7f" + whole[-1:]):
        path.write_bytes(damaged)
        with pytest.raises(LogCorrupt, match=r"rejected\.notes"):
            async with opened(config, Plain):
                pytest.fail("the block has begun")
        with pytest.raises(LogCorrupt):
            reject(config, error)
    with pytest.raises(LogCorrupt):
        recover(config, tmp_path / "new")


def recover(config, to):
    recovery.recover([config.data_directory], to=to, node_id="n1", cluster_id="new", accept_data_loss=True)
    return attrs.evolve(config, data_directory=to, cluster_id="new")


@pytest.mark.parametrize("kind", [Plain, Table])
async def test_a_recovery_keeps_the_marks(config, kind, tmp_path):
    reject(config, await stopped(config, kind, POISON, 2))
    async with opened(recover(config, tmp_path / "new"), kind) as node:
        assert await numbers_of(node) == [1, 2]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
async def test_root_gives_the_mark_to_the_user_of_the_node(config):
    error = await stopped(config, Plain, POISON)
    os.chown(config.data_directory / "lock", 4242, 4343)
    reject(config, error)
    found = (config.data_directory / "rejected.notes").stat()
    assert (found.st_uid, found.st_gid) == (4242, 4343)
