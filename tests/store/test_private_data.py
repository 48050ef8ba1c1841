"""Nothing that a member logs or reports has keys or values."""

import functools
import logging
from contextlib import suppress
from dataclasses import dataclass

import msgpack
import pytest
import trio

import trio_raft
from trio_raft import RaftError, Rejected, StateMachine, StateMachineError, events
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._log_text import foreign_log_text
from trio_raft.store import connect_store, open_store

pytestmark = pytest.mark.real_clock

MARK = "hunter2"


@dataclass
class Do:
    what: str
    data: str = MARK


class Indiscreet(StateMachine[Do, str]):
    """Whatever it raises quotes its data."""

    def check(self, command: Do) -> None:
        if command.what == "fail in check":
            raise KeyError(command.data)

    def apply(self, entry):
        if entry.command.what == "refuse":
            raise Rejected(entry.command.data)
        if entry.command.what == "crash":
            raise KeyError(entry.command.data)
        return entry.command.data

    def query(self, question: str) -> str:
        raise KeyError(question)

    def snapshot(self):
        raise Rejected(MARK)

    def restore(self, state):
        raise KeyError(MARK)

    def state_digest(self):
        raise OSError(2, MARK, MARK)


@dataclass
class Reader:
    key: str

    def __call__(self, machine):
        return self.key


async def misuse(store):
    await store.put(MARK, MARK)
    assert (await store.get(MARK)).value == MARK
    for call in (
        functools.partial(store.add, MARK),
        functools.partial(store.put, MARK * 10_000, MARK),
        functools.partial(store.put, MARK, {MARK: object()}),
        functools.partial(store.propose, Do("refuse")),
        functools.partial(store.propose, Do("fail in check")),
        functools.partial(store.propose, Do(MARK, data=[MARK])),
        functools.partial(store.query, MARK),
    ):
        with pytest.raises((RaftError, KeyError, TypeError, ValueError)):
            await call()
    assert await store.propose(Do("echo")) == MARK


async def test_no_mark_in_logs_events_or_status(tmp_path, held_address, caplog):
    """Every call counts as slow here."""
    caplog.set_level(logging.DEBUG)
    members, timeouts = {"n1": held_address}, trio_raft.Timeouts(loop_blocked_threshold=1e-9)
    config = trio_raft.Config(
        node_id="n1", cluster_id="c", members=members, data_directory=tmp_path, max_clients=2, timeouts=timeouts
    )
    shown = []

    async def run():
        async with open_store(config, machine=Indiscreet()) as store:
            async with connect_store(members, "c", machine=Indiscreet) as client:
                await misuse(client)
            await misuse(store)
            await store.push("q", MARK)
            with suppress(KeyError):
                async with store.take("q", attempts=1) as job:
                    raise KeyError(job.value)
            node = store.node
            await node.read(Reader(MARK))
            await node.read(functools.partial(Reader.__call__, Reader(MARK)))
            with pytest.raises(trio_raft.SnapshotUnavailable, match=MARK):
                await node.snapshot()
            await node.verify()
            shown.extend([await node.status(), node.statistics()])
            with suppress(StateMachineError):
                await store.propose(Do("crash"))
            await trio.sleep_forever()

    with pytest.raises(StateMachineError, match=MARK):
        await run()
    published = [record.event for record in caplog.records if hasattr(record, "event")]
    kinds = {events.LoopBlocked, events.SnapshotFailed, events.DigestFailed, events.NodeStopped}
    assert kinds <= set(map(type, published))
    assert "moves to the queue 'q/failed'" in caplog.text
    assert "KeyError in Indiscreet.apply (test_private_data.py:" in caplog.text
    assert [line for line in [*caplog.text.splitlines(), *map(repr, published + shown)] if MARK in line] == []


def test_undecodable_command_is_logged_with_its_field_but_not_its_value():
    @dataclass
    class Do:
        what: int

    with pytest.raises(ValueError, match=MARK) as caught:
        CommandCodec(Do).decode(msgpack.packb(["Do", {"what": MARK}]))
    assert "expected int, got str @ Do.what" in foreign_log_text(caught.value)
    assert MARK not in foreign_log_text(caught.value)
