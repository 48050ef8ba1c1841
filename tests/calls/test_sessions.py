"""The table of client sessions, and the outcomes that it keeps."""

import random
from typing import Any

import attrs
import pytest

from trio_raft import Rejected, SessionExpired
from trio_raft._calls import session_table as module
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._calls.session_table import SessionTable, encode_lifetime, encode_sessions, take_sessions
from trio_raft._errors import twin_of
from trio_raft._types.entry import CommandId, LogIndex, LogPosition, LogTime, Term, log_time

NOW = 1_800_000_000


def at(seconds: float) -> LogTime:
    return log_time(NOW + seconds)


def opened(*indexes: int, lifetime: int = 60) -> SessionTable:
    """A table with sessions that these entries of term 2 opened at time 0."""
    sessions = SessionTable()
    sessions.expire(at(0))
    for index in indexes:
        sessions.open(LogPosition(LogIndex(index), Term(2)), encode_lifetime(lifetime))
    return sessions


def apply(sessions: SessionTable, session: int, number: int, command: bytes, *, acknowledged: int = 0) -> bytes:
    """Apply a command as the apply task does.  Its outcome is the command with a mark for the first application."""
    command_id = CommandId(session, 2, number, acknowledged)
    outcome = sessions.outcome(command_id, command)
    if outcome is None:
        sessions.keep(command_id, command, b"first " + command)
        return b"new"
    return outcome


def test_repeated_command_gets_the_first_outcome() -> None:
    """The second copy of a command is not new, and has the outcome of the first (C1)."""
    sessions = opened(5)
    assert apply(sessions, 5, 1, b"a") == b"new"
    assert apply(sessions, 5, 2, b"b") == b"new"
    assert [apply(sessions, 5, 1, b"a"), apply(sessions, 5, 2, b"b")] == [b"first a", b"first b"]


def test_commands_may_be_applied_in_any_order() -> None:
    """A command that was lost is new when it arrives after later ones."""
    sessions = opened(5)
    assert [apply(sessions, 5, number, b"x") for number in (3, 1, 2, 3)] == [
        b"new",
        b"new",
        b"new",
        b"first x",
    ]


@pytest.mark.parametrize(
    ("command_id", "command", "reason"),
    [
        (CommandId(6, 2, 1, 0), b"a", "does not know the session"),
        (CommandId(5, 3, 1, 0), b"a", "does not know the session"),
        (CommandId(5, 2, 1, 0), b"b", "two different commands"),
        (CommandId(5, 2, 1, 1), b"a", "acknowledged"),
        (CommandId(5, 2, 1 + module.MAX_IN_FLIGHT, 0), b"z", "in flight"),
    ],
    ids=["unknown", "other term", "other command", "acknowledged", "too many"],
)
def test_refused_commands_are_not_new(command_id: CommandId, command: bytes, reason: str) -> None:
    """An unknown session, and a number with another command, are refused, never treated as new (C1)."""
    sessions = opened(5)
    apply(sessions, 5, 1, b"a")
    with pytest.raises(SessionExpired, match=reason):
        sessions.outcome(command_id, command)


def test_long_commands_are_told_apart() -> None:
    """A number with another command is refused, also if the commands are too long to be kept (C1)."""
    sessions = opened(5)
    command = bytes(module.SHORT_COMMAND)
    assert apply(sessions, 5, 1, command + b"a") == b"new"
    assert apply(sessions, 5, 1, command + b"a") == b"first " + command + b"a"
    with pytest.raises(SessionExpired, match="two different commands"):
        apply(sessions, 5, 1, command + b"b")


def test_a_copy_without_a_checksum_gets_the_outcome_of_the_call() -> None:
    """A database may switch to logging effects between a command and its retry (C1)."""
    sessions = opened(5)
    apply(sessions, 5, 1, b"a")
    assert sessions.outcome(CommandId(5, 2, 1, 0), module.NO_CHECKSUM) == sessions.outcome(CommandId(5, 2, 1, 0), b"a")


