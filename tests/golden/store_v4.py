"""Samples of the store's format 4.  Never make the stored ones again: users have data like them.

python -m tests.golden.store_v4 tests/golden/store_4
"""

import json
import sys
from pathlib import Path

from tests.golden import store
from tests.golden.store_v2 import stamp
from tests.golden.store_v3 import HOLDER
from tests.store.driving import commit_v2, put, take_v2
from tests.support import outcomes
from trio_raft._calls.command_codec import CommandCodec
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.namespaces import lease_id_in

LONG_ERROR = ("KeyError: '" + "é" * 50).encode()


def work(*, seen=0, room=0, returned=()):
    return v3.StoreWorkV3("p-1", "q", 60.0, 1, 20.0, HOLDER, seen, room, True, [], [], [*returned])


def group(lease, sequence, *, seen=0, left=(), entered=()):
    return v4.StoreLockGroupV4(lease, 60.0, HOLDER, 0, sequence, seen, [*left], [*entered])


COMMANDS = [
    commit_v2(*(v1.PushV1("q", bytes([each])) for each in range(5))),
    v4.StoreFormatV4(),
    v4.StoreFormatV4(),
    v3.StoreRestoredV3(),
    work(room=4),
    work(seen=5, returned=[(2, outcomes.FAILED, LONG_ERROR), (3, outcomes.LOST, b"paused")]),
    v2.StoreQuotaV2(0),
    work(seen=5, returned=[(4, outcomes.FAILED, LONG_ERROR)]),
    take_v2("taker"),
    v2.StoreReleaseV2("taker", 60.0, outcomes.FAILED, LONG_ERROR),
    v2.StoreQuotaV2(3300),
    v4.StoreNamespacesV4(["shop", "web"]),
    v2.StoreNumberedLeaseV2(lease_id_in("shop/", 7), 60),
    v2.StoreNumberedLeaseV2(lease_id_in("web/", 7), 60),
    v1.StoreLeaseV1("web/lease", 60.0),
    commit_v2(put("web/large", bytes(1400))),
    commit_v2(put("/shop/small")),
    v4.StoreBlockV4("shop", end_leases=False),
    v4.StoreBlockV4("web", end_leases=True),
    v4.StoreUnblockV4("shop"),
    group("first", 1, entered=["cron", "every", "ended"]),
    v2.StoreLockV2("own", 60.0, "cron", 1, HOLDER, True),
    group("second", 1, entered=["cron", "ended"]),
    v3.StoreClaimV3("cron", "", "1", HOLDER, cron="* * * * * UTC", instant=960.0, following=1020.0),
    v4.StoreCalendarV4(1, 30.0, 1 / 1.05),
    v3.StoreClaimV3("cron", "", "2", HOLDER, cron="* * * * * UTC", instant=1020.0, following=1080.0),
    v2.StoreEndLockV2("ended", stamp(8)),
    group("first", 2, seen=1, left=["every"]),
    v4.StoreRestoredV4(),
    v4.StoreLastRunsV4([v4.LastRunsV4("cron", 0.0, [(600.0, 660.0, 720.0)]), v4.LastRunsV4("every", 990.0, [])]),
]
"""They change the format, and leave spent jobs, a pause without a spare attempt, errors that the quota has cut, a key
in the reserve, a block, lock groups with a place in each state, a corrected calendar, and a hold after a restore."""

QUERIES = [
    *(v3.StoreJobV3(stamp(count)) for count in range(1, 6)),
    v1.StoreUsageV1(),
    v4.StoreUsageV4("", 10),
    v4.StoreBlocksV4(),
    v4.StoreNumberedLeasesV4("shop/"),
    v4.StoreGroupNewsV4("second", 0),
    v2.StoreLocksV2("", "", 10),
    v3.StoreSchedulesV3("", "", 10),
]

COMMAND_CODEC, QUERY_CODEC = CommandCodec(v4.Command), CommandCodec(v4.Query)


def answers(machine):
    return store.answers(machine, QUERIES, QUERY_CODEC)


def samples():
    driver, commands = store.applied(COMMANDS, COMMAND_CODEC)
    return {"commands": commands, "queries": answers(driver.machine), "snapshot": driver.saved().hex()}


if __name__ == "__main__":
    target = Path(sys.argv[1])
    target.mkdir()
    (target / "bytes.json").write_text(json.dumps(samples(), indent=1) + "\n")
