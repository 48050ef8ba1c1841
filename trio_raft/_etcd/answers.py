"""Writing the JSON of an answer as etcd does: integers as text, and no field that is zero, false or empty.

Every text in it is base64 or a number, so it needs no escaping.  A field is written with a comma before it.
"""

import hashlib
from binascii import b2a_base64
from collections.abc import Iterable, Sequence
from functools import cached_property, partial
from operator import attrgetter
from typing import Any

import trio

from trio_raft._etcd.operations import REVISION_FILTERS, is_in_key_order, kind_of
from trio_raft._etcd.replies import Code, Refusal, unsupported
from trio_raft._etcd.requests import Fields
from trio_raft.store.raw import Outcome, Record

_WORK_PER_TURN, _WORK_PER_RECORD = 1 << 18, 1 << 9
"""How many bytes of JSON are written before other tasks may run, and how many extra bytes each record counts as."""

_SORT_FIELDS = {"KEY": "key", "VERSION": "version", "CREATE": "created", "MOD": "modified", "VALUE": "value"}


def id_of(name: str) -> int:
    """Hash ``name`` to a 64-bit integer, which is the form of etcd's member and cluster ids."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8])


class Headers:
    """Makes the field ``header`` of a member's answers."""

    def __init__(self, node: Any) -> None:
        self._node = node

    def at(self, revision: int) -> str:
        return f'"header":{{{self._ids}{number("revision", revision)}{number("raft_term", self._node.term)}}}'

    @cached_property
    def _ids(self) -> str:
        """The header's JSON fields ``cluster_id`` and ``member_id``.

        A cluster that is created again gets another id, because Patroni refuses a lower term under the same id.
        """
        server = self._node._server  # noqa: SLF001  # It knows the origin before it can answer anything.
        cluster = id_of(server.config.cluster_id + server.standing.bootstrap.origin)
        return f'"cluster_id":"{cluster}","member_id":"{id_of(server.node_id)}"'


def number(name: str, value: int) -> str:
    return f',"{name}":"{value}"' if value else ""


def flag(name: str, value: bool) -> str:
    return f',"{name}":true' if value else ""


def array(name: str, items: Sequence[str]) -> str:
    return f',"{name}":[{",".join(items)}]' if items else ""


def base64(data: bytes) -> str:
    return f'"{b2a_base64(data, newline=False).decode()}"'


def key_value(record: Record, *, keys_only: bool = False) -> str:
    name, data, created, modified, version, lease = record
    key = b2a_base64(name.encode(), newline=False).decode()
    if not version:
        return f'{{"key":"{key}","mod_revision":"{modified}"}}'
    value = f',"value":"{b2a_base64(data, newline=False).decode()}"' if data and not keys_only else ""
    return (
        f'{{"key":"{key}","create_revision":"{created}","mod_revision":"{modified}",'
        f'"version":"{version}"{value}{number("lease", lease) if lease else ""}}}'
    )


class Writer:
    """Builds the JSON of one response.  A large one lets other tasks run in between, as it shares the node's loop."""

    def __init__(self) -> None:
        self._work = 0

    async def each(self, texts: Iterable[str]) -> list[str]:
        written: list[str] = []
        for text in texts:
            written.append(text)
            self._work += _WORK_PER_RECORD + len(text)
            if self._work > _WORK_PER_TURN:
                self._work = 0
                await trio.lowlevel.checkpoint()
        return written

    async def fields(self, kind: str, request: Fields, outcome: Outcome) -> str:
        """Return the JSON fields after a response's header.  Raises Refusal for a read at a past or future revision."""
        if kind == "put":
            return f',"prev_kv":{key_value(outcome.records[0])}' if outcome.records else ""
        if kind == "range":
            return await self._range(request, outcome)
        if kind == "delete_range":
            previous = await self.each(map(key_value, outcome.records))
            return number("deleted", outcome.count) + array("prev_kvs", previous)
        branch = zip(request["success" if outcome.succeeded else "failure"], outcome.outcomes, strict=True)
        responses = [await self._response(*kind_of(operation), result) for operation, result in branch]
        return flag("succeeded", outcome.succeeded) + array("responses", responses)

    async def _response(self, kind: str, request: Fields, outcome: Outcome) -> str:
        header = "" if kind == "txn" else f'"revision":"{outcome.revision}"'
        return f'{{"response_{kind}":{{"header":{{{header}}}{await self.fields(kind, request, outcome)}}}}}'

    async def _range(self, request: Fields, outcome: Outcome) -> str:
        if request["revision"] > outcome.revision:
            raise Refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
        if 0 < request["revision"] < outcome.revision:
            raise unsupported("reads of past revisions")
        records, limit, keys_only = _selected(request, outcome.records), request["limit"], request["keys_only"]
        has_more = 0 < limit < (outcome.count if records and is_in_key_order(request) else len(records))
        write = partial(key_value, keys_only=True) if keys_only else key_value
        written = await self.each(map(write, records[:limit] if has_more else records))
        return array("kvs", written) + flag("more", has_more) + number("count", outcome.count)


def _selected(request: Fields, records: Sequence[Record]) -> Sequence[Record]:
    if any(map(request.get, REVISION_FILTERS)):
        modified = range(request["min_mod_revision"], (request["max_mod_revision"] or 1 << 63) + 1)
        created = range(request["min_create_revision"], (request["max_create_revision"] or 1 << 63) + 1)
        records = [each for each in records if each.modified in modified and each.created in created]
    if len(records) < 2:
        return records
    field = attrgetter(_SORT_FIELDS[request["sort_target"]])
    return sorted(records, key=field, reverse=request["sort_order"] == "DESCEND")
