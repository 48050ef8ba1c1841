"""Is a call inside a namespace?  This is the whole decision about a limited client's calls to the store (A7).

A namespace is a prefix of names.  ``RULES`` says for each class of call which of its fields name something, and how.
A member tests those fields, and a client puts the prefix into the same ones (``_client/namespace.py``).

The decision needs no state, because each id shows whose it is.  The id of a lease has the prefix, like a name.  That of
a numbered lease begins with a hash of the namespace.  The id of a job cannot show it, so a call for one also carries
the prefix, and the machine treats a job outside as absent.

House rule: a class without a rule is refused, and so is a subclass of one that has a rule.
"""

import functools
import hashlib
from collections.abc import Callable, Collection, Iterable
from typing import Any

from trio_raft._settings.names import is_namespace
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.batches import commits_in
from trio_raft.store._format.operations import Compare, Erase, Read, Transaction, Write, operation_in
from trio_raft.store._format.own import OwnMachineCommand, OwnMachineQuery

RANDOM_BITS = 32
"""How many low bits of a numbered lease's id are random, in a namespace.  The rest is the namespace's hash."""

OUTSIDE = ""
"""The placeholder namespace of names that belong to no namespace."""


def permits(namespace: str, call: object) -> bool:
    """Whether a client limited to ``namespace`` may make this call.  Raises InvalidArgument for a malformed call.

    The namespace may follow a leading slash, with which programs for etcd often begin their keys.
    """
    return is_inside(f"{namespace}/", call) or is_inside(f"/{namespace}/", call)


def is_inside(prefix: str, call: object) -> bool:
    return are_inside(prefix, (call,))


def are_inside(prefix: str, calls: Iterable[object]) -> bool:
    for call in calls:
        if (rule := RULES.get(type(call))) is None:
            return False
        for field, test in rule.items():
            if not test(prefix, getattr(call, field)):
                return False
    return True


def namespace_of(name: str) -> str:
    """Return the namespace of a key, lease or schedule, or ``OUTSIDE``.  A schedule's key has that of its schedule."""
    first, slash, _ = name.removeprefix(v3.STARTED).removeprefix("/").partition("/")
    return first if slash and is_namespace(first) else OUTSIDE


def lease_id_in(prefix: str, random: int) -> int:
    """Make a numbered lease's id from 63 ``random`` bits.  With a ``prefix``, it begins with that namespace's hash."""
    return hash_of(prefix) << RANDOM_BITS | random % (1 << RANDOM_BITS) if prefix else random or 1


@functools.lru_cache(maxsize=1024)
def hash_of(prefix: str) -> int:
    """Return the hash of a namespace, given with or without its slashes, for the ids of numbered leases.  Never 0."""
    return int.from_bytes(hashlib.sha256(prefix.strip("/").encode()).digest()) % ((1 << 63 - RANDOM_BITS) - 1) + 1


# ---------------------------------------------------------------------------------------------- kinds of fields


def is_name(prefix: str, name: str) -> bool:
    return name.startswith(prefix)


def is_name_or_empty(prefix: str, name: str) -> bool:
    return not name or name.startswith(prefix)


def are_names(prefix: str, names: Collection[str]) -> bool:
    return not names or all(name.startswith(prefix) for name in names)


def is_prefix(prefix: str, name: str) -> bool:
    return name == prefix


def is_end(prefix: str, end: str | None) -> bool:
    """Whether a key range that starts under ``prefix`` also ends under it.  ``0`` is the character after ``/``."""
    return end is None or end <= prefix[:-1] + "0"


def is_queue(prefix: str, queue: str) -> bool:
    """Whether the queue is in the namespace with this prefix.

    ``shop/failed`` is not in ``shop/``: it has the failed jobs of the queue ``shop``, and returns them there.
    """
    return not prefix or (queue.startswith(prefix) and queue[len(prefix) - 1 :].replace(v1.FAILED, "") != "")


def is_worker(prefix: str, worker: str) -> bool:
    return v3.process_of(worker).startswith(prefix)


def is_numbered_lease(prefix: str, lease: int | None) -> bool:
    return not lease or lease >> RANDOM_BITS == hash_of(prefix)


def is_operation(prefix: str, packed: bytes) -> bool:
    return is_inside(prefix, operation_in(packed))


def are_operations(prefix: str, operations: list[bytes]) -> bool:
    v2.check_batch(len(operations))
    return all(is_operation(prefix, each) for each in operations)


def is_batch(prefix: str, commits: bytes) -> bool:
    (batch := v2.StoreBatchV2(commits)).validate()
    return are_inside(prefix, commits_in(batch))


