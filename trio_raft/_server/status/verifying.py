"""Finding replicas that have diverged: all members hash their state at one mark in the log (``core/digests.py``).

The leader compares the digests now and then, and any member does when its program asks.

House rule: a missing digest is no mismatch.  Equal states never raise an alarm (V1).
"""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import cast

import trio

from trio_raft._calls.leader_calls import MarkForDigest
from trio_raft._errors import RaftError
from trio_raft._log_text import foreign_log_text
from trio_raft._runtime.environment import Worker
from trio_raft._server.core.digests import indexes_in, report_key
from trio_raft._server.requests.forwarding import ask_leader
from trio_raft._server.status.gathering import Answers, Gatherer
from trio_raft._server.status.judging import differing_members, digests_at, verdicts
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId
from trio_raft._types.status import Verification
from trio_raft._values.digest import StateOnDisk, Steps, digest_of
from trio_raft.events import DigestFailed, ReplicaDiverged

LONGEST_SECONDS = 600.0
"""For a member to hash its state."""

HASHING_SHARE, PERIODIC_SHARE = 0.25, 0.01
"""Of the CPU time: while a state is being hashed, and in the long run."""


class Verifier:
    """The digests and comparisons of one server."""

    def __init__(self, gatherer: Gatherer, state_version: int) -> None:
        self._gatherer = gatherer
        self._server = server = gatherer.reporter.server
        self._clock = server.environment.clock
        self._state_version = state_version
        self._hashing_seconds = 0.0
        """CPU time of the last digest."""

    async def run(self) -> None:
        """Hash what the machine has captured, and compare while this server leads.  Runs until cancelled."""
        digests = self._server.digests
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._verify_now_and_then)
            while True:
                while not digests.captured:
                    await digests.lot.park()
                await self._hash(*digests.captured.pop())

    async def _hash(self, index: LogIndex, state: object) -> None:
        """In short steps, if possible on the event loop.  A thread delays each of its system calls by milliseconds."""
        digests = self._server.digests
        digests.note(index, "")
        self._hashing_seconds = 0.0
        outcome: bytes | Exception | None = state if isinstance(state, Exception) else None
        steps = digest_of(state)
        while outcome is None:
            if isinstance(state, StateOnDisk):
                outcome, took = await self._server.environment.run_blocking(Worker.QUERY, self._step, steps)
            else:
                outcome, took = self._step(steps)
            self._hashing_seconds += took
            if outcome is None:
                await self._clock.sleep(took * (1 / HASHING_SHARE - 1))
        if isinstance(outcome, bytes):
            digests.failure = ""
            digests.note(index, f"{self._scheme_of(state)}:{outcome.hex()}")
        else:
            digests.failure = foreign_log_text(outcome)
            del digests.by_index[index]
            self._server.events.publish_problem(DigestFailed(digests.failure), host=self._server.node_id)

    def _scheme_of(self, state: object) -> str:
        """The text before a digest's colon.  All releases compare only digests that have the same."""
        return f"{self._state_version}/{state.rules}" if isinstance(state, StateOnDisk) else str(self._state_version)

    def _step(self, steps: Steps) -> tuple[bytes | Exception | None, float]:
        """The outcome, if this step was the last, and the seconds that it took."""
        began = self._clock.stopwatch()
        outcome: bytes | Exception | None = None
        try:
            next(steps)
        except StopIteration as done:
            outcome = cast("bytes", done.value)
        except Exception as error:
            outcome = error
        return outcome, self._clock.stopwatch() - began

    async def verify(self) -> Verification:
        """See ``Node.verify``."""
        try:
            index = LogIndex(cast("int", await ask_leader(self._server, MarkForDigest())))
        except ValueError as error:
            leader = self._server.state.leader
            raise ValueError(
                f"{leader} leads, and its version of trio_raft cannot compare states. Upgrade it"
            ) from error
        began, pause = self._clock.now(), self._server.config.timeouts.heartbeat_interval
        while True:
            await self._clock.sleep(pause)
            self._server.check_open()
            answers, waited = await self._gatherer.gather(), self._clock.now() - began
            if waited < LONGEST_SECONDS:
                index = _surviving_mark(answers, index)
            if not any(self._is_due(answers, member, index, waited) for member in answers.reports):
                return self._compare(answers, index)
            pause = min(2 * pause, self._server.config.timeouts.heartbeat_timeout)

    def _is_due(self, answers: Answers, member: ServerId, index: LogIndex, waited: float) -> bool:
        """Will this member have a digest soon?"""
        report = answers.reports[member]
        if report.last_applied < index:
            return waited < self._server.config.timeouts.replication_stall_timeout
        return report.digests.get(report_key(index)) == "" and waited < LONGEST_SECONDS

    def _compare(self, answers: Answers, index: LogIndex) -> Verification:
        server, digests = self._server, digests_at(answers, index)
        members, known = answers.members, server.digests.diverged
        found = {member: each for member, each in verdicts(known, digests, index).items() if member in members}
        for member, (_, is_tie) in sorted(found.items()):
            if member not in known or known[member][1] != is_tie:
                server.events.publish(ReplicaDiverged(member, index, is_tie))
        server.digests.diverged = found
        compared = _with_usual_version(digests)
        missing = tuple(member for member in members if member not in compared)
        return Verification(index, digests, differing_members(digests), missing)

    async def _verify_now_and_then(self) -> None:
        server, last = self._server, Verification(LogIndex(0), {}, (), ())
        while True:
            await self._clock.sleep(max(server.config.timeouts.verify_interval, self._hashing_seconds / PERIODIC_SHARE))
            if server.leadership is None:
                server.digests.diverged = {}  # The leader knows better.
            elif len(server.state.configuration.members) > 1:
                # ValueError: an earlier version has taken over meanwhile.
                with suppress(RaftError, ValueError, trio.ClosedResourceError):
                    # An idle cluster writes no marks, unless a member has built its state anew.
                    is_idle = server.state.commit_index == last.index
                    if not is_idle or await self._has_new_state(last):
                        last = await self.verify()

    async def _has_new_state(self, last: Verification) -> bool:
        answers = await self._gatherer.gather()
        # By any rules: a member of another release is no reason for a new mark.
        return any(
            report.has_digests and all(key.partition("/")[0] != str(last.index) for key in report.digests)
            for report in answers.reports.values()
        )


def _with_usual_version(digests: Mapping[ServerId, str]) -> list[ServerId]:
    """The members that have the most frequent ``state_version``."""
    versions = {member: digest.partition(":")[0] for member, digest in digests.items()}
    usual = [version for version, _ in Counter(versions.values()).most_common(1)]
    return [member for member, version in versions.items() if version in usual]


def _surviving_mark(answers: Answers, index: LogIndex) -> LogIndex:
    """This mark, or a later one if that has displaced it at a member before it was hashed."""
    for report in answers.reports.values():
        if report_key(index) not in report.digests:
            index = max([index, *indexes_in(report.digests)])
    return index
