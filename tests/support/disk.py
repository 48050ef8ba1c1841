"""Keeps tests from writing gigabytes of zeros: with the default limits, each new node fills three files of 16 MiB.

The process of the tests calls ``allocate_segments``, and so can a child program that belongs to the tests.  Any other
child that reads its settings from the environment, such as ``serve``, gets ``SMALL_LOG``.
"""

import os

import attrs

from tests.support.extent import SOAK
from trio_raft._storage import files as storage_files
from trio_raft._storage import log_segments
from trio_raft._storage.files import OsFiles
from trio_raft._storage.log_segments import _fill as real_fill

LARGE_SEGMENT_BYTES = 256 << 10

SMALL_LOG = {
    "TRIO_RAFT_LIMITS_MAX_COMMAND_BYTES": "128KiB",
    "TRIO_RAFT_LIMITS_MAX_BATCH_BYTES": "128KiB",
    "TRIO_RAFT_LIMITS_MAX_FRAME_BODY": "256KiB",
    "TRIO_RAFT_LIMITS_JOURNAL_BATCH_BYTES": "128KiB",
    "TRIO_RAFT_LIMITS_SEGMENT_BYTES": "512KiB",
}


def allocate_segments():
    """From now on, this process only allocates large segments, as a node does under heavy load.  No limit changes."""
    log_segments._fill = _allocating_fill


def skip_syncs(monkeypatch):
    """Real files of this process stay in the system's cache.  No test can tell, unless it cuts the power.

    On a busy disk a sync takes seconds, which deposes leaders and outlasts ``close_timeout``.  ``make soak`` syncs.
    """
    if not SOAK:
        for name in ("fsync", "fdatasync"):
            monkeypatch.setattr(os, name, os.fstat, raising=False)
        monkeypatch.setattr(storage_files, "CAN_WRITE_DURABLY", False)
        monkeypatch.setattr(storage_files, "CAN_START_WRITING", False)


def _allocating_fill(descriptor, upkeep, files):
    if not isinstance(files, OsFiles) or upkeep.length < LARGE_SEGMENT_BYTES:
        real_fill(descriptor, upkeep, files)
    elif upkeep.offset == 0:
        real_fill(descriptor, attrs.evolve(upkeep, size=upkeep.length, allocate=True), files)
