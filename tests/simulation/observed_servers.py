"""Real servers whose tasks do not run: tests change them step by step, and decide what their disks contain.

House rule: a real node could make every step, except those that a test makes wrong on purpose.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any

import attrs

from tests.tasks.parts import N1, N2, N3, THREE, incarnation, make_config, make_server, store_of
from trio_raft._rules.state import Role
from trio_raft._server.raft.core.server import Server
from trio_raft._settings.config import Limits
from trio_raft._types.entry import Entry, LogIndex, Term
from trio_raft._types.messages import AppendEntries, Incarnation, RequestVote, ServerId
from trio_raft.abc import Append, Committed, Compact, JournalItem, LogPosition, StateMachine
from trio_raft.events import Event
from trio_raft.testing._checks.durable_state import DurableItem
from trio_raft.testing._checks.invariants import Invariants
from trio_raft.testing._world.environment import EPOCH

__all__ = ["N1", "N2", "N3", "FakeDisk", "Bench", "Words", "request_of", "make_bench"]


@attrs.define
class FakeDisk:
    """The durable log of one server, as the test defines it."""

    incarnation: Incarnation | None
    history: list[int] = attrs.field(factory=list)
    first_write: int = 1
    snapshot: LogPosition | None = None
    damaged_snapshots: list[str] = attrs.field(factory=list)
    cut_up_to: int = 0
    _news: list[DurableItem] = attrs.field(factory=list)

    def write(self, *items: JournalItem) -> None:
        """Make these items durable."""
        for item in items:
            match item:
                case Append(entries):
                    self._news += entries
                case Compact(up_to):
                    self.cut_up_to = up_to
                case _:
                    self._news.append(item)
        self.history.append(len(self.history) + 100)

    def base(self) -> int:
        return self.cut_up_to

    def news(self) -> list[DurableItem]:
        news, self._news = self._news, []
        return news


class Words(StateMachine[bytes, int]):
    """A state machine that is the list of its commands."""

    def __init__(self) -> None:
        self.words: list[bytes] = []

    def apply(self, entry: Committed[bytes]) -> int:
        self.words.append(entry.command)
        return len(self.words)


@attrs.define(eq=False)
class Bench:
    """Three servers with their disks and state machines, and the invariants that check them."""

    invariants: Invariants
    servers: dict[ServerId, Server]
    disks: dict[ServerId, FakeDisk]
    machines: dict[ServerId, Words]

    def __getitem__(self, name: ServerId) -> Server:
        return self.servers[name]

    @property
    def truth(self) -> Any:
        """The true history of the run."""
        return self.invariants._shared.truth

    def sync(self, name: ServerId, *, truly: bool = True) -> None:
        """Write the journal's queue.  ``truly=False``: only the journal believes that it is durable."""
        journal = self[name].journal
        batch = journal._take_batch()
        if truly:
            self.disks[name].write(*batch)
        journal._note_durable(batch, self[name])

    def ask(self, candidate: ServerId, *voters: ServerId, pre_vote: bool) -> None:
        """These voters grant the candidate's request and send their replies."""
        state = self[candidate].state
        request = RequestVote(
            Term(state.current_term + 1 if pre_vote else state.current_term),
            candidate,
            state.log.last_index,
            state.log.last_term,
            pre_vote,
        )
        for voter in voters:
            # The last contact with a leader was long ago.
            self[voter].election_timer.last_contact = -math.inf
            reply, _ = self[voter].answer_vote(request)
            assert reply.granted, reply.reason
            self.sync(voter)
            self.invariants.watch_send(voter, reply)

    def stand(self, candidate: ServerId, *voters: ServerId) -> None:
        """A campaign up to the moment when the candidate has enough votes."""
        server = self[candidate]
        server.transition(server.state.current_term, Role.CANDIDATE, "the test says so")
        self.ask(candidate, *voters, pre_vote=True)
        server.transition(Term(server.state.current_term + 1), Role.CANDIDATE, "the test says so")
        self.sync(candidate)
        self.ask(candidate, *voters, pre_vote=False)

    def elect(self, candidate: ServerId, *voters: ServerId) -> None:
        """A whole election; then the first entry of the term is durable on the leader."""
        self.stand(candidate, *voters)
        clock = self[candidate].environment.clock
        for voter in voters:  # Their replies to heartbeats, without which a leader has no time for its entries.
            self[candidate].log_clock.note_date(voter, clock.wall_time(), asked_at=clock.now_for_leases())
        self[candidate].transition(self[candidate].state.current_term, Role.LEADER, "the test says so")
        self.sync(candidate)

    def replicate(self, leader: ServerId, *followers: ServerId) -> None:
        """These followers copy the leader's whole log and acknowledge it."""
        for follower in followers:
            self.bring(leader, follower)
            self.sync(follower)
            self[leader].require_leadership().followers[follower].progress.match_index = self[
                follower
            ].state.log.last_index
            self[leader].advance_commit()

    def bring(self, leader: ServerId, follower: ServerId) -> None:
        """The follower handles a request with the leader's whole log."""
        self[follower].answer_append(request_of(self[leader]))

    def settle_in(self) -> None:
        """n2 elects n1 in term 1, and the no-op entry is committed on both."""
        self.elect(N1, N2)
        self.replicate(N1, N2)

    def give(self, name: ServerId, entry: Entry) -> None:
        """The state machine applies this entry."""
        self.machines[name].apply(Committed(entry.index, entry.term, entry.data))

    def entry(self, name: ServerId, index: int) -> Entry:
        """An entry from the server's log in memory."""
        entry = self[name].state.log.entry(LogIndex(index))
        assert entry is not None
        return entry

    @property
    def violation(self) -> str:
        """The text of the violation; empty if there is none."""
        return str(self.invariants.violation or "")


def request_of(server: Server, *, commit: int | None = None) -> AppendEntries:
    """A request with the server's whole log."""
    state = server.state
    entries = state.log.slice(LogIndex(1), max_entries=1000, max_bytes=1 << 20) or []
    commit_index = state.commit_index if commit is None else LogIndex(commit)
    return AppendEntries(state.current_term, server.node_id, LogIndex(0), Term(0), commit_index, entries)


async def make_bench(
    *,
    terms: Sequence[int] = (),
    term: int = 0,
    limits: Limits | None = None,
    prepare: Callable[[Server], None] | None = None,
    explains: Callable[[str, Event], bool] | None = None,
) -> Bench:
    """Three servers with the same log.  ``prepare`` can break each server before it is observed."""
    bench = Bench(Invariants(77, now=lambda: 1.5, fault_explains=explains), {}, {}, {})
    for name in THREE:
        server = await make_server(config=make_config(name, limits=limits), terms=terms, term=term)
        server.environment.clock.wall_time = lambda: EPOCH + 1.5
        disk = FakeDisk(incarnation(name))
        inner = store_of(server).inner
        assert inner._bootstrap is not None
        disk.write(inner._bootstrap, inner._vote)
        if inner._entries:
            disk.write(Append(list(inner._entries), LogIndex(len(inner._entries)), 0))
        bench.servers[name], bench.disks[name], bench.machines[name] = server, disk, Words()
        if prepare is not None:
            prepare(server)
        bench.invariants.watch_machine(name, bench.machines[name])
        bench.invariants.observe(name, disk)(server)
    return bench
