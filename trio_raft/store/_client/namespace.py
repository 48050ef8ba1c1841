"""Putting the prefix of a namespace into calls, and taking it out of answers.

House rule: everything above ``Calls`` sees names and ids without the prefix.
"""

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import attrs

from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import namespaces as rules
from trio_raft.store._format.operations import operation_in, pack_operation

T = TypeVar("T")


def with_prefix(prefix: str, call: T) -> T:
    """Return the command or query with the namespace's prefix added to its names.  Raises InvalidArgument."""
    prefixer: Callable[[str, T], T] = _BY_CLASS.get(call.__class__) or _by_rule
    return prefixer(prefix, call)


def without_prefix(prefix: str, answer: Sequence[Any]) -> list[Any]:
    """Strip the namespace's prefix from each string in an answer.  Only names can have it, since values are bytes."""
    return [part.removeprefix(prefix) if part.__class__ is str else part for part in answer]


def _by_rule(prefix: str, call: Any) -> Any:
    """Prefix each field that the cluster checks for a namespace."""
    fields: dict[str, object] = {}
    for name, test in rules.RULES[type(call)].items():
        prefixer = _PREFIXERS[test]
        fields[name] = prefixer(prefix, getattr(call, name))
    return attrs.evolve(call, **fields)


def _commit(prefix: str, commit: v2.StoreCommitV2) -> v2.StoreCommitV2:
    changes = [with_prefix(prefix, change) for change in commit.changes]
    expect = {prefix + key: revision for key, revision in commit.expect.items()} if commit.expect else {}
    holding = prefix + commit.holding if commit.holding else ""
    finish = prefix + commit.finish if commit.finish else ""
    return v2.StoreCommitV2(changes, expect, holding, finish)


def _put(prefix: str, put: v1.PutV1) -> v1.PutV1:
    lease = prefix + put.lease if put.lease else ""
    return v1.PutV1(prefix + put.key, put.value, put.ttl, lease)


def _name_or_empty(prefix: str, name: str) -> str:
    """Return ``prefix + name``, except that an empty name, which stands for none, stays empty."""
    return prefix + name if name else ""


def _names(prefix: str, names: list[str] | dict[str, bytes]) -> object:
    if isinstance(names, dict):
        return {prefix + name: value for name, value in names.items()}
    return [prefix + name for name in names]


def _queue(prefix: str, queue: str) -> str:
    if not rules.is_queue(prefix, prefix + queue):
        raise InvalidArgument(f"in a namespace, no queue may be named {queue!r}. Choose another name")
    return prefix + queue


def _operation(prefix: str, packed: bytes) -> bytes:
    return pack_operation(with_prefix(prefix, operation_in(packed)))


_PREFIXERS: dict[rules.Test, Callable[[str, Any], object]] = {
    rules.is_name: str.__add__,
    rules.is_worker: str.__add__,
    rules.is_prefix: str.__add__,
    rules.is_name_or_empty: _name_or_empty,
    rules.is_end: lambda prefix, end: None if end is None else prefix + end,
    rules.is_numbered_lease: lambda _, lease: lease,
    rules.is_queue: _queue,
    rules.is_operation: _operation,
    rules.are_names: _names,
    rules.are_operations: lambda prefix, operations: [_operation(prefix, each) for each in operations],
    rules.are_inside: lambda prefix, parts: [with_prefix(prefix, part) for part in parts],
}
"""Maps each field test in ``RULES`` to the function that prefixes such a field.  Batches arrive already prefixed."""

_BY_CLASS: dict[type, Callable[[str, Any], Any]] = {
    **dict.fromkeys(rules.OF_WHOLE_STORE, lambda _, call: call),
    v2.StoreRepairJobV2: lambda prefix, call: v3.StoreRepairJobV3(call.job, call.delete, prefix),
    # The frequent calls.  ``_by_rule`` gives the same, but takes five times as long.
    v2.StoreGetV2: lambda prefix, get: v2.StoreGetV2(prefix + get.key),
    v1.PutV1: _put,
    v2.StoreCommitV2: _commit,
}
"""The function that adds the namespace's prefix, for each class of call that bypasses the generic ``_by_rule``."""