# ---------------------------------------------------------------------------------------------- the rules

Test = Callable[[str, Any], bool]


def _rule(*kinds: type, **fields: Test) -> dict[type, dict[str, Test]]:
    return dict.fromkeys(kinds, fields)


_PAGES = v1.StoreListV1, v2.StoreQueuesV2, v2.StoreLocksV2, v3.StoreSchedulesV3, v3.StoreSizesV3, v3.StoreSharesV3

RULES = {
    # Keys
    **_rule(
        v1.StoreCommitV1,
        v2.StoreCommitV2,
        changes=are_inside,
        expect=are_names,
        holding=is_name_or_empty,
        finish=is_name_or_empty,
    ),
    **_rule(v2.StoreBatchV2, commits=is_batch),
    **_rule(v1.PutV1, key=is_name, lease=is_name_or_empty),
    **_rule(v1.DeleteV1, v1.AddV1, v2.AddV2, v1.StoreGetV1, v2.StoreGetV2, key=is_name),
    **_rule(v2.StoreGetsV2, keys=are_names),
    **_rule(v2.StoreDeletePrefixV2, prefix=is_name, start=is_name_or_empty, holding=is_name_or_empty),
    **_rule(v1.StoreWatchV1, prefix=is_name),
    **_rule(*_PAGES, prefix=is_name, start=is_name_or_empty),
    # Leases, locks and schedules
    **_rule(v1.StoreLeaseV1, v1.StoreRenewV1, v1.StoreReleaseV1, v2.StoreReleaseV2, lease=is_name),
    **_rule(v1.StoreGrantV1, v2.StoreEndV2, lease=is_name),
    **_rule(v1.StoreLockV1, v2.StoreLockV2, lease=is_name, name=is_name),
    **_rule(v1.StoreHoldersV1, v2.StoreEndLockV2, name=is_name),
    **_rule(v3.StoreClaimV3, name=is_name, lease=is_name_or_empty),
    **_rule(v3.StoreEndRunV3, v3.StoreRepairScheduleV3, v3.StoreDueV3, name=is_name),
    **_rule(v4.StoreLockGroupV4, lease=is_name, left=are_names, entered=are_names),
    **_rule(v4.StoreGroupNewsV4, lease=is_name),
    **_rule(v4.StoreLastRunsV4, runs=are_inside),
    **_rule(v4.LastRunsV4, name=is_name),
    # Queues
    **_rule(v1.PushV1, v2.PushV2, v1.StoreLengthV1, v2.StoreJobsV2, queue=is_queue),
    **_rule(v1.StoreTakeV1, v2.StoreTakeV2, lease=is_name, queue=is_queue),
    **_rule(v3.StoreWorkV3, worker=is_worker, queue=is_queue),
    **_rule(v3.StoreJobV3, v3.StoreRepairJobV3, prefix=is_prefix),
    # The upgrade to format 4 names nothing, and any worker or taker asks for it.
    **_rule(v4.StoreFormatV4),
    **_rule(v4.StoreUsageV4, v4.StoreNumberedLeasesV4, prefix=is_prefix),
    # ``raw``, and so the gateway
    **_rule(v2.StoreTransactV2, operation=is_operation),
    **_rule(v2.StoreReadV2, operations=are_operations),
    **_rule(Transaction, compare=are_inside, success=are_inside, failure=are_inside),
    **_rule(Read, Erase, Compare, key=is_name, end=is_end),
    **_rule(Write, key=is_name, lease=is_numbered_lease),
    **_rule(v2.StoreChangesV2, start=is_name, end=is_end),
    **_rule(v2.StoreNumberedLeaseV2, v2.StoreKeepAliveV2, v2.StoreRevokeV2, lease=is_numbered_lease),
    **_rule(v2.StoreTimeToLiveV2, lease=is_numbered_lease),
    **_rule(v2.StoreUrlsV2),
    # The program's own machine must agree, too.
    **_rule(OwnMachineCommand, holding=is_name_or_empty),
    **_rule(OwnMachineQuery),
}

OF_WHOLE_STORE = (
    v1.StoreQuotaV1,
    v2.StoreQuotaV2,
    v1.StoreUsageV1,
    v2.StoreAnnounceV2,
    v2.StoreRepairJobV2,
    v3.StoreRestoredV3,
    v4.StoreRestoredV4,
    v4.StoreCalendarV4,
    v4.StoreNamespacesV4,
    v4.StoreBlockV4,
    v4.StoreUnblockV4,
    v4.StoreBlocksV4,
)
"""The calls that concern the whole store.

They have no entry in ``RULES`` on purpose, so limited clients are refused.
"""
