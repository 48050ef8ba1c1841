"""Draws logs, whole and faulty, and describes what a start makes of each.

To compare two checkouts, run this file with each as ``PYTHONPATH``, and diff the outputs.  Its argument is the number
of logs.  It imports nothing from ``tests``, because that would be the other checkout's.
"""

import random
import struct
import sys
import zlib
from pathlib import Path

import attrs

from trio_raft import LogCorrupt
from trio_raft._storage import log_format
from trio_raft._storage.files import SECTOR_BYTES
from trio_raft._storage.log_recovery import recent_entries, scan
from trio_raft._storage.log_segments import segment_path
from trio_raft._types.entry import EntryKind, make_entry
from trio_raft.abc import LogPosition, SaveBootstrap, SaveSnapshot, SaveVote, StoreIdentity
from trio_raft.testing._world.disk import SimDisk

DIRECTORY = Path("/data")
OWNER = StoreIdentity("demo", "n1", "aa")
FAULTS = ("none", "torn", "damaged", "header", "record", "resealed record")
"""The last three leave the batch's checksums valid, and the last also the record's."""


class DrawnLog:
    """Up to three segments, in either format version, with at most one fault."""

    def __init__(self, seed: int) -> None:
        self.fault = FAULTS[seed % len(FAULTS)]
        self._random = random.Random(seed)
        self._vote = log_format.NO_VOTE
        self._bootstrap: SaveBootstrap | None = None
        self._index = 0
        self._last_term = 0
        self._base = 0
        self._batch_number = 0
        self._upgraded = self._random.random() < 0.5
        self.memory_bytes = self._random.choice([0, 0, 300, 1 << 20])
        counts = [self._random.randrange(12) for _ in range(self._random.randint(1, 3))]
        last = sum(counts) + len(counts)
        is_at_end = self.fault == "torn" or self._random.random() < 0.2
        self._faulty_batch = last if is_at_end else self._random.randint(1, last)
        self.segments = {number: self._segment(number, count) for number, count in enumerate(counts, start=1)}
        if len(counts) > 1 and self._random.random() < 0.3:
            del self.segments[1]

    def _segment(self, number: int, count: int) -> bytes:
        header = attrs.evolve(
            log_format.first_segment_header(OWNER, segment_bytes=1 << 16),
            segment_number=number,
            nonce=log_format.make_nonce("aa", segment_number=number),
            first_index=self._index + 1,
            vote=self._vote,
            bootstrap=self._bootstrap,
            version=2 if self._upgraded else 1,
        )
        self._batch_number += 1
        first = self._batch_number
        body = b"".join(self._batch(header.nonce) for _ in range(count))
        body += bytes(self._random.choice([0, 4 * SECTOR_BYTES]))
        header = attrs.evolve(header, segment_bytes=SECTOR_BYTES + len(body))
        start = log_format.encode_segment_header(header, number=first)
        if first == self._faulty_batch:
            self._spoil_batch(start, header.nonce)
        return bytes(start) + body

    def _batch(self, salt: bytes) -> bytearray:
        self._batch_number += 1
        is_faulty = self._batch_number == self._faulty_batch
        records = [record for _ in range(self._random.choice([1, 1, 2, 4])) for record in self._records()]
        if is_faulty and self.fault in {"record", "resealed record"}:
            place = self._random.randrange(len(records))
            record = bytearray(records[place])
            self._flip(record, within=40)
            if self.fault == "resealed record":
                struct.pack_into("<I", record, 0, zlib.crc32(record[4:]))
            records[place] = bytes(record)
        batch = log_format.encode_batch(records, number=self._batch_number, salt=salt)
        if is_faulty:
            self._spoil_batch(batch, salt)
        return batch

    def _records(self) -> list[bytes]:
        chance = self._random.random()
        if chance < 0.1 or not self._vote.term:
            self._vote = SaveVote(self._vote.term + self._random.randrange(2), self._random.choice([None, "n1", "n2"]))
            return [log_format.encode_item(self._vote)]
        if chance < 0.5:
            return [log_format.encode_item(attrs.evolve(self._vote, commit_index=self._index))]
        if chance < 0.53:
            self._bootstrap = SaveBootstrap({"n1": "aa"}, done=True)
            return [log_format.encode_item(self._bootstrap)]
        if chance < 0.57 and self._index:
            keep = self._random.random() < 0.5
            self._index += 0 if keep else 3
            self._base = self._index
            return [log_format.encode_item(SaveSnapshot(LogPosition(self._index, self._last_term), keep))]
        if chance < 0.65:
            self._index = self._random.randint(self._base, self._index)
        return self._entries(300 if chance > 0.995 else self._random.choice([1, 1, 3]))

    def _entries(self, count: int) -> list[bytes]:
        kind = self._random.choice([EntryKind.COMMAND, EntryKind.COMMAND, EntryKind.SESSION_COMMAND, EntryKind.NO_OP])
        data = self._random.choice([b"c" * 33, b"c" * 100, b"c" * 448, b"c" * 1100, bytes(1100)])
        indexes = range(self._index + 1, self._index + 1 + count)
        self._index += count
        self._last_term = self._vote.term
        return [make_entry(index=index, term=self._last_term, kind=kind, data=data).record for index in indexes]

    def _spoil_batch(self, batch: bytearray, salt: bytes) -> None:
        if self.fault == "torn" or (self.fault == "damaged" and self._random.random() < 0.2):
            at = self._random.randrange(0, len(batch), SECTOR_BYTES)
            batch[at : at + SECTOR_BYTES] = bytes(SECTOR_BYTES)
        elif self.fault == "damaged":
            self._flip(batch, within=self._random.choice([log_format.BATCH_HEADER_BYTES, 72, len(batch)]))
        elif self.fault == "header":
            checked = log_format.BATCH_HEADER_BYTES - 4
            self._flip(batch, within=checked)
            struct.pack_into("<I", batch, checked, zlib.crc32(salt + batch[:checked]))

    def _flip(self, data: bytearray, *, within: int) -> None:
        data[self._random.randrange(within)] ^= 1 << self._random.randrange(8)