def test_acknowledged_outcomes_are_forgotten() -> None:
    """A session keeps only the outcomes that the client still needs (C2)."""
    sessions = opened(5)
    for number in range(1, 101):
        apply(sessions, 5, number, b"x", acknowledged=number - 3)
    [session] = sessions.capture()
    assert sorted(session[-1]) == [98, 99, 100]
    apply(sessions, 5, 1 << 60, b"x", acknowledged=(1 << 60) - 1)
    [session] = sessions.capture()
    assert sorted(session[-1]) == [1 << 60]


def test_session_expires_by_log_time() -> None:
    """A session ends when the log time has reached the last use plus the lifetime, not before (C2)."""
    sessions = opened(5, 6)
    sessions.expire(at(30))
    apply(sessions, 6, 1, b"a")
    sessions.expire(at(59.9))
    assert len(sessions) == 2
    sessions.expire(at(60))
    assert [session[0] for session in sessions.capture()] == [6]
    with pytest.raises(SessionExpired):
        apply(sessions, 5, 1, b"a")
    assert sessions.next_expiry == at(90)
    sessions.expire(at(90))
    assert len(sessions) == 0


def test_closed_session_is_unknown() -> None:
    """Closing a session removes it; closing it again, or another one at its index, does nothing."""
    sessions = opened(5)
    sessions.close(CommandId(5, 1, 0, 0))
    assert len(sessions) == 1
    for _ in range(2):
        sessions.close(CommandId(5, 2, 0, 0))
        assert len(sessions) == 0


def test_number_of_sessions_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """If there are too many sessions, those that were unused for longest are dropped."""
    monkeypatch.setattr(module, "MAX_SESSIONS", 20)
    sessions = opened(*range(1, 21))
    sessions.expire(at(1))
    for index in (1, 2):
        apply(sessions, index, 1, b"a")
    sessions.open(LogPosition(LogIndex(21), Term(2)), encode_lifetime(60))
    assert [session[0] for session in sessions.capture()] == [1, 2, *range(5, 22)]


def test_number_of_outcomes_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """If there are too many outcomes, the session with most of them is dropped."""
    monkeypatch.setattr(module, "MAX_OUTCOMES", 10)
    sessions = opened(1, 2)
    apply(sessions, 1, 1, b"a")
    for number in range(1, 10):
        apply(sessions, 2, number, b"b")
        assert len(sessions) == 2
    apply(sessions, 2, 10, b"b")
    assert [session[0] for session in sessions.capture()] == [1]
    assert apply(sessions, 1, 1, b"a") == b"first a"


def test_memory_of_outcomes_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """If results take too much memory, old ones are dropped, but their commands are not applied again (C1)."""
    monkeypatch.setattr(module, "MAX_OUTCOME_BYTES", 10_000)
    sessions = opened(1, 2)
    apply(sessions, 1, 1, bytes(5000))
    sessions.expire(at(1))
    apply(sessions, 2, 1, bytes(5000))
    assert apply(sessions, 2, 1, bytes(5000)).startswith(b"first")
    with pytest.raises(SessionExpired, match=r"its first copy was applied(?!.*may have been)"):
        apply(sessions, 1, 1, bytes(5000))
    assert apply(sessions, 1, 2, b"a") == b"new"


