"""The trace of a simulation: what happened, line by line, and a hash of all lines.

A line has the virtual time, the server, and what happened::

        3.204511 n2   follower of term 4 -> candidate of term 5: n1, n2 would vote for it
        3.204518 n2   sends RequestVote(term=5, last=(11, 4)) to n3

Only the last lines are kept, but the digest covers every line.  Two runs of one seed must have the same digest;
otherwise something in them was not deterministic.

House rule: a line contains only values that the seed decides: no addresses of objects, no order of sets, no real time.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterable

from trio_raft._runtime.environment import TrioClock
from trio_raft._types.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapReply,
    BootstrapStatement,
    Heartbeat,
    HeartbeatReply,
    Hello,
    HelloReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVote,
    RequestVoteReply,
)

LINES_KEPT = 4000
"""How many trace lines are kept by default.

That is enough for an election among seven members before a failure, and takes a few hundred kilobytes.
"""


class Trace:
    """The event log of a simulation.  It keeps the most recent lines, and a hash of all lines."""

    def __init__(self, *, keep: int | None = LINES_KEPT, now: Callable[[], float] | None = None) -> None:
        """``keep`` is the number of lines to keep, None for all.  ``now`` returns the virtual time; default: Trio's."""
        self._now = now or TrioClock().now
        self._lines: deque[str] = deque(maxlen=keep)
        self._hash = hashlib.sha256()
        self.count = 0
        """Number of lines so far, including those that were not kept."""

    def note(self, who: str, what: str) -> None:
        """Add a line.  ``who`` is a member, a client, or "sim" for the simulation itself."""
        line = f"{self._now():12.6f} {who:<4} {what}"
        self._lines.append(line)
        self._hash.update(line.encode())
        self._hash.update(b"\n")
        self.count += 1

    def digest(self) -> str:
        """SHA-256 of all lines so far, in hexadecimal."""
        return self._hash.hexdigest()

    def lines(self, *, last: int | None = None) -> list[str]:
        """The kept lines, oldest first, or only the ``last`` ones."""
        lines = list(self._lines)
        return lines if last is None else lines[max(len(lines) - last, 0) :]


def describe(message: Message) -> str:
    """A short description of a message.  Entries are given by index and term, without their content."""
    match message:
        case Heartbeat():
            return f"Heartbeat(term={message.term}, round={message.round})"
        case HeartbeatReply():
            return f"HeartbeatReply(term={message.term}, round={message.round}{_unless(message.ready, 'not ready')})"
        case AppendEntries():
            return (
                f"AppendEntries(term={message.term}, prev={message.prev_log_index}:{message.prev_log_term}, "
                f"entries={_span(message)}, commit={message.leader_commit})"
            )
        case AppendEntriesReply(success=True):
            return f"AppendEntriesReply(term={message.term}, match={message.match_index})"
        case AppendEntriesReply():
            return (
                f"AppendEntriesReply(term={message.term}, {message.rejection.value}, "
                f"conflict={message.conflict_index}:{message.conflict_term})"
            )
        case RequestVote():
            return f"{_kind(message)}(term={message.term}, last={message.last_log_index}:{message.last_log_term})"
        case RequestVoteReply():
            answer = "granted" if message.granted else f"refused: {message.reason}"
            return f"{_kind(message)}Reply(term={message.term}, for={message.requested_term}, {answer})"
        case InstallSnapshot() | InstallSnapshotReply():
            return _describe_transfer(message)
        case BootstrapStatement() | BootstrapReply():
            done = "done" if message.done else "not done"
            return f"{type(message).__name__}({_items(message.incarnations.items())}, {done})"
        case Hello():
            return f"Hello({message.purpose}, boot {message.boot_id})"
        case HelloReply():
            return f"HelloReply({'accepted' if message.accepted else message.refusal_code}, boot {message.boot_id})"
        case _:
            return str(message)


def _describe_transfer(message: InstallSnapshot | InstallSnapshotReply) -> str:
    if isinstance(message, InstallSnapshot):
        return (
            f"InstallSnapshot(term={message.term}, {message.last_included_index}:{message.last_included_term}, "
            f"transfer {message.transfer}, bytes {message.offset}+{len(message.data)} of {message.total})"
        )
    why = f", {message.reason}" if message.reason else ""
    return f"InstallSnapshotReply(term={message.term}, {message.status.value} {message.offset}{why})"


def _unless(condition: bool, text: str) -> str:
    return "" if condition else f", {text}"


def _kind(message: RequestVote | RequestVoteReply) -> str:
    return "PreVote" if message.pre_vote else "RequestVote"


def _span(message: AppendEntries) -> str:
    if not message.entries:
        return "none"
    first, last = message.entries[0], message.entries[-1]
    return f"{first.index}:{first.term}" if first is last else f"{first.index}:{first.term}..{last.index}:{last.term}"


def _items(pairs: Iterable[tuple[str, str]]) -> str:
    return ", ".join(f"{key}={value}" for key, value in sorted(pairs))
