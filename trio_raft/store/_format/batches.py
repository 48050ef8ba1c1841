"""The layout of a batch of commits, and of their outcomes.

Both are flat msgpack, because the general codecs take longer for a small commit than the machine does.

* A commit is ``[changes, expect, holding, finish]``.  A change is its class's index in ``_CHANGES``, and then its
  fields.
* An outcome is the commit's result, or ``[name of the refusal, text]``.

House rule: once released, these layouts never change.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

import attrs
import msgpack

from trio_raft import Rejected
from trio_raft.store._errors import Conflict, InvalidArgument, LeaseLost, StoreFull
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2

_CHANGES: list[tuple[Any, list[tuple[type, ...]]]] = [
    (v1.PutV1, [(str, bytes, type(None), str), (str, bytes, float, str)]),
    (v1.DeleteV1, [(str,)]),
    (v1.AddV1, [(str, int)]),
    (v2.AddV2, [(str, int, float)]),
    (v1.PushV1, [(str, bytes)]),
    (v2.PushV2, [(str, bytes, float)]),
]
"""Each class of change that a batch can hold, with the combinations of types that its fields may have."""

_LAYOUTS = {kind: (place, attrgetter(*attrs.fields_dict(kind))) for place, (kind, _) in enumerate(_CHANGES)}
_CLASSES = {(place, *types): kind for place, (kind, choices) in enumerate(_CHANGES) for types in choices}

_REFUSALS = {kind.__name__: kind for kind in (Conflict, InvalidArgument, LeaseLost, StoreFull)}


def pack_commit(commit: v2.StoreCommitV2) -> bytes:
    """Validate a commit, and encode it as one item of a batch.  Raises InvalidArgument."""
    commit.validate()
    return msgpack.packb((list(map(_flat, commit.changes)), commit.expect, commit.holding, commit.finish))


def batch_of(commits: Sequence[bytes]) -> v2.StoreBatchV2:
    return v2.StoreBatchV2(msgpack.Packer().pack_array_header(len(commits)) + b"".join(commits))


def commits_in(batch: v2.StoreBatchV2) -> list[v2.StoreCommitV2]:
    """Decode the commits in a batch.  Raises InvalidArgument for any malformed bytes that a client may have sent."""
    try:
        flat: Any = msgpack.unpackb(batch.commits, use_list=False)
        commits = [_commit(*each) for each in flat]
    except (LookupError, TypeError, ValueError, msgpack.UnpackException):
        raise InvalidArgument("the batch of commits is malformed") from None
    v2.check_batch(len(commits))
    return commits


def refusal(error: Rejected) -> tuple[str, str]:
    """Encode the error that refused a commit as ``(class name, message)``, for the result of its batch."""
    return type(error).__name__, str(error)


def pack_outcomes(outcomes: Sequence[object]) -> v1.Result:
    return [msgpack.packb(outcomes)]


def outcomes_in(result: Sequence[bytes]) -> list[Any]:
    """Decode the result of a batch: for each commit, its result or the error to raise."""
    outcomes: Any = msgpack.unpackb(result[0])
    return [each if each[0].__class__ is bytes else _REFUSALS[each[0]](each[1]) for each in outcomes]


def _flat(change: v2.ChangeV2) -> tuple[object, ...]:
    place, fields_of = _LAYOUTS[change.__class__]
    return (place, change.key) if isinstance(change, v1.DeleteV1) else (place, *fields_of(change))


def _commit(changes: Any, expect: Any, holding: Any, finish: Any) -> v2.StoreCommitV2:
    if expect.__class__ is not dict or holding.__class__ is not str or finish.__class__ is not str:
        raise TypeError
    for key, revision in expect.items():
        if key.__class__ is not str or revision.__class__ is not bytes:
            raise TypeError
    made = [_CLASSES[(place, *map(type, fields))](*fields) for place, *fields in changes]
    return v2.StoreCommitV2(made, expect, holding, finish)