def test_size_of_outcomes_does_not_decide_what_is_applied(monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers that run two versions of the program, with larger and smaller results, apply the same commands (C2)."""
    monkeypatch.setattr(module, "MAX_OUTCOME_BYTES", 10_000)
    tables = [opened(1, 2, 3), opened(1, 2, 3)]
    draws = random.Random(1)
    for number in range(1, 500):
        command_id = CommandId(draws.randint(1, 3), 2, draws.randint(max(1, number // 3 - 5), number // 3 + 5))
        applied: list[bool] = []
        for sessions, size in zip(tables, (10, 1000), strict=True):
            try:
                is_new = sessions.outcome(command_id, b"x") is None
            except SessionExpired:
                is_new = False
            if is_new:
                sessions.keep(command_id, b"x", bytes(size))
            applied.append(is_new)
        assert applied[0] == applied[1]


def test_snapshot_of_sessions() -> None:
    """A table that was saved and restored is the same, however the bytes of the snapshot are cut (N6)."""
    draws = random.Random(1)
    sessions = opened(5, 7, 9)
    for number in range(1, 50):
        apply(sessions, draws.choice((5, 7, 9)), number, draws.randbytes(9))
    data = b"".join(encode_sessions(sessions.capture())) + b"state"
    for size in (1, 7, 100, len(data)):
        pieces = iter([data[start : start + size] for start in range(0, len(data), size)])
        restored, rest = take_sessions(pieces)
        assert b"".join(rest) == b"state"
        assert restored.capture() == sessions.capture()
        assert restored.next_expiry == sessions.next_expiry


@pytest.mark.parametrize("data", [b"", b"\0", b"\x91", b"\x91\xc1", b"\x91\1", b"\x91\x96" + bytes(6)])
def test_invalid_table_is_refused(data: bytes) -> None:
    """Bytes that are no table raise ValueError."""
    with pytest.raises(ValueError, match="sessions"):
        take_sessions(iter([data]))


# ------------------------------------------------------------------------------------------ outcomes


class Taken(Rejected):
    """A rejection with fields, whose ``__init__`` takes other arguments than the exception has."""

    def __init__(self, holder: str, *, until: float) -> None:
        super().__init__(f"{holder} has it")
        self.holder = holder
        self.until = until


@attrs.frozen
class Held:
    by: str
    since: float = 0.0


@pytest.mark.parametrize(
    ("kind", "result"),
    [
        (int, 7),
        (None, None),
        (Held, Held("a", 1.5)),
        (Held | None, Held("a")),
        (bytes, b"x"),
        (tuple[int, ...], (1, 2)),
        (list[str] | None, ["a"]),
        (Any, {"a": [1, None, 2.5, "x"]}),
    ],
)
def test_outcome_is_a_result(kind: Any, result: object) -> None:
    """Results of a declared type, and plain data for any other type, come back equal."""
    codec = OutcomeCodec[object](kind)
    assert codec.decode(codec.encode(result)) == result


def test_outcome_is_a_rejection() -> None:
    """A rejection comes back with its class, text and fields."""
    codec = OutcomeCodec[int](int)
    with pytest.raises(Taken, match="n1 has it") as caught:
        codec.decode(codec.encode_rejection(Taken("n1", until=3.5)))
    assert (caught.value.holder, caught.value.until) == ("n1", 3.5)


@attrs.frozen
class Full(Rejected):
    """An attrs class has its fields in slots."""

    seats: int


class Theatre:
    """Contains another class with the same name."""

    class Full(Rejected):
        pass


@pytest.mark.parametrize("copy", [lambda error: OutcomeCodec[int](int).encode_rejection(error), twin_of])
def test_rejection_of_an_attrs_class(copy: Any) -> None:
    """Fields in slots come back, too, and another class of the same name is not taken for this one."""
    copied = copy(Full(5))
    with pytest.raises(Full) as caught:
        if isinstance(copied, Exception):
            raise copied
        OutcomeCodec[int](int).decode(copied)
    assert caught.value.seats == 5


def test_rejection_with_a_field_that_is_no_plain_data() -> None:
    """A field that cannot be encoded comes back as text; the class and the other fields stay."""
    codec = OutcomeCodec[int](int)
    with pytest.raises(Rejected, match="n1 has it") as caught:
        codec.decode(codec.encode_rejection(Taken("n1", until=object())))  # type: ignore[arg-type]
    assert type(caught.value) is Taken
    assert caught.value.holder == "n1"
    assert str(caught.value.until).startswith("<object object")


def test_result_of_another_type_than_declared() -> None:
    """A result that cannot be encoded raises TypeError each time, because the command is applied already."""
    codec = OutcomeCodec[Any](int)
    with pytest.raises(TypeError, match="the command was applied, but its result does not have the declared type"):
        codec.decode(codec.encode("seven"))


@attrs.define
class Detached:
    """A result that fails when it is looked at."""

    seats: int

    def __getattribute__(self, name: str) -> object:
        raise RuntimeError("the session of the database is closed")


def test_outcomes_that_cannot_be_looked_at() -> None:
    """Whatever an outcome does when it is encoded, its command is applied, and no server stops (X4)."""
    codec = OutcomeCodec[Any](Detached)
    with pytest.raises(TypeError, match="the command was applied, but"):
        codec.decode(codec.encode(Detached(3)))
    with pytest.raises(Rejected, match="its __str__ raised RuntimeError"):
        codec.decode(codec.encode_rejection(Rejected(Detached(3))))
