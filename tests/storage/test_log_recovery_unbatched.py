"""The start of a log with many small batches: its verdicts, its work and its memory."""

import gc
import hashlib
import struct
import sys
import tracemalloc
import zlib

import pytest

from tests.storage.drawn_logs import verdict
from tests.storage.support import DIRECTORY, N1, N2, commands, identity, make_store, open_store, save
from trio_raft import LogCorrupt
from trio_raft._storage.files import SECTOR_BYTES, OsFiles
from trio_raft._storage.log_format import BATCH_HEADER_BYTES, encode_batch, encode_item, make_nonce
from trio_raft._storage.log_recovery import scan
from trio_raft._storage.log_segments import segment_numbers, segment_path
from trio_raft.abc import SaveVote
from trio_raft.testing._world.disk import SimDisk

SEGMENT_BYTES = 256 << 10
FIRST = segment_path(DIRECTORY, 1)

RELEASED_VERDICTS = "bcc83598bb0e0ade0cb3e2de8e02472eba5005bb5f808dda7eb400d738333282"
"""The SHA-256 of what ``drawn_logs.py 300`` prints with release 0.11.0."""


def log_of(*items):
    """A disk whose log has one batch for each item."""
    disk = SimDisk()
    store = open_store(disk, segment_bytes=SEGMENT_BYTES)
    for item in items:
        save(store, item)
    store.close()
    return disk


def sparse_log(writes):
    """A disk whose log repeats the vote after each write, to save the commit index."""
    items = []
    for index in range(1, writes + 1):
        items += [commands(index, index, term=1, data=b"c" * 400), SaveVote(1, N1, index)]
    return log_of(*items)


def start(disk):
    """Open the log without loading a tail, which would check the last records once more."""
    store = make_store(disk, segment_bytes=SEGMENT_BYTES)
    found = store.open(identity(), memory_bytes=0)
    store.close()
    return found


def refusal_of_second_vote(record):
    """The problem of a log whose first vote is followed by a valid batch with this record."""
    disk = log_of(SaveVote(1, N1))
    offset = 2 * SECTOR_BYTES
    content = bytearray(disk.contents(FIRST))
    content[offset : offset + SECTOR_BYTES] = encode_batch([record], number=3, salt=make_nonce("aa", segment_number=1))
    disk.overwrite(FIRST, bytes(content))
    with pytest.raises(LogCorrupt) as caught:
        start(disk)
    assert (caught.value.path, caught.value.offset) == (FIRST, offset + BATCH_HEADER_BYTES)
    return caught.value.problem


def test_drawn_logs_get_the_verdicts_of_the_release():
    """Whole, torn and damaged logs give the same contents, problems and offsets as in 0.11.0 (S3)."""
    lines = "".join(f"{verdict(seed)}\n" for seed in range(300))
    assert hashlib.sha256(lines.encode()).hexdigest() == RELEASED_VERDICTS, "drawn_logs.py says how to find the log"


def test_damaged_repeated_vote_in_a_valid_batch_is_refused():
    """Every byte counts, also those of the commit index and the checksum (S3)."""
    whole = encode_item(SaveVote(1, N1, 7))
    for at in range(len(whole)):
        record = bytearray(whole)
        record[at] ^= 1
        assert refusal_of_second_vote(record).startswith(("the record's checksum is wrong", "the record is cut short"))


def test_repeated_vote_with_another_length_is_refused():
    """A valid checksum does not excuse a length that takes padding for data."""
    record = bytearray(encode_item(SaveVote(1, N1, 7)))
    record[4] += 1
    struct.pack_into("<I", record, 0, zlib.crc32(record[4:]))
    assert refusal_of_second_vote(record).startswith("the data is not msgpack")


def test_repeated_vote_of_an_earlier_term_is_refused():
    """Only the last vote may be repeated."""
    with pytest.raises(LogCorrupt, match="the term falls from 2 to 1"):
        start(log_of(SaveVote(1, N1), SaveVote(2, N1), SaveVote(1, N1)))


@pytest.mark.parametrize("last", [(1, N1, 9), (1, N1, 0), (2, N1, 9), (2, N2, 9), (2, None, 9)])
def test_last_vote_counts(last):
    """A start finds its term, candidate and commit index, whether it repeats the vote before it or not."""
    found = start(log_of(SaveVote(1, N1, 3), SaveVote(1, N1, 5), SaveVote(*last)))
    assert (found.term, found.voted_for, found.commit_index) == last


def test_start_makes_few_calls_for_each_write():
    """Calls of Python functions stand for CPU time here, because they do not depend on the machine."""

    def calls_after(writes):
        disk = sparse_log(writes)
        events = []
        earlier = sys.getprofile()
        gc.disable()  # A collection would add the finalizers of other tests' objects.
        sys.setprofile(lambda _frame, event, _: events.append(event))  # From 3.12, cProfile sees other threads too.
        try:
            start(disk)
        finally:
            sys.setprofile(earlier)
            gc.enable()
        return events.count("call")

    assert 0 < calls_after(60) - calls_after(10) <= 50 * 12


def test_scan_holds_one_segment_and_the_tail(tmp_path):
    """A log of four segments needs less memory than two of them."""
    disk = sparse_log(1000)
    numbers = segment_numbers(disk, DIRECTORY)
    assert len(numbers) >= 4
    for path in disk.paths():  # A read from the simulated disk makes a second copy.
        (tmp_path / path.name).write_bytes(disk.contents(path))
    tracemalloc.start()
    try:
        scan(OsFiles(), tmp_path, numbers, identity(), memory_bytes=4096)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 * SEGMENT_BYTES
