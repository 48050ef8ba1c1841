"""This module decodes the calls that another build of a database has made, and checks what a caller gets from one.

    the call has                  its leader             ``Node.changes`` yields
    an unknown command            raises NotDeployed     a stand-in, with that name and the arguments as plain data
    an unknown argument           the same               the call without it, unless that may be a renamed one

``result_codec.py`` reads a result of another build, and ``_calls/rejection_outlines.py`` a rejection.
"""

from collections.abc import Mapping
from functools import cached_property, lru_cache
from types import SimpleNamespace
from typing import Any, cast

import msgpack

from trio_raft._calls.command_codec import CommandCodec, method_in, plain_of, without_prefix
from trio_raft._classes.declaration import Declaration
from trio_raft._sqlite.result_codec import DatabaseResultCodec
from trio_raft._values.classes import require_no_renamed_field
from trio_raft._values.method_calls import Command, MethodCalls, parameter_of


class OtherBuilds:
    """The codecs with which one database class reads what other builds have written."""

    def __init__(self, declaration: Declaration) -> None:
        self._calls = declaration.command_type
        self.outcomes = declaration.outcome_codec
        self.results = cast("Mapping[str, DatabaseResultCodec]", declaration.result_class.codecs)

    @cached_property
    def whole_calls(self) -> CommandCodec[Any]:
        """Decodes a command, and drops none of its arguments."""
        body = {name: getattr(self._calls, name) for name in ("owner", "kind", "signatures", "shadowed")}
        codec = CommandCodec[Any](type(self._calls.owner, (MethodCalls,), {**body, "skips_defaults": False}))
        codec.prepare_decoding()
        return codec

    def logged_call(self, data: bytes) -> Any:
        """Decode a command that a leader has run, for a reader of changes.  Raises ValueError."""
        try:
            return self.whole_calls.decode(data)
        except ValueError:
            name, encoded = plain_of(data)
        arguments = {parameter_of(key): item for key, item in encoded.items()}
        signature = self._calls.signatures.get(name)
        if signature is None:
            call: object = _stand_in_class(name)()
            vars(call).update(arguments)
            return call
        require_no_renamed_field(signature.call_class, signature.parameters.keys(), arguments.keys())
        known = {key: item for key, item in arguments.items() if key in signature.parameters}
        prefix = data.removesuffix(without_prefix(data))
        return self.whole_calls.decode(prefix + msgpack.packb([name, known]))

    def fit(self, call: bytes, result: Any) -> Any:
        """Check the decoded result of an encoded command or query.  Raises TypeError."""
        codec = self.results.get(method_in(call))
        return result if codec is None else codec.fit(result)


@lru_cache(256)
def _stand_in_class(name: str) -> type[Any]:
    return type(name, (SimpleNamespace, Command), {})
