"""Translates etcd's ranges, puts, deletes and transactions to store operations, with etcd's checks in etcd's order.

Unlike in etcd, ties in a sorted range are in key order, as are a lease's keys.  Leases are listed by id.
"""

from collections.abc import Iterator, Sequence
from typing import Literal, TypeAlias

from trio_raft._etcd.keys import key_to_write, range_of
from trio_raft._etcd.replies import Code, Refusal, unsupported
from trio_raft._etcd.requests import Fields
from trio_raft.store.raw import Compare, Erase, Read, Transaction, Write

MAX_OPERATIONS = 128
"""The most comparisons in a transaction, and the most operations in each branch; etcd's default.

A nested transaction may have only what the enclosing ones leave of this limit.
"""
MAX_PARTS, MAX_DEPTH = 1000, 32
"""The store's limits on a transaction: its total of comparisons and operations, and its nesting depth."""

Operation: TypeAlias = Read | Write | Erase | Transaction

REVISION_FILTERS = "min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"
_OPERATORS: dict[str, Literal["==", "!=", "<", ">"]] = {"EQUAL": "==", "NOT_EQUAL": "!=", "LESS": "<", "GREATER": ">"}
_TARGETS: dict[str, tuple[Literal["value", "created", "modified", "version", "lease"], str]] = {
    "VERSION": ("version", "version"),
    "CREATE": ("created", "create_revision"),
    "MOD": ("modified", "mod_revision"),
    "VALUE": ("value", "value"),
    "LEASE": ("lease", "lease"),
}
"""For each etcd comparison target: the record's field to compare, and the request's field that has the operand."""


def kind_of(operation: Fields) -> tuple[str, Fields]:
    """Return the kind, such as "put", and the request of one operation in a transaction's branch."""
    for kind in ("range", "put", "delete_range", "txn"):
        if request := operation["request_" + kind]:
            return kind, request
    raise _invalid("key not found")


def is_in_key_order(request: Fields) -> bool:
    """Does a range request ask for ascending key order, as the store has it, and use no revision filter?"""
    is_sorted = request["sort_order"] == "DESCEND" or request["sort_target"] != "KEY"
    return not is_sorted and not any(map(request.get, REVISION_FILTERS))


class Translation:
    """Translates one etcd request into a store operation, and notes its size and whether it writes.  Raises Refusal."""

    def __init__(self, kind: str, request: Fields) -> None:
        self._parts = self._values = 0
        self._ranges: list[Fields] = []
        self.writes = self._has_end = False
        self.operation = self._operation(kind, request, MAX_OPERATIONS, MAX_DEPTH)
        if isinstance(self.operation, Transaction):
            _check_overlaps(self.operation)
            # It would be known only after the write whether that revision is the present one.
            if self.writes and any(each["revision"] > 0 for each in self._ranges):
                raise unsupported("reads at a revision in a transaction that writes")

    @property
    def is_stale(self) -> bool:
        return not self.writes and bool(self._ranges) and all(each["serializable"] for each in self._ranges)

    @property
    def size(self) -> Literal["small", "one value", "large"]:
        """How much work the operation and its answer can be."""
        if self._has_end or self._values > 1 or self._parts > 16:
            return "large"
        return "one value" if self._values else "small"

    def _operation(self, kind: str, request: Fields, most: int, depth: int) -> Operation:
        self._count_part()
        if kind == "txn":
            return self._transaction(request, most, depth)
        if kind == "range":
            return self._read(request)
        self.writes = True
        self._values += request["prev_kv"]
        return _write(request) if kind == "put" else Erase(*self._range(request), previous=request["prev_kv"])

    def _transaction(self, request: Fields, most: int, depth: int) -> Transaction:
        most -= max(len(request["compare"]), len(request["success"]), len(request["failure"]))
        if most < 0:
            raise _invalid("too many operations in txn request")
        if not depth:
            raise Refusal(
                Code.INVALID_ARGUMENT, f"trio-raft: transactions are nested more than {MAX_DEPTH} levels deep"
            )
        comparisons = [self._comparison(each) for each in request["compare"]]
        success, failure = (
            [self._operation(*kind_of(each), most, depth - 1) for each in request[branch]]
            for branch in ("success", "failure")
        )
        return Transaction(comparisons, success, failure)

    def _comparison(self, request: Fields) -> Compare:
        self._count_part()
        (key, end), (field, operand) = self._range(request), _TARGETS[request["target"]]
        return Compare(key, field, _OPERATORS[request["result"]], request[operand], end)

    def _read(self, request: Fields) -> Read:
        self._ranges.append(request)
        self._values += 1
        order, target = request["sort_order"], request["sort_target"]
        limit = None
        if request["count_only"]:
            limit = 0
        elif request["limit"] > 0 and is_in_key_order(request):
            limit = request["limit"]
        elif request["limit"] > 0 and order == "NONE" and not any(map(request.get, REVISION_FILTERS)):
            limit = request["limit"] + 1  # etcd sorts only the first limit + 1 keys.
        return Read(*self._range(request), limit, values=not request["keys_only"] or target == "VALUE")

    def _range(self, request: Fields) -> tuple[str, str | None]:
        self._has_end |= bool(request["range_end"])
        return range_of(_key(request), request["range_end"])

    def _count_part(self) -> None:
        self._parts += 1
        if self._parts > MAX_PARTS:
            problem = f"a transaction has at most {MAX_PARTS} comparisons and operations in all: split it"
            raise Refusal(Code.INVALID_ARGUMENT, f"trio-raft: {problem}")


def _write(request: Fields) -> Write:
    key = _key(request)
    if request["ignore_value"] and request["value"]:
        raise _invalid("value is provided")
    if request["ignore_lease"] and request["lease"]:
        raise _invalid("lease is provided")
    value = None if request["ignore_value"] else request["value"]
    return Write(key_to_write(key), value, None if request["ignore_lease"] else request["lease"], request["prev_kv"])


def _key(request: Fields) -> bytes:
    key: bytes = request["key"]
    if not key:
        raise _invalid("key is not provided")
    return key


def _check_overlaps(transaction: Transaction) -> None:
    """Refuse a put of a key that another operation may put or delete, whichever branches run."""
    for branch in transaction.success, transaction.failure:
        earlier: list[Write | Erase] = []
        for operation in branch:
            if isinstance(operation, Transaction):
                _check_overlaps(operation)
            changes = [*_changes([operation])]
            if earlier and (_has_overlap(changes, earlier) or _has_overlap(earlier, changes)):
                raise _invalid("duplicate key given in txn request")
            earlier += changes


def _changes(operations: Sequence[Operation]) -> Iterator[Write | Erase]:
    for operation in operations:
        if isinstance(operation, Transaction):
            yield from _changes([*operation.success, *operation.failure])
        elif not isinstance(operation, Read):
            yield operation


def _has_overlap(writers: list[Write | Erase], others: list[Write | Erase]) -> bool:
    keys = {each.key for each in writers if isinstance(each, Write)}
    for other in others if keys else ():
        if isinstance(other, Write) or other.end is None:
            if other.key in keys:
                return True
        elif any(other.key <= key < other.end for key in keys):
            return True
    return False


def _invalid(text: str) -> Refusal:
    return Refusal(Code.INVALID_ARGUMENT, f"etcdserver: {text}")
