"""Reading the JSON of a request as etcd does.

A field has two spellings, an integer may be text, an enum is a name or a number, null is the default, and unknown
fields are ignored.  A request becomes a dict with all of its fields, under their names in etcd's ``rpc.proto``.
Unlike in etcd, an unknown number of an enum is refused.
"""

import binascii
import json
import re
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, NoReturn, TypeAlias

from trio_raft._etcd.replies import Code, Refusal

MAX_PARTS = 20_000
"""The most commas and opening brackets in a request body.  Each JSON element costs time and memory, however small."""

Fields: TypeAlias = dict[str, Any]
_Kind: TypeAlias = Callable[[Any], Any]
"""A function that validates and converts the JSON value of a field.  Given None, it returns the field's default."""

_SPACE = re.compile(r"[ \t\r\n]*")
_INTEGER = re.compile(r"[ \t\r\n]*(?:(-?(?:0|[1-9][0-9]{0,18}))|null)[ \t\r\n]*")
_JSON_TYPES: dict[type, str] = {
    dict: "object",
    list: "array",
    str: "string",
    bool: "bool",
    int: "number",
    float: "number",
}


class Layout:
    """The schema of an etcd request, or of a part of one: its field names, each with a converter for its value."""

    def __init__(self, **kinds: _Kind) -> None:
        self._defaults: Fields = {}
        self._spellings: dict[str, tuple[str, str, _Kind]] = {}
        self.add(**kinds)

    def add(self, **kinds: _Kind) -> None:
        for name, kind in kinds.items():
            camel = re.sub("_(.)", lambda match: match[1].upper(), name)
            self._defaults[name] = kind(None)
            self._spellings[name] = self._spellings[camel] = name, camel, kind

    def __call__(self, given: Any) -> Fields:
        fields = self._defaults.copy()
        if given is None:
            return fields
        if given.__class__ is not dict:
            _wrong_type(given, "map[string]json.RawMessage")
        for spelling, value in given.items():
            if known := self._spellings.get(spelling):
                name, camel, kind = known
                if spelling == camel or camel not in given:
                    fields[name] = kind(value)
        return fields

    def optional(self, given: Any) -> Fields | None:
        return None if given is None else self(given)

    def parse(self, body: bytes) -> Fields:
        """Parse the first JSON request in ``body``.  Raises Refusal if it is malformed."""
        return next(self._parse_each(body), None) or self(None)

    def parse_stream(self, body: bytes, most: int) -> list[Fields]:
        """Parse up to ``most`` consecutive JSON requests from ``body``.

        As in etcd, a malformed request ends the stream, and raises Refusal only if it is the first.
        """
        found: list[Fields] = []
        try:
            for request in islice(self._parse_each(body), most):
                found.append(request)  # noqa: PERF402  # It keeps those before an error.
        except Refusal as refusal:
            if not found:
                raise Refusal(Code.UNKNOWN, str(refusal)) from None
        return found

    def _parse_each(self, body: bytes) -> Iterator[Fields]:
        """Yield each JSON request in ``body``.  Raises Refusal at the first one that is malformed."""
        if len(body) > MAX_PARTS and sum(map(body.count, b",[{")) > MAX_PARTS:
            _malformed(f"trio-raft: the JSON of the request has more than {MAX_PARTS} parts")
        text, end = body.decode(errors="replace"), 0
        while (start := _after_space(text, end)) < len(text):
            try:
                given, end = _DECODER.raw_decode(text, start)
                fields = self(given)
            except json.JSONDecodeError as error:
                is_cut = error.pos >= len(text) or error.msg.startswith("Unterminated")
                _malformed("unexpected EOF" if is_cut else f"invalid character {text[error.pos]!a} at {error.pos}")
            except RecursionError:
                _malformed("trio-raft: the JSON of the request is nested too deeply")
            except ValueError:
                _malformed("json: cannot unmarshal a number with thousands of digits")
            yield fields


def _after_space(text: str, start: int) -> int:
    return space.end() if (space := _SPACE.match(text, start)) else start


def _malformed(text: str) -> NoReturn:
    raise Refusal(Code.INVALID_ARGUMENT, text) from None


def _wrong_type(given: object, wanted: str) -> NoReturn:
    _malformed(f"json: cannot unmarshal {_JSON_TYPES[type(given)]} into Go value of type {wanted}")


