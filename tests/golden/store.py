"""Samples of the store's format 1.  Never make the stored ones again: users have data like them.

python -m tests.golden.store tests/golden/store_1
"""

import json
import sys
import tarfile
import tempfile
from pathlib import Path
from unittest import mock

import trio

from tests.golden.sample import SMALL_FILES, held_address, without_owner
from tests.store.driving import Driver, commit, put
from trio_raft import Config, Rejected
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft.store import HistoryGone, open_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._machine import apply as _machine

COMMANDS = [
    commit(put("a", b"\xa1x"), put("brief", ttl=0.5), put("long", ttl=500.0), v1.AddV1("n", 5), expect={"a": b""}),
    commit(put("gone"), v1.PushV1("q", b"\1"), v1.PushV1("q", b"\2"), v1.PushV1("q", b"\3"), v1.PushV1("q", b"\4")),
    commit(v1.DeleteV1("gone"), v1.DeleteV1("absent")),
    commit(expect={"a": b""}),
    commit(v1.AddV1("a", 1)),
    v1.StoreLeaseV1("plain", 60.0),
    v1.StoreLockV1("holder", 60.0, "lock", 1, b"\xa2me", wait=False),
    v1.StoreLockV1("next", 60.0, "lock", 1, b"\xc0", wait=True),
    v1.StoreLockV1("last", 60.0, "lock", 1, b"\xc0", wait=True),
    commit(put("é", lease="plain"), holding="holder"),
    v1.StoreRenewV1("holder"),
    v1.StoreReleaseV1("holder", 60.0, was_used=True),
    v1.StoreRenewV1("holder"),
    v1.StoreTakeV1("finisher", 60.0, "q"),
    commit(finish="finisher"),
    *(
        command
        for number in range(5)
        for command in (v1.StoreTakeV1(f"t{number}", 5.0, "q"), v1.StoreReleaseV1(f"t{number}", 5.0, was_used=True))
    ),
    v1.StoreTakeV1("worker", 60.0, "q"),
    v1.StoreTakeV1("idle", 60.0, "empty"),
    v1.StoreReleaseV1("overtaken", 60.0, was_used=False),
    v1.StoreLeaseV1("ended", 5.0),
    commit(put("hidden", lease="ended")),
    v1.StoreQuotaV1(100),
    commit(put("too much")),
    v1.StoreReleaseV1("ended", 5.0, was_used=True),
]
"""They use every feature, and leave a state with every section of a snapshot and every kind of lease."""

QUERIES = [
    v1.StoreGetV1("a"),
    v1.StoreListV1("", "b", 2),
    v1.StoreWatchV1("", bytes(16), wait=True),
    v1.StoreGrantV1("worker"),
    v1.StoreHoldersV1("lock"),
    v1.StoreLengthV1("q/failed"),
    v1.StoreUsageV1(),
]

COMMAND_CODEC, QUERY_CODEC = CommandCodec(v1.Command), CommandCodec(v1.Query)
RESULT_CODEC, ANSWER_CODEC = OutcomeCodec(v1.Result), OutcomeCodec(v1.Answer)


def answers(machine, queries=QUERIES, codec=QUERY_CODEC):
    return [[codec.encode(each).hex(), ANSWER_CODEC.encode(machine.query(each)).hex()] for each in queries]


def applied(commands, codec):
    """A driver after these commands, and the bytes of each with those of its outcome."""
    driver, stored = Driver(), []
    for command in commands:
        driver.advance(0.125)
        try:
            # The last command leaves its key hidden, as it would with very many keys.
            with mock.patch.object(_machine, "MAX_ITEMS", 0 if command is commands[-1] else _machine.MAX_ITEMS):
                outcome = RESULT_CODEC.encode(driver.apply(command))
        except Rejected as error:
            # Without the text, which may change.
            outcome = RESULT_CODEC.encode_rejection(type(error)("text"))
        stored.append([codec.encode(command).hex(), outcome.hex()])
    return driver, stored


def samples():
    driver, commands = applied(COMMANDS, COMMAND_CODEC)
    return {
        "commands": commands,
        "queries": answers(driver.machine),
        "history gone": ANSWER_CODEC.encode_rejection(HistoryGone("text")).hex(),
        "snapshot": driver.saved().hex(),
    }


def config_of(root):
    members = {"n1": held_address()}
    return Config(node_id="n1", cluster_id="store", members=members, data_directory=root / "n1", limits=SMALL_FILES)


async def fill(root):
    async with open_store(config_of(root)) as store:
        for part in ("snapshot", "log"):
            await store.put(part, {"list": [1, 2.5, None, True, b"\xff", "é"]}, ttl=1e9)
            await store.add("count")
            await store.push("q", part)
            async with store.lock("lock") as lock:
                await store.put("token", lock.token, holding=lock)
            if part == "snapshot":
                await store.node.snapshot()


if __name__ == "__main__":
    target = Path(sys.argv[1])
    target.mkdir()
    (target / "bytes.json").write_text(json.dumps(samples(), indent=1) + "\n")
    with tempfile.TemporaryDirectory() as directory, tarfile.open(target / "directory.tar.xz", "x:xz") as archive:
        trio.run(fill, Path(directory))
        archive.add(Path(directory, "n1"), "n1", filter=without_owner)
