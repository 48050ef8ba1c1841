"""Checks of the log: appended, removed and acknowledged entries.

House rule: each entry is checked once when it is appended, and once when it is removed.
"""

from collections.abc import Callable

from trio_raft._rules.log import Log
from trio_raft._rules.state import Role
from trio_raft._types.entry import Entry, EntryKind
from trio_raft._types.messages import AppendEntries, AppendEntriesReply
from trio_raft.testing._checks.observed_server import LifeChecks

ACKNOWLEDGEMENTS_KEPT = 4096
"""How many AppendEntries acknowledgements are remembered, so that each can be checked when it is sent.

This is more than a server can have waiting for its disk.
"""


class LogChecks(LifeChecks):
    """Checks that leaders only append, that followers only copy, and that committed entries are never removed."""

    def after_append(self, _: None, entry: Entry) -> None:
        state, last, won = self._state, self._life.slots[-1], self._truth.leaders.get(entry.term)
        leads = won is not None and (won.node_id, won.life) == (self._id, self._life.number)
        if not leads or state.role is not Role.LEADER or entry.index != last.index + 1:
            self._fail(
                "A leader appends at the next index, in its own term (R1, R5)",
                expected=f"entry {last.index + 1}, in a term that this server won and leads",
                seen=f"{entry}, appended by the {state.role.value} of term {state.current_term}",
            )
        self._push(entry, may_be_new=True)
        self._check_log_end(in_force=entry.kind is not EntryKind.CONFIGURATION)

    def after_supersede(self, _: None, entries: list[Entry]) -> None:
        first = entries[0].index
        if self._state.role is not Role.FOLLOWER:
            self._fail(
                "Leader Append-Only (paper 5.3, R5)",
                expected="that only a follower takes entries from another server",
                seen=f"the {self._state.role.value} of term {self._state.current_term} takes {entries[0]}",
            )
        if first <= self._life.slots[-1].index:
            self._check_truncation(entries[0])
        del self._life.slots[first:]
        for entry in entries:
            self._push(entry, may_be_new=False)
        self._life.took_entries = True
        self._note(f"takes entries {entries[0].index}:{entries[0].term}..{entries[-1].index}:{entries[-1].term}")
        self._check_log_end()
        self._life.check_durable_index()

    def _check_truncation(self, entry: Entry) -> None:
        removed = self._life.slots[entry.index]
        self._note(f"removes its entries from {removed} to {self._life.slots[-1]}")
        if removed.term == entry.term:
            self._fail(
                "Only a conflicting term removes entries (R4)",
                expected=f"entry {removed} stays, because the leader has the same entry",
                seen=f"entries {removed} to {self._life.slots[-1]} were removed",
            )
        committed = self._truth.committed
        if entry.index <= self._life.commit_index or (
            entry.index < len(committed) and committed[entry.index] is removed
        ):
            self._fail(
                "Committed entries are never removed (State Machine Safety, paper 5.4.3, R4)",
                expected=f"entry {removed} stays, because it is committed (commit index here: "
                f"{self._life.commit_index})",
                seen=f"{entry} replaced it",
            )

    def _push(self, entry: Entry, *, may_be_new: bool) -> None:
        slot = self._truth.add(self._id, entry, self._life.slots[-1], may_be_new=may_be_new)
        if slot is not None:
            self._life.slots.append(slot)

    def _check_log_end(self, *, in_force: bool = True) -> None:
        """Check that the log in memory ends where the journal's does, and respects its size limit.

        Also checks that the server uses the log's last configuration.  ``in_force=False`` skips that: the last entry is
        a configuration that takes effect before the next await.
        """
        log, last = self._state.log, self._life.slots[-1]
        if (log.last_index, log.last_term) != (last.index, last.term):
            self._fail(
                "The log in memory and the journal agree (S5)",
                expected=f"a log that ends at {last}, like the entries queued for the disk",
                seen=f"{log.last_index}:{log.last_term} in memory",
            )
        if in_force:
            self._life.check_configuration()
        self._check_memory(log)

    def _check_memory(self, log: Log) -> None:
        limits, journal = self._server.config.limits, self._server.journal
        durable = self._life.slots[min(journal.durable_index, len(self._life.slots) - 1)]
        bound = limits.log_memory_bytes + self._life.slots[-1].bytes_through - durable.bytes_through
        if log.memory_bytes_used > bound + limits.largest_journal_batch:
            self._fail(
                "Queues and tasks are bounded: the log in memory",
                expected=f"at most {bound} bytes: {limits.log_memory_bytes}, entries that are not durable, one batch",
                seen=f"{log.memory_bytes_used} bytes",
            )

    def around_answer_append(
        self, original: Callable[[AppendEntries], tuple[AppendEntriesReply, int]]
    ) -> Callable[[AppendEntries], tuple[AppendEntriesReply, int]]:
        def answer_append(request: AppendEntries) -> tuple[AppendEntriesReply, int]:
            commit_before = self._state.commit_index
            answer = original(request)
            self._life.run(self._after_answer_append, request, answer[0], commit_before)
            return answer

        return answer_append

    def _after_answer_append(self, request: AppendEntries, reply: AppendEntriesReply, commit_before: int) -> None:
        verified = request.prev_log_index + len(request.entries)
        allowed = max(commit_before, min(request.leader_commit, verified))
        if self._state.commit_index > allowed:
            self._fail(
                "A follower commits only what the request verified (R3)",
                expected=f"a commit index of at most {allowed}: the leader's is {request.leader_commit}, the request "
                f"verified entries up to {verified}, and it was {commit_before} before",
                seen=f"{self._state.commit_index}",
            )
        if not reply.success:
            return
        if reply.match_index > min(verified, self._life.slots[-1].index):
            self._fail(
                "An acknowledgement covers only what the request verified or contained (R3, S1)",
                expected=f"at most {verified}, and nothing after the end of its own log at {self._life.slots[-1]}",
                seen=f"match index {reply.match_index}",
            )
            return
        self._life.acknowledged[reply.term, reply.match_index] = self._life.slots[reply.match_index]
        if len(self._life.acknowledged) > ACKNOWLEDGEMENTS_KEPT:
            del self._life.acknowledged[next(iter(self._life.acknowledged))]