def verdict(seed: int) -> str:
    """One line with the refusal of this seed's log, or with all that was recovered from it."""
    log = DrawnLog(seed)
    disk = SimDisk()
    disk.make_directory(DIRECTORY)
    for number, data in log.segments.items():
        disk.write(disk.create(segment_path(DIRECTORY, number)), data, offset=0)
    try:
        found = scan(disk, DIRECTORY, list(log.segments), OWNER, memory_bytes=log.memory_bytes)
        tail = recent_entries(found, memory_bytes=log.memory_bytes)
    except LogCorrupt as error:
        return f"{seed}, {log.fault}: refused {error.path.name} {error.offset} {error.index} {error.problem}"
    entries = found.state.entries
    facts = [
        found.torn and attrs.astuple(found.torn),
        attrs.astuple(found.state.vote),
        attrs.astuple(entries.base),
        [tuple(run) for run in entries.term_runs],
        entries.locations.between(0, len(entries.locations)) if entries.locations else None,
        [entries.entries_in(number) for number in log.segments],
        [(each.first_batch, each.last_batch, each.end) for each in found.segments],
        [(each.path.name, each.offset) for each in found.markers],
        (found.state.batch_number, found.end, found.unused, found.base_is_known),
        zlib.crc32(found.last_batch),
        zlib.crc32(b"".join(entry.record for entry in tail)),
    ]
    return f"{seed}, {log.fault}: {'cut' if found.torn else 'accepted'} {facts}"


if __name__ == "__main__":
    sys.stdout.writelines(f"{verdict(seed)}\n" for seed in range(int(sys.argv[1])))
