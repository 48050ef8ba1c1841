"""Samples of the store's format 2.  Never make the stored ones again: users have data like them.

python -m tests.golden.store_v2 tests/golden/store_2
"""

import json
import sys
from pathlib import Path

from tests.golden import store
from tests.store.driving import commit, commit_v2, put, take_v2
from tests.support import outcomes
from trio_raft._calls.command_codec import CommandCodec
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.batches import batch_of, pack_commit
from trio_raft.store._format.operations import Compare, Erase, Read, Transaction, Write, pack_operation


def stamp(count):
    return v1.STAMP.pack(1, count)


COMMANDS = [
    commit(v1.PushV1("old", b"\1"), v1.PushV1("old", b"\2"), put("long", ttl=500.0)),
    v1.StoreTakeV1("old worker", 60.0, "old"),
    commit_v2(put("a"), put("p/1"), put("p/2"), v1.DeleteV1("absent"), v1.AddV1("m", 1), v2.AddV2("n", 5, 60.0)),
    commit_v2(*(v1.PushV1("q", bytes([number])) for number in range(5)), v2.PushV2("later", b"\1", 30.0)),
    v2.StoreDeletePrefixV2("p/", "", atomic=True, holding=""),
    v2.StoreLockV2("holder", 60.0, "lock", 1, b"\xa2me", wait=False),
    v2.StoreLockV2("asked", 60.0, "lock", 1, b"\xc0", wait=True),
    v2.StoreLockV2("last", 60.0, "lock", 1, b"\xc0", wait=True),
    take_v2("fails", attempts=1),
    v2.StoreReleaseV2("fails", 60.0, outcomes.FAILED, "KeyError: 'é'".encode()),
    take_v2("pauses", backoff=20.0),
    v2.StoreReleaseV2("pauses", 60.0, outcomes.FAILED, b"OSError"),
    take_v2("cancelled"),
    v2.StoreReleaseV2("cancelled", 60.0, outcomes.CANCELLED, b"cancelled"),
    take_v2("stopped"),
    v2.StoreReleaseV2("stopped", 60.0, outcomes.UNUSED, b""),
    v2.StoreRepairJobV2(stamp(6), delete=True),
    v2.StoreRepairJobV2(stamp(6), delete=True),
    v2.StoreRepairJobV2(stamp(7), delete=False),
    take_v2("worker", "q/failed"),
    take_v2("too early", "later", wait=False),
    take_v2("idle", "later"),
    commit_v2(put("é", lease="worker"), put("leased", lease="holder"), expect={"é": b""}, holding="holder"),
    v2.StoreEndLockV2("lock", stamp(9)),
    v2.StoreQuotaV2(1 << 20),
    batch_of(
        [
            pack_commit(commit_v2(put("b"), put("c", ttl=60.0), v1.DeleteV1("b"), v1.AddV1("m", 1))),
            pack_commit(commit_v2(put("c"), expect={"c": b""})),
            pack_commit(commit_v2(v2.AddV2("o", 2, 60.0), v1.PushV1("r", b"\1"), v2.PushV2("r", b"\2", 30.0))),
            pack_commit(commit_v2(put("d", lease="worker"), holding="worker")),
            pack_commit(commit_v2(put("e"), finish="idle")),
        ]
    ),
    *(v2.StoreNumberedLeaseV2(number, 30) for number in (7, -8)),
    v2.StoreKeepAliveV2(7),
    v2.StoreTransactV2(pack_operation(Write("r/gone", b"\xff", -8))),
    v2.StoreRevokeV2(-8),
    v2.StoreTransactV2(
        pack_operation(
            Transaction(
                [Compare("m", "value", "==", b"2"), Compare("a", "version", ">", 0, "d")],
                [Write("r/1", "é".encode(), 7), Write("long", None, None, previous=True), Erase("c", "d", True)],
                [Transaction([], [Read("a", "z", 1, values=False)])],
            )
        )
    ),
    v2.StoreAnnounceV2("n1", "https://a.example:2379"),
]
"""They change the format, use every new feature, and leave a state in which every new field is in use."""

QUERIES = [
    v2.StoreGetV2("a"),
    v2.StoreGetsV2(["c", "absent", "a"]),
    v2.StoreQueuesV2("", "", 3),
    v2.StoreLocksV2("", "", 3),
    v2.StoreJobsV2("q", "", 2),
    v2.StoreJobsV2("q/failed", "", 2),
    v1.StoreGrantV1("worker"),
    v1.StoreUsageV1(),
    v2.StoreReadV2([pack_operation(Read("a", "s", 6)), pack_operation(Read("long"))]),
    v2.StoreChangesV2("long", "s", 3, previous=True, wait=False),
    v2.StoreTimeToLiveV2(7, keys=True),
    v2.StoreUrlsV2(),
]

END = v2.StoreEndV2("holder")
"""This query has no answer."""

COMMAND_CODEC, QUERY_CODEC = CommandCodec(v2.Command), CommandCodec(v2.Query)


def answers(machine):
    return store.answers(machine, QUERIES, QUERY_CODEC)


def samples():
    driver, commands = store.applied(COMMANDS, COMMAND_CODEC)
    return {
        "commands": commands,
        "queries": answers(driver.machine),
        "end": QUERY_CODEC.encode(END).hex(),
        "snapshot": driver.saved().hex(),
    }


if __name__ == "__main__":
    target = Path(sys.argv[1])
    target.mkdir()
    (target / "bytes.json").write_text(json.dumps(samples(), indent=1) + "\n")
