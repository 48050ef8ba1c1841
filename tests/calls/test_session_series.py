"""A series of commands in one session has the same effect as one command after the other."""

import copy
import random
from typing import Any

import pytest
from trio.testing import MockClock

from tests.support.extent import seeds
from tests.tasks.parts import N1, lead_term, make_config, make_server
from trio_raft import Committed, Rejected, StateMachine
from trio_raft._calls import session_table as module
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.session_table import encode_lifetime, encode_sessions
from trio_raft._calls.tickets import Ticket
from trio_raft._server.applying.apply import Applier
from trio_raft._server.applying.history import MachineHistory
from trio_raft._server.applying.on_loop import TURN_SECONDS
from trio_raft._server.machine.host import host_of
from trio_raft._types.entry import EntryKind, LogIndex, Term, in_session, log_time, make_entry


class Varied(StateMachine[bytes, list[int] | None]):
    """Returns None, a list that it changes later, or a wrong type.  Refuses some commands, and is slow for some."""

    def __init__(self) -> None:
        self.applied: list[tuple[int, bytes, float]] = []
        self.last = [0]
        self.now = 0.0

    def apply(self, entry: Committed[bytes]) -> Any:
        self.applied.append((entry.index, entry.command, entry.time))
        self.last[0] = entry.index
        if entry.index % 37 == 0:
            self.now += 2 * TURN_SECONDS
        if entry.index % 5 == 0:
            raise Rejected(f"not {entry.index}")
        return (None, self.last, "wrong")[entry.index % 3]


def random_log(draws: random.Random) -> list[bytes]:
    """Mostly consecutive commands of one session, and between them everything that ends a series."""
    records: list[bytes] = []
    time, session, number, acknowledged = 1000.0, 0, 0, 0
    for index in range(1, 2001):
        time += 100 if draws.random() < 0.002 else draws.choice((0, 0, 0.1))
        number = max(1, number + (draws.randint(-30, 10) if draws.random() < 0.02 else 1))
        if draws.random() < 0.04:
            acknowledged = max(0, number - draws.randint(0, 15))
        kind, command = EntryKind.SESSION_COMMAND, b"%d" % number * (1 if number % 4 else 100)
        command_id = session, 1, number, acknowledged
        if index % 125 == 1:
            command_id, command = (0, 0, 0, 0), encode_lifetime(60)
            session, number, acknowledged = index, 0, 0
        elif draws.random() < 0.01:
            command_id = draws.choice([(1, 1, number, 0), (session, 2, number, 0), (session, 1, number, number)])
        elif draws.random() < 0.005:
            kind = EntryKind.COMMAND
        data = b"short" if kind is EntryKind.COMMAND and index % 2 else in_session(command_id, command)
        records.append(
            make_entry(index=LogIndex(index), term=Term(1), kind=kind, data=data, time=log_time(time)).record
        )
    return records


async def effects_of(records: list[bytes]) -> tuple[list[object], int]:
    """Apply the records.  Returns all that can be observed, and the number of batches that were a series."""
    server = await make_server(terms=[1] * len(records), term=1, config=make_config(members=(N1,)))
    lead_term(server, 2)
    server.state.commit_index = LogIndex(len(records))
    tickets = [Ticket[Any](LogIndex(index), Term(1)) for index in range(1, len(records) + 1)]
    server.require_leadership().tickets.update({ticket.index: ticket for ticket in tickets})
    machine, sessions, series = Varied(), server.sessions, 0
    history = MachineHistory()
    applier = Applier(server, host_of(machine), CommandCodec[bytes](bytes), history=history)
    applier._on_loop._stopwatch = lambda: machine.now
    tables: list[object] = []
    while batch := records[server.state.last_applied : server.state.last_applied + 12]:
        series += sessions.series_in(batch) is not None
        applier._on_loop.apply_batch(batch, Term(1))
        # A copy, because looking at the outcomes changes how they are stored.
        captured = copy.deepcopy(sessions).capture()
        tables.append((b"".join(encode_sessions(captured)), sessions._outcomes, sessions._outcome_bytes))
    return [*tables, *machine.applied, *map(repr, tickets), history.not_applied], series


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("most_bytes", [module.MAX_OUTCOME_BYTES, 1000])
@pytest.mark.parametrize("seed", seeds(1, 10))
async def test_series_equals_single_commands(
    seed: int, most_bytes: int, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The machine, the callers and the table of sessions see no difference, also at each bound (C1, C2)."""
    monkeypatch.setattr(module, "MAX_IN_FLIGHT", 60)
    monkeypatch.setattr(module, "MAX_OUTCOMES", 120)
    monkeypatch.setattr(module, "MAX_OUTCOME_BYTES", most_bytes)
    records = random_log(random.Random(seed))
    actual, series = await effects_of(records)
    assert series > 10
    monkeypatch.setattr(module, "MIN_SERIES_COMMANDS", len(records))
    assert await effects_of(records) == (actual, 0)
