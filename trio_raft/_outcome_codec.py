"""The outcome of a command as bytes: what ``apply`` returned, or the ``Rejected`` that it raised.

Sessions keep outcomes, so that a retry gets the first one.  Results are converted like commands, by the type that the
class statement of the state machine declares.  If commands could not have this type, results must be plain JSON values.

A ``Rejected`` comes back with its class and its fields, if its class is known here and its fields are plain JSON;
otherwise as a ``Rejected`` with the same text.

House rule: encoding never raises, because the command is applied already.  A result that cannot be encoded or decoded
becomes a TypeError that says so: a caller who took it for a refused command would propose the command again.
"""

import types
from typing import Any, Generic, TypeVar, cast

import msgpack

from trio_raft._command_codec import CommandCodec
from trio_raft._errors import Rejected, error_text, fields_of, made_from

ResultT = TypeVar("ResultT")

_RESULT, _REJECTED, _NOT_ENCODED = b"\0", b"\1", b"\2"
"""The first byte of an outcome."""

_JSON = CommandCodec[Any](Any)


class OutcomeCodec(Generic[ResultT]):
    """Encodes and decodes the outcomes of one state machine."""

    def __init__(self, kind: Any, *, subject: str = "the command was applied, but its result") -> None:
        """``kind``: the declared type of results.  ``subject``: how errors call a result."""
        self.subject = subject
        try:
            self._codec = CommandCodec[ResultT](kind)
        except TypeError:
            self._codec = _JSON
        self._usual = types.NoneType if kind is None else kind if kind in (int, types.NoneType) else None
        # Making a packer for each result would take most of the time.
        self._pack = msgpack.Packer().pack
        none = self.encode(cast("ResultT", None))
        self.of_none = none if is_result(none) else None
        """The outcome of the result None, if the declared type permits this result."""

    def encode(self, result: ResultT) -> bytes:
        """The outcome of a command that was applied with this result."""
        if type(result) is self._usual:
            # A short path for results of type int or None, because this runs for each command.
            try:
                return _RESULT + self._pack(result)
            except OverflowError:
                pass
        try:
            return _RESULT + self._codec.encode(result)
        except Exception as error:
            # Usually a TypeError or ValueError, but a result may have any code of the program in it.
            problem = f"{self.subject} does not have the declared type: {error}"
            return _NOT_ENCODED + problem.encode(errors="replace")

    def encode_rejection(self, error: Rejected) -> bytes:
        """The outcome of a command that the state machine refused."""
        try:
            kind = type(error)
            return _REJECTED + _JSON.encode([kind.__module__, kind.__qualname__, list(error.args), fields_of(error)])
        except Exception:
            return _REJECTED + _JSON.encode(["", "", [error_text(error).encode(errors="replace").decode()], {}])

    def decode(self, outcome: bytes) -> ResultT:
        """Return the result, or raise the Rejected.  Raises TypeError if the result has not the declared type."""
        kind, data = outcome[:1], outcome[1:]
        if kind == _RESULT:
            try:
                return self._codec.decode(data)
            except ValueError as error:
                raise TypeError(f"{self.subject} cannot be read here: {error}") from error
        if kind == _REJECTED:
            raise _rejection(*_JSON.decode(data))
        raise TypeError(data.decode())


def is_result(outcome: bytes) -> bool:
    """Does this outcome return a result, not raise an error?"""
    return outcome[0] == 0


def _rejection(module: str, name: str, args: list[Any], fields: dict[str, Any]) -> Rejected:
    known = {kind.__module__: kind for kind in _subclasses(Rejected) if kind.__qualname__ == name}
    # The program that runs as a script elsewhere may be a module here.
    kind = known.get(module) or (next(iter(known.values())) if len(known) == 1 else None)
    return Rejected(*args) if kind is None else made_from(kind, args, fields)


def _subclasses(kind: type[Rejected]) -> list[type[Rejected]]:
    return [kind, *(each for child in kind.__subclasses__() for each in _subclasses(child))]
