"""Calls that only the leader can carry out, as data: so a member can pass them on (``forwarding.py``).

Commands are not among them: they are only bytes for the log.

House rule: what is encoded here crosses versions.  A name is never reused, and a new field has a default.
"""

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeAlias

import attrs

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._errors import (
    ConfigurationChangeInProgress,
    ConfigurationError,
    LeadershipLost,
    MembershipRefused,
    NoLeader,
    NotLeader,
    OutcomeUnknown,
    RaftError,
    Rejected,
    SessionExpired,
    StateMachineError,
    StorageFull,
    TransferFailed,
    error_text,
    fields_of,
    made_from,
    one_line,
    text_of,
)


@attrs.frozen
class ReadIndex:
    """See ``Node.read_index``.  The result is the index."""


@attrs.frozen
class TellCommits:
    """Queries wait at the caller's server: tell it of each commit at once, until it gives up this call."""


@attrs.frozen
class MarkForDigest:
    """Append an entry at which all members capture their state.  The result is its index, once it is committed."""


@attrs.frozen
class AddMember:
    """See ``Node.add_member``."""

    member: str
    address: str
    voter: bool
    expected: int | None


@attrs.frozen
class RemoveMember:
    """See ``Node.remove_member``."""

    member: str
    expected: int | None


@attrs.frozen
class ReplaceMember:
    """See ``Node.replace_member``."""

    old: str
    new: str
    address: str
    expected: int | None


@attrs.frozen
class ChangeMembers:
    """See ``Node.change_members``."""

    voters: dict[str, str]
    expected: int | None


@attrs.frozen
class TransferLeadership:
    """See ``Node.transfer_leadership``.  The result is the id of the new leader."""

    to: str | None


LeaderCall: TypeAlias = (
    ReadIndex
    | TellCommits
    | MarkForDigest
    | AddMember
    | RemoveMember
    | ReplaceMember
    | ChangeMembers
    | TransferLeadership
)

Result: TypeAlias = int | str | None


@attrs.frozen
class Failure:
    """An error of the leader, for the caller on another server."""

    error: str
    """The name of its class."""
    text: str
    fields: dict[str, str | int | float | None] = attrs.field(factory=dict[str, str | int | float | None])
    rejection: bytes = b""
    """For ``Rejected``: the outcome, as sessions keep it."""


_CALLS = CommandCodec[LeaderCall](LeaderCall)
_RESULTS = CommandCodec[Result | Failure](Result | Failure)
_REJECTIONS = OutcomeCodec[None](None)

TRANSFERABLE: tuple[type[Exception], ...] = (
    *(ConfigurationChangeInProgress, MembershipRefused, NoLeader, SessionExpired, StorageFull, TransferFailed),
    # The leader may not connect to the address of a new member.
    ConfigurationError,
    # A command that is too large for the leader.
    ValueError,
)
"""The errors that a caller on another server gets as they are."""

_ERRORS: Mapping[str, type[Exception]] = {
    error.__name__: error
    # Clients get some more.  A member finds these out by itself.
    for error in (*TRANSFERABLE, OutcomeUnknown, LeadershipLost, StateMachineError, TypeError)
}


class NoLeaderDuringChange(NoLeader, OutcomeUnknown):
    """A leader got a change of the members, and then no leader was found.  The change may still happen."""


class NotLeaderDuringChange(NotLeader, OutcomeUnknown):
    """The leadership ended during a change of the members.  The change may still happen."""


class RefusedDuringChange(MembershipRefused, OutcomeUnknown):
    """A leader refuses a change of the members that an earlier one may have begun."""


def in_doubt(error: NoLeader | NotLeader | MembershipRefused) -> RaftError:
    """The error for a change that a leader may have appended.  Handlers of the original error catch it, too."""
    kind: type[RaftError]
    if isinstance(error, NoLeader):
        kind, reason = NoLeaderDuringChange, f"no leader after {error.waited:.2f} s: {error.why}"
    elif isinstance(error, NotLeader):
        kind, reason = NotLeaderDuringChange, str(error).removesuffix(".")
    else:
        kind, reason = RefusedDuringChange, error.reason
    text = f"{reason}. A leader had the call before, so the change may still happen. Check members, or repeat the call."
    return made_from(kind, [text], {**fields_of(error), "reason": reason})


def encode_call(call: LeaderCall) -> bytes:
    """The bytes of a call."""
    return _CALLS.encode(call)


def decode_call(data: bytes) -> LeaderCall:
    """The call of these bytes.  Raises ValueError."""
    return _CALLS.decode(data)


def encode_result(result: Result) -> bytes:
    """The bytes of a result."""
    return _RESULTS.encode(result)


def encode_error(error: Exception, *, longest: float = math.inf) -> bytes:
    """The bytes of an error: one of those above, or whatever the state machine's ``check`` raises.

    If these are more than ``longest``, or if its text cannot be encoded, those of the same error with a part of the
    text.  It must stay the same: after a ValueError, the caller may propose the command again.
    """
    if isinstance(error, Rejected):
        rejection = _REJECTIONS.encode_rejection(error, longest=longest - 100)  # Leaves room for the Failure.
        return _RESULTS.encode(Failure("Rejected", "", rejection=rejection))
    with suppress(Exception):
        encoded = _encode_whole_error(error, str)
        if len(encoded) <= longest:
            return encoded
    return _encode_whole_error(error, _short)


def _encode_whole_error(error: Exception, shown: Callable[[object], str]) -> bytes:
    if type(error) not in _ERRORS.values():
        return _RESULTS.encode(Failure("ValueError", shown(f"the leader refused the command: {error_text(error)}")))
    fields = {name: value if _is_number(value) else shown(value) for name, value in fields_of(error).items()}
    return _RESULTS.encode(Failure(type(error).__name__, shown(error), fields))


def decode_outcome(data: bytes) -> Result | Exception:
    """The result of these bytes, or the error, to be raised.  Raises ValueError."""
    outcome = _RESULTS.decode(data)
    if not isinstance(outcome, Failure):
        return outcome
    try:
        return _error_of(outcome)
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"an error with wrong fields: {error_text(error)}") from error


def _error_of(outcome: Failure) -> Exception:
    if outcome.rejection:
        try:
            _REJECTIONS.decode(outcome.rejection)
        except Rejected as error:
            return error
        raise TypeError("it is no rejection")
    if outcome.error not in _ERRORS:
        # A later version has others.  Its caller must know, and the other calls on the connection go on.
        return ValueError(f"the unknown error {outcome.error}: {outcome.text}")
    kind = _ERRORS[outcome.error]
    fields: dict[str, Any] = dict(outcome.fields)
    try:
        if kind is StorageFull:
            fields["path"] = Path(fields["path"])
        return made_from(kind, [outcome.text], fields)
    except (KeyError, TypeError) as error:
        raise ValueError(f"{outcome.error} has wrong fields: {error!r}") from error


def _is_number(value: object) -> bool:
    return value is None or type(value) is float or (type(value) is int and abs(value) < 1 << 63)


def _short(value: object) -> str:
    """A text that every message has room for."""
    return one_line(text_of(value))
