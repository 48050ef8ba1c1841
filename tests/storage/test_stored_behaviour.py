"""The store applies each entry as the release that wrote it does.  Otherwise the members of a mixed cluster diverge.

If a test here fails, keep the recording and the numbers, and follow ``docs/contributing/stored-layouts.md``.
"""

import importlib
import json
import lzma
from pathlib import Path

import pytest

from tests.golden import store_runs_v3
from tests.golden.store_runs import RUNS, Player

RECORDING = Path(__file__).parents[1] / "golden" / "store_2" / "runs.json.xz"
RECORDING_3 = RECORDING.parents[1] / "store_3" / "runs.json.xz"

LIMITS = {
    "_format.commands_v1": {
        "KEY_BYTES": 1 << 10,
        "VALUE_BYTES": 1 << 20,
        "LOCK_VALUE_BYTES": 4 << 10,
        "COMMIT_BYTES": 3 << 20,
        "MAX_ITEMS": 1000,
        "MIN_LEASE_SECONDS": 5,
        "MAX_TTL_SECONDS": 1e9,
    },
    "_format.commands_v2": {
        "PACKED_VALUE_BYTES": (1 << 20) + 5,
        "ERROR_BYTES": 1000,
        "MAX_ATTEMPTS": 1_000_000,
        "MAX_BATCHED_CALLS": 128,
        "BATCH_BYTES": 12_000,
        "MIN_NUMBERED_LEASE_SECONDS": 2,
    },
    "_format.commands_v3": {"HOLDER_BYTES": 400, "CRON_BYTES": 400, "RUN_ERROR_BYTES": 300, "LATEST_TIME": 2e11},
    "_machine.history": {
        "CHANGE_BYTES": 1 << 10,
        "HISTORY_BYTES": 64 << 20,
        "BLOCK_BYTES": 512 << 10,
        "REVISION_BYTES": 5 << 20,
    },
    "_machine.leases": {"MAX_LEASES": 20_000, "ANSWER_SECONDS": 3, "ANSWERS_PER_SECOND": 2000},
    "_machine.attempts": {
        "FREE_CANCELS": 20,
        "MAX_BACKOFF_SECONDS": 3600,
        "SPARE_ATTEMPTS": 2,
        "MAX_EXPIRED_DELIVERIES": 4,
    },
    "_machine.numbered_leases": {"MAX_NUMBERED_LEASES": 20_000, "OUTAGE_SECONDS": 3, "GRACE_SECONDS": 60},
    "_format.operations": {"MAX_DEPTH": 32},
    "_format.records": {"NUMBERS_PER_TERM": 1_000_000, "EPOCH": 1_750_000_000, "NUMBERS_PER_SECOND": 100_000},
    "_machine.schedules": {"MAX_SCHEDULES": 20_000},
    "_machine.namespaces": {"MAX_KNOWN_NAMESPACES": 20_000, "MAX_BLOCKED_NAMESPACES": 10_000},
    "_machine.tally": {"RESERVE_PARTS": 32, "PARTS_FOR_PREFIX": 3, "PARTS_FOR_KNOWN": 4, "PARTS_FOR_OUTSIDE": 5},
    "_machine.state": {"DEFAULT_QUOTA": 512 << 20, "MAX_URLS": 256},
    "_machine.transactions": {"READ_BYTES": 4 << 20, "CONVERSION_FACTOR": 16},
    "_machine.workers": {"DELIVERED_BYTES": 48 << 10},
}


@pytest.mark.parametrize("run", RUNS)
def test_recorded_entries_give_the_same_outcomes_and_snapshots(run):
    player = Player(run)
    for number, (entry, expected) in enumerate(json.loads(lzma.decompress(RECORDING.read_bytes()))[run]):
        command = player.codec.decode(bytes.fromhex(entry[0]))
        assert player.codec.encode(command).hex() == entry[0], (number, command)
        assert player.play(*entry) == expected, (number, command)
    assert player.machine.state_version == 2


@pytest.mark.slow
@pytest.mark.parametrize("run", store_runs_v3.RUNS)
def test_recorded_steps_of_format_3_give_the_same_outcomes_answers_and_digests(run):
    player = store_runs_v3.Player()
    codecs = {"command": store_runs_v3.COMMANDS, "query": store_runs_v3.QUERIES}
    steps = json.loads(lzma.decompress(RECORDING_3.read_bytes()))[run]
    with store_runs_v3.limits_of(run):
        for number, ((kind, argument), expected) in enumerate(steps):
            shown = argument
            if kind in codecs:
                shown = codecs[kind].decode(bytes.fromhex(argument))
                assert codecs[kind].encode(shown).hex() == argument, (number, shown)
            assert player.play(kind, argument) == expected, (number, kind, shown)
    assert player.machine.state_version == 3


@pytest.mark.parametrize("module", LIMITS)
def test_limits_stay(module):
    """They decide what an entry does, and the recording is too small to reach them."""
    found = vars(importlib.import_module(f"trio_raft.store.{module}"))
    assert {name: found[name] for name in LIMITS[module]} == LIMITS[module]
