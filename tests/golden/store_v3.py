"""Samples of the store's format 3.  Never make the stored ones again: users have data like them.

python -m tests.golden.store_v3 tests/golden/store_3
"""

import json
import sys
from pathlib import Path

from tests.golden import store
from tests.golden.store_v2 import stamp
from tests.store.driving import commit_v2, put, take_v2
from tests.support import outcomes
from trio_raft._calls.command_codec import CommandCodec
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3

HOLDER = b"\xa4host"


def work(worker, *, seen=0, room=0, renewed=(), done=(), returned=()):
    return v3.StoreWorkV3(worker, "shop/q", 60.0, 3, 20.0, HOLDER, seen, room, True, [*renewed], [*done], [*returned])


def claim_by_cron(run, instant, following):
    return v3.StoreClaimV3("nightly", "", run, HOLDER, cron="* * * * * UTC", instant=instant, following=following)


COMMANDS = [
    commit_v2(put("shop/a"), put("shop/p:1"), put("b"), *(v1.PushV1("shop/q", bytes([each])) for each in range(9))),
    take_v2("old worker", "shop/q"),
    v3.StoreRestoredV3(),
    work("shop/p-1", room=6),
    work(
        "shop/p-1",
        seen=8,
        renewed=[7, 8],
        done=[6],
        returned=[
            (3, outcomes.FAILED, "KeyError: 'é'".encode()),
            (4, outcomes.LOST, b""),
            (5, outcomes.CANCELLED, b"cancelled"),
        ],
    ),
    v3.StoreRepairJobV3(stamp(9), delete=True, prefix="blog/"),
    v3.StoreRepairJobV3(stamp(9), delete=True, prefix="shop/"),
    v3.StoreWorkV3("idle-1", "empty", 60.0, 1, 0.0, HOLDER, 0, 2, False, [], [], []),
    v2.StoreLockV2("holder", 60.0, "report", 1, HOLDER, wait=False),
    v3.StoreClaimV3("report", "other", "refused", HOLDER, period=3600.0),
    v3.StoreClaimV3("report", "holder", "first", HOLDER, period=3600.0, lead=0.5),
    v3.StoreEndRunV3("report", "first", outcomes.FAILED, b"OSError", 0.0625, 0.0625),
    v3.StoreRepairScheduleV3("report", remove=False),
    v3.StoreClaimV3("report", "holder", "second", HOLDER, period=3600.0, lead=0.5),
    v3.StoreRepairScheduleV3("report", remove=True),
    claim_by_cron("too early", 942.0625, 1002.0625),
    claim_by_cron("on time", 1002.0625, 1062.0625),
    v3.StoreEndRunV3("nightly", "on time", outcomes.DONE, b"", 0.0, 0.125),
    v3.StoreRepairScheduleV3("nightly", remove=False),
    v3.StoreClaimV3("gone", "", "only", HOLDER, period=60.0),
    v3.StoreRepairScheduleV3("gone", remove=True),
]
"""They change the format, use every new command, and leave running, delayed and isolated jobs, and two schedules."""

QUERIES = [
    *(v3.StoreJobV3(stamp(count)) for count in range(1, 10)),
    v3.StoreJobV3(stamp(2), "blog/"),
    v3.StoreDueV3("nightly"),
    v3.StoreSchedulesV3("", "", 3),
    v3.StoreSizesV3("shop/", "", 3),
    v3.StoreSharesV3(of_jobs=False, prefix="shop/", start="", job=""),
    v3.StoreSharesV3(of_jobs=True, prefix="", start="", job=""),
]

COMMAND_CODEC, QUERY_CODEC = CommandCodec(v3.Command), CommandCodec(v3.Query)


def answers(machine):
    return store.answers(machine, QUERIES, QUERY_CODEC)


def samples():
    driver, commands = store.applied(COMMANDS, COMMAND_CODEC)
    return {"commands": commands, "queries": answers(driver.machine), "snapshot": driver.saved().hex()}


if __name__ == "__main__":
    target = Path(sys.argv[1])
    target.mkdir()
    (target / "bytes.json").write_text(json.dumps(samples(), indent=1) + "\n")