_DECODER = json.JSONDecoder(
    parse_constant=lambda name: _malformed(f"invalid character {name.lstrip('-')[0]!r} looking for beginning of value")
)

# ---------------------------------------------------------------------------------------------- kinds of fields


def _bytes(given: Any) -> bytes:
    if given.__class__ is str:
        text = given.replace("\n", "").replace("\r", "")
        try:
            if len(text) % 4 == 0 and not text.endswith("==="):
                return binascii.a2b_base64(text, strict_mode=True)
        except ValueError:
            pass
        # Report the position as Go does: an invalid character, else misplaced padding, else the incomplete group.
        wrong = re.search(r"[^A-Za-z0-9+/=]", text) or re.search("=", text)
        _malformed(f"illegal base64 data at input byte {wrong.start() if wrong else len(text) // 4 * 4}")
    if given.__class__ is list and all(each.__class__ is int and 0 <= each < 256 for each in given):
        return bytes(given)
    return b"" if given is None else _wrong_type(given, "[]uint8")


def _integer(given: Any) -> int:
    if given.__class__ is str and (match := _INTEGER.fullmatch(given)):
        given = int(match[1] or 0)
    if given.__class__ is int and -(1 << 63) <= given < 1 << 63:
        return int(given)
    return 0 if given is None else _wrong_type(given, "int64")


def _flag(given: Any) -> bool:
    return bool(given) if given is None or given.__class__ is bool else _wrong_type(given, "bool")


def _enum(name: str, *values: str) -> _Kind:
    def convert(given: Any) -> str:
        if given is None or (given.__class__ is int and 0 <= given < len(values)):
            return values[given or 0]
        if given in values:
            return str(given)
        if given.__class__ in (str, int):
            _malformed(f"unknown value {json.dumps(str(given)[:40])} for enum etcdserverpb.{name}")
        _wrong_type(given, "int32")

    return convert


def _list(kind: _Kind) -> _Kind:
    def convert(given: Any) -> tuple[Any, ...]:
        if given is not None and given.__class__ is not list:
            _wrong_type(given, "[]json.RawMessage")
        return tuple(map(kind, given or ()))

    return convert


# ---------------------------------------------------------------------------------------------- layouts

EMPTY = Layout()
RANGE = Layout(
    key=_bytes,
    range_end=_bytes,
    limit=_integer,
    revision=_integer,
    sort_order=_enum("RangeRequest_SortOrder", "NONE", "ASCEND", "DESCEND"),
    sort_target=_enum("RangeRequest_SortTarget", "KEY", "VERSION", "CREATE", "MOD", "VALUE"),
    serializable=_flag,
    keys_only=_flag,
    count_only=_flag,
    min_mod_revision=_integer,
    max_mod_revision=_integer,
    min_create_revision=_integer,
    max_create_revision=_integer,
)
PUT = Layout(key=_bytes, value=_bytes, lease=_integer, prev_kv=_flag, ignore_value=_flag, ignore_lease=_flag)
DELETE_RANGE = Layout(key=_bytes, range_end=_bytes, prev_kv=_flag)
_COMPARE = Layout(
    key=_bytes,
    range_end=_bytes,
    result=_enum("Compare_CompareResult", "EQUAL", "GREATER", "LESS", "NOT_EQUAL"),
    target=_enum("Compare_CompareTarget", "VERSION", "CREATE", "MOD", "VALUE", "LEASE"),
    version=_integer,
    create_revision=_integer,
    mod_revision=_integer,
    value=_bytes,
    lease=_integer,
)
_OPERATION = Layout(request_range=RANGE.optional, request_put=PUT.optional, request_delete_range=DELETE_RANGE.optional)
TXN = Layout(compare=_list(_COMPARE), success=_list(_OPERATION), failure=_list(_OPERATION))
_OPERATION.add(request_txn=TXN.optional)

GRANT = Layout(ID=_integer, TTL=_integer)
LEASE = Layout(ID=_integer)
TIME_TO_LIVE = Layout(ID=_integer, keys=_flag)

_CREATE_WATCH = Layout(
    key=_bytes,
    range_end=_bytes,
    start_revision=_integer,
    progress_notify=_flag,
    filters=_list(_enum("WatchCreateRequest_FilterType", "NOPUT", "NODELETE")),
    prev_kv=_flag,
    watch_id=_integer,
    fragment=_flag,
)
WATCH = Layout(create_request=_CREATE_WATCH.optional)
