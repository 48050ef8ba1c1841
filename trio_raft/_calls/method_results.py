"""The results of replicated methods (``_replicated/``) on their way to the caller.

Each method has its own type of results, but a machine has only one.  So ``apply`` returns a primitive as it is, and any
other result encoded by the method's own codec.  The caller decodes it, and so never holds a part of the live state.

House rule: encoding never raises, because the command is applied already.
"""

from collections.abc import Mapping
from typing import Any, ClassVar, TypeVar, cast

import attrs

from trio_raft._calls.command_codec import PLAIN, PREFIXES, CommandCodec
from trio_raft._calls.outcome_codec import OTHER_VERSION
from trio_raft._errors import text_of

T = TypeVar("T")


class ResultCodec:
    """Of one method.  Raises TypeError for a type that cannot be encoded."""

    def __init__(self, kind: Any, subject: str) -> None:
        """``subject``: how errors call a result."""
        self._codec = CommandCodec[Any](kind, is_lenient=True)
        self._codec.prepare_decoding()
        self._subject = subject

    def encode(self, result: object) -> bytes | str:
        """A text says why it cannot be encoded."""
        try:
            return self._codec.encode(result)
        except Exception as error:  # A result may have any code of the program in it.
            return text_of(error).encode(errors="replace").decode()

    def decode(self, data: bytes | str) -> Any:
        """Raises TypeError."""
        if isinstance(data, str):
            raise TypeError(f"{self._subject} does not have the declared type: {data}")
        try:
            return self._codec.decode(data if data.startswith(PREFIXES) else PLAIN + data)
        except ValueError as error:
            raise TypeError(f"{self._subject} cannot be read here: {error}. {OTHER_VERSION}") from error


@attrs.frozen
class MethodResult:
    """Each replicated class has a subclass with this name, which sessions store."""

    method: str
    data: bytes | str

    codecs: ClassVar[Mapping[str, ResultCodec]]
    """By the names of the methods."""

    def decoded(self) -> Any:
        """Raises TypeError if the result has not the declared type."""
        return self.codecs[self.method].decode(self.data)


def for_caller(result: T) -> T:
    """What a caller gets for this result of any machine's ``apply`` or ``query``.  Raises TypeError."""
    return cast("T", result.decoded()) if isinstance(result, MethodResult) else result
