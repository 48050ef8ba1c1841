"""Torn writes and damage: a start removes what a power cut can explain, and refuses everything else without changing
it.  Each case changes the bytes of a log on a simulated disk.
"""

from collections.abc import Callable
from pathlib import Path

import attrs
import msgpack
import pytest

from tests.storage.support import (
    DIRECTORY,
    ENOUGH_MEMORY,
    N1,
    Image,
    append,
    bootstrap,
    commands,
    entry,
    identity,
    keep_up,
    make_store,
    open_store,
    recover,
    save,
    vote,
)
from trio_raft._errors import DirectoryMismatch, IncompatibleVersion, LogCorrupt
from trio_raft._storage import log_format
from trio_raft._storage.files import SECTOR_BYTES
from trio_raft._storage.log_segments import segment_path
from trio_raft._storage.log_store import MARGIN_BYTES
from trio_raft._types.entry import EntryKind, LogIndex, Term, make_entry
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.abc import Append, JournalItem, SaveBootstrap, StoreIdentity
from trio_raft.testing._world.disk import SimDisk

FIRST = segment_path(DIRECTORY, 1)
SECOND = segment_path(DIRECTORY, 2)
THIRD = segment_path(DIRECTORY, 3)


@attrs.frozen
class Log:
    """A log and its expected contents."""

    disk: SimDisk
    image: Image
    ends: tuple[int, ...]
    """Where the first batch of the last segment begins, and where each of its batches ends."""


def write_log(*batches: list[JournalItem], segment_bytes: int = 4096, longest_batch: int | None = None) -> Log:
    disk = SimDisk()
    store = open_store(disk, segment_bytes=segment_bytes, longest_batch=longest_batch)
    image = Image()
    ends = [SECTOR_BYTES]
    for batch in batches:
        save(store, *batch)
        image = image.after(batch)
        active = store._active
        if active.segment.number > len(disk.paths()):
            ends.clear()
        ends.append(active.end)
    store.close()
    return Log(disk, image, tuple(ends))


def small_log() -> Log:
    """One segment: header, vote, three small batches."""
    return write_log([vote(1, N1)], [commands(1, 2, term=1)], [commands(3, 4, term=1)], [commands(5, 6, term=1)])


def damage(disk: SimDisk, path: Path, change: Callable[[bytearray], None]) -> None:
    content = bytearray(disk.contents(path))
    change(content)
    disk.overwrite(path, bytes(content))


def zero(content: bytearray, start: int, size: int = SECTOR_BYTES) -> None:
    content[start : start + size] = bytes(len(content[start : start + size]))


def check_refused(disk: SimDisk, *, path: Path, offset: int, index: int, match: str) -> None:
    """The log is refused twice with this location, and nothing on the disk is changed."""
    before = {each: disk.contents(each) for each in disk.paths()}
    for _ in range(2):
        with pytest.raises(LogCorrupt, match=match) as caught:
            recover(disk)
        assert (caught.value.path, caught.value.offset, caught.value.index) == (path, offset, index)
    assert {each: disk.contents(each) for each in disk.paths()} == before


def check_cut(disk: SimDisk, image: Image, *, path: Path, size: int) -> None:
    """The torn write is removed and reported, and the next start finds nothing to remove."""
    found = recover(disk)
    assert (Image.of(found), found.cut_bytes, found.cut_path) == (image, size, str(path))
    again = recover(disk)
    assert (Image.of(again), again.cut_bytes, again.cut_path) == (image, 0, "")


# ------------------------------------------------------------------------------------ torn


def test_torn_header_sector_lost_is_cut() -> None:
    """A power cut that keeps sectors 3 to 16 of the last batch and loses 1 and 2 does not prevent a start (S3)."""
    log = write_log([vote(1, N1)], [commands(1, 1, term=1, data=b"\x01" * 7900)], segment_bytes=16384)
    start, end = log.ends[1:3]
    assert end - start == 16 * SECTOR_BYTES
    used = len(log.disk.contents(FIRST).rstrip(b"\0"))
    damage(log.disk, FIRST, lambda content: zero(content, start, 2 * SECTOR_BYTES))
    check_cut(log.disk, Image(1, N1), path=FIRST, size=used - start)


def test_torn_later_sector_lost_is_cut() -> None:
    """A valid header, with more zero sectors after it than it says, is a torn write (S3)."""
    data = b"\x01" * 600 + bytes(1500) + b"\x01" * 600
    log = write_log([vote(1, N1)], [commands(1, 1, term=1, data=data)])
    start = log.ends[1]
    used = len(log.disk.contents(FIRST).rstrip(b"\0"))
    damage(log.disk, FIRST, lambda content: zero(content, start + SECTOR_BYTES))
    check_cut(log.disk, Image(1, N1), path=FIRST, size=used - start)


def test_torn_zero_sectors_of_a_whole_batch_are_no_loss() -> None:
    """A batch is undamaged if its zero sectors are those that its header counts (S3)."""
    log = write_log([commands(1, 1, term=1, data=bytes(2000) + b"\x01")])
    found = recover(log.disk)
    assert (Image.of(found), found.cut_bytes) == (log.image, 0)


def test_torn_tail_is_zeroed_to_the_end_before_anything_is_appended() -> None:
    """Removing a torn write fills the segment with zeros up to its end, synced before ``open`` returns (S4)."""
    log = write_log([vote(1, N1)], [commands(1, 1, term=1, data=b"\x01" * 2000)])
    start = log.ends[1]
    damage(log.disk, FIRST, lambda content: zero(content, start))
    recover(log.disk)
    assert log.disk.unsynced() == []
    # A mutant fails here, and pytest would take seconds to show how two long runs of bytes differ.
    tail = log.disk.contents(FIRST)[start:]
    assert tail.count(0) == len(tail) == 4096 - start


def test_torn_description_is_thrown_away() -> None:
    """A segment with a torn header is removed, and the log ends before it (S3, S6)."""
    members = SaveBootstrap({ServerId(f"server-{number}"): Incarnation("aa" * 8) for number in range(40)}, True)
    log = write_log([members], [commands(1, 1, term=1, data=b"\x01" * 9000)], segment_bytes=12288)
    store = open_store(log.disk, segment_bytes=12288)
    save(store, commands(2, 2, term=1, data=b"\x02" * 9000))
    store.close()
    sectors = len(log_format.encode_segment_header(store._active.header, number=4)) // SECTOR_BYTES
    assert sectors == 3
    description = log.disk.contents(SECOND)[: sectors * SECTOR_BYTES]
    for lost in range(sectors):
        torn = bytearray(description + bytes(12288 - len(description)))
        zero(torn, lost * SECTOR_BYTES)
        log.disk.overwrite(SECOND, bytes(torn))
        size = len(torn.rstrip(b"\0"))
        found = recover(log.disk, segment_bytes=12288)
        assert (Image.of(found), found.cut_bytes, found.cut_path) == (log.image, size, str(SECOND))
        assert log.disk.paths() == [FIRST]
        assert recover(log.disk, segment_bytes=12288).cut_bytes == 0


def test_corrupt_lost_description_with_a_batch_behind_it_is_refused() -> None:
    """A segment header that is all zeros is damage if there is data after the longest possible header (S3)."""
    log = write_log([commands(1, 1, term=1, data=b"\x01" * 2900)], [commands(2, 2, term=1, data=b"\x02" * 2900)])
    for lost in (SECTOR_BYTES, 5 * SECTOR_BYTES):
        disk = log.disk.after_power_cut(lambda _: True)
        used = len(disk.contents(SECOND).rstrip(b"\0"))
        damage(disk, SECOND, lambda content, lost=lost: zero(content, 0, lost))  # type: ignore[misc]
        check_refused(disk, path=SECOND, offset=0, index=2, match=f"there is data up to byte {used - 1}")


# ------------------------------------------------------------------------------------ corrupt


def test_corrupt_zeros_with_a_flipped_bit_are_refused() -> None:
    """A flipped bit in a command full of zeros is damage, not a torn write (S3)."""
    log = write_log([vote(1, N1)], [commands(1, 1, term=1, data=bytes(2000))])
    start = log.ends[1]

    def flip(content: bytearray) -> None:
        content[start + 1000] ^= 4

    damage(log.disk, FIRST, flip)
    check_refused(log.disk, path=FIRST, offset=start, index=1, match="the checksum of batch . is wrong")


def test_corrupt_lost_sector_before_a_later_batch_is_refused() -> None:
    """A sector of zeros at the place of a batch is damage if a later batch follows (S3)."""
    log = small_log()
    start = log.ends[2]
    damage(log.disk, FIRST, lambda content: zero(content, start))
    check_refused(log.disk, path=FIRST, offset=start, index=3, match="batch 5 follows at byte 2048")


def test_corrupt_lost_sector_in_an_older_segment_is_refused() -> None:
    """A missing batch at the end of a segment is damage if a later segment was begun (S3)."""
    log = write_log([commands(1, 1, term=1, data=b"\x01" * 2900)], [commands(2, 2, term=1, data=b"\x02" * 2900)])
    damage(log.disk, FIRST, lambda content: zero(content, SECTOR_BYTES))
    check_refused(log.disk, path=FIRST, offset=SECTOR_BYTES, index=1, match=f"the log continues in {SECOND.name}")
    damage(log.disk, FIRST, lambda content: zero(content, SECTOR_BYTES, 4096))
    check_refused(log.disk, path=SECOND, offset=0, index=1, match="batch 3 of .* instead of batch 2")


def test_corrupt_header_is_refused() -> None:
    """A damaged header that is not all zeros is never a torn write, not even at the end (S3)."""
    log = small_log()
    start = log.ends[3]

    def flip(content: bytearray) -> None:
        content[start + 8] ^= 1

    damage(log.disk, FIRST, flip)
    check_refused(log.disk, path=FIRST, offset=start, index=5, match="no valid header of batch 5")


def test_corrupt_byte_beyond_the_longest_batch_is_refused() -> None:
    """Data after the longest possible batch is damage (S3)."""
    longest = MARGIN_BYTES + 1024
    log = write_log([commands(1, 1, term=1)], segment_bytes=4 * longest, longest_batch=1024)
    end = log.ends[1]

    def put(at: int) -> Callable[[bytearray], None]:
        def change(content: bytearray) -> None:
            content[at] = 1

        return change

    damage(log.disk, FIRST, put(end + longest))
    check_refused(log.disk, path=FIRST, offset=end, index=2, match=f"there is data up to byte {end + longest}")
    damage(log.disk, FIRST, lambda content: zero(content, end + longest))
    damage(log.disk, FIRST, put(end + longest - 1))
    check_cut(log.disk, log.image, path=FIRST, size=longest)


def test_corrupt_command_that_contains_a_log_is_no_batch() -> None:
    """A command that contains a part of a log file is not mistaken for a batch, because headers are salted (S3)."""
    other = SimDisk()
    store = make_store(other)
    store.open(identity(incarnation="other"), memory_bytes=0)
    for index in range(1, 6):
        save(store, commands(index, index, term=1))
    store.close()
    forged = other.contents(FIRST)[2 * SECTOR_BYTES :]
    # Aligned so that the headers inside the command are at sector boundaries.
    data = b"\x01" * (SECTOR_BYTES - 64) + forged[:2000]
    log = write_log([vote(1, N1)], [commands(1, 1, term=1, data=data)])
    start = log.ends[1]
    content = log.disk.contents(FIRST)
    assert content[start + SECTOR_BYTES : start + SECTOR_BYTES + 4] == b"tRba"
    damage(log.disk, FIRST, lambda content: zero(content, start))
    assert recover(log.disk).cut_bytes > 0


def test_corrupt_segments_share_no_salt() -> None:
    """Every segment of every log has its own nonce, also after a restart (S3)."""
    nonces: list[bytes] = []
    for incarnation in ("aa", "bb"):
        disk = SimDisk()
        for index, life in enumerate("xyz", start=1):
            store = make_store(disk)
            store.open(identity(incarnation=incarnation + life), memory_bytes=0)
            save(store, commands(2 * index - 1, 2 * index - 1, term=1, data=b"\x01" * 2900))
            nonces.append(store._active.header.nonce)
            save(store, commands(2 * index, 2 * index, term=1, data=b"\x01" * 2900))
            nonces.append(store._active.header.nonce)
            store.close()
    assert len(set(nonces)) == len(nonces)


def rotated_log() -> Log:
    """One segment in use and two prepared ones."""
    return write_log(
        [vote(1, N1), bootstrap(done=True)],
        [append(entry(1, 1, b"members", EntryKind.CONFIGURATION)), commands(2, 3, term=1)],
        [commands(4, 4, term=1, data=b"\x01" * 700 + bytes(1100) + b"\x02" * 600)],
        [commands(4, 5, term=2, data=b"\x03" * 300)],
        [vote(3), commands(6, 6, term=2, data=b"\x04" * 2500)],
    )


@pytest.mark.slow
def test_corrupt_flipped_bits_are_noticed() -> None:
    """A flipped bit is refused everywhere, except in the zeros after the log's end, where it is removed (S3)."""
    log = rotated_log()
    assert Image.of(recover(log.disk)) == log.image
    refused = must_be = 0
    for path in log.disk.paths():
        intact = log.disk.contents(path)
        # Eleven shares no factor with the length of a header or a sector: each of their bytes has its turn.
        for at in range(0, len(intact), 11):
            must_be += path != log.disk.paths()[-1] or at < log.ends[-1]
            flipped = bytearray(intact)
            flipped[at] ^= 1 << at % 8
            log.disk.overwrite(path, bytes(flipped))
            try:
                found = recover(log.disk.after_power_cut(lambda _: True))
            except (LogCorrupt, IncompatibleVersion, DirectoryMismatch):
                refused += 1
            else:
                assert Image.of(found) == log.image
                assert path == log.disk.paths()[-1]
                assert at >= log.ends[-1]
        log.disk.overwrite(path, intact)
    assert refused >= must_be > 700


# ------------------------------------------------------------------------------------ files


def test_file_shortened_is_refused() -> None:
    """A segment that is shorter than its header says is damage (S3)."""
    log = rotated_log()
    for path, index in ((FIRST, 1), (SECOND, 5)):
        intact = log.disk.contents(path)
        for length in (4095, 2048, SECTOR_BYTES):
            log.disk.overwrite(path, intact[:length])
            check_refused(log.disk, path=path, offset=length, index=index, match=f"{length} bytes instead of 4096")
        log.disk.overwrite(path, intact)


def test_file_emptied_is_refused_if_later_ones_exist() -> None:
    """A segment that was overwritten with zeros is noticed if later segments are in use (S3)."""
    log = write_log([commands(1, 1, term=1)])
    store = open_store(log.disk)
    keep_up(store)
    store.close()
    log.disk.overwrite(FIRST, b"")
    check_refused(log.disk, path=FIRST, offset=0, index=1, match="shortened")


def test_file_missing_is_refused() -> None:
    """A gap in the segment numbers is damage (S6)."""
    log = rotated_log()
    for missing, index in ((FIRST, 1), (SECOND, 5)):
        disk = log.disk.after_power_cut(lambda _: True)
        disk.remove(missing)
        check_refused(disk, path=missing, offset=0, index=index, match="the file is missing")


def test_file_out_of_place_is_refused() -> None:
    """A segment with the name of another one is damage."""
    log = rotated_log()
    log.disk.overwrite(SECOND, log.disk.contents(FIRST))
    check_refused(log.disk, path=SECOND, offset=0, index=5, match="no valid header of batch")


def test_file_of_an_older_state_is_refused() -> None:
    """An undamaged segment that does not continue the log before it is damage."""
    log = rotated_log()
    other = write_log(
        [vote(1, N1), bootstrap(done=True)],
        [append(entry(1, 1, b"members", EntryKind.CONFIGURATION)), commands(2, 3, term=1)],
        [commands(4, 4, term=1, data=b"\x01" * 700 + bytes(1100) + b"\x02" * 500)],
        [commands(5, 6, term=2, data=b"\x03" * 300)],
        [vote(7), commands(6, 6, term=2, data=b"\x04" * 2500)],
    )
    log.disk.overwrite(THIRD, other.disk.contents(THIRD))
    with pytest.raises(LogCorrupt, match="contradicts the log before it"):
        recover(log.disk)


def test_file_with_another_name_is_left_alone() -> None:
    """Files that are not segments are ignored."""
    log = small_log()
    stray = DIRECTORY / "log-1.segment"
    log.disk.overwrite(stray, b"notes")
    assert Image.of(recover(log.disk)) == log.image
    assert log.disk.contents(stray) == b"notes"


def test_unused_segments_are_discarded() -> None:
    """Prepared segments are removed at the next start, also incomplete ones (S6)."""
    log = small_log()
    store = open_store(log.disk)
    keep_up(store)
    store.close()
    log.disk.overwrite(segment_path(DIRECTORY, 4), bytes(1024))
    assert len(log.disk.paths()) == 4
    assert Image.of(recover(log.disk)) == log.image
    assert log.disk.paths() == [FIRST]


# ------------------------------------------------------------------------------------ whose, and how new


def test_newer_format_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A log with a newer format version is refused with that version, and nothing is changed."""
    monkeypatch.setattr(log_format, "FIRST_VERSION", 4)
    log = small_log()
    monkeypatch.undo()
    before = log.disk.contents(FIRST)
    with pytest.raises(IncompatibleVersion, match="format version 4") as caught:
        recover(log.disk)
    assert (caught.value.what, caught.value.found, caught.value.supported) == (str(FIRST), 4, 3)
    assert log.disk.contents(FIRST) == before


@pytest.mark.parametrize(
    ("stranger", "field"),
    [(identity("n2"), "node_id"), (identity(cluster_id="other"), "cluster_id")],
    ids=["node", "cluster"],
)
def test_foreign_directory_is_refused(stranger: StoreIdentity, field: str) -> None:
    """A directory of another node or cluster is refused, and nothing in it is changed."""
    log = small_log()
    before = (log.disk.contents(FIRST), list(log.disk.operations))
    store = make_store(log.disk)
    with pytest.raises(DirectoryMismatch) as caught:
        store.open(stranger, memory_bytes=ENOUGH_MEMORY)
    assert caught.value.field == field
    assert (log.disk.contents(FIRST), log.disk.operations) == (before[0], [*before[1], "make_directory data"])
    assert Image.of(recover(log.disk)) == log.image


# ------------------------------------------------------------------------------------ sound batches that make no sense


@pytest.mark.parametrize(
    ("record", "problem"),
    [
        (entry(9, 1).record, "does not continue"),
        (entry(3, 0).record, "lower term"),
        (make_entry(index=LogIndex(0), term=Term(0), kind=EntryKind.VOTE, data=b"\xc0").record, "term falls"),
        (make_entry(index=LogIndex(0), term=Term(5), kind=EntryKind.VOTE, data=b"\x07").record, "not for a member"),
        (make_entry(index=LogIndex(0), term=Term(5), kind=EntryKind.VOTE, data=b"\xc1").record, "not msgpack"),
        (
            make_entry(index=LogIndex(0), term=Term(0), kind=EntryKind.BOOTSTRAP, data=b"\x07").record,
            "invalid contents",
        ),
        (make_entry(index=LogIndex(0), term=Term(0), kind=EntryKind.BOOTSTRAP, data=b"\xc0").record, "no map"),
        (
            make_entry(index=LogIndex(2), term=Term(1), kind=EntryKind.SNAPSHOT_MARKER, data=b"\x07").record,
            "marker has invalid contents",
        ),
        (
            make_entry(index=LogIndex(0), term=Term(0), kind=EntryKind.SNAPSHOT_MARKER, data=b"\xc2").record,
            "marker has invalid contents",
        ),
        (
            make_entry(index=LogIndex(2), term=Term(7), kind=EntryKind.SNAPSHOT_MARKER, data=b"\xc3").record,
            "has no entry",
        ),
        (b"\x01" * 32, "cut short"),
        (b"\x01" * 8, "0 records and 8 more bytes instead of 1"),
    ],
    ids=[
        "gap",
        "lower-term",
        "term",
        "vote",
        "data",
        "bootstrap",
        "no-map",
        "marker",
        "marker-of-0",
        "keep",
        "length",
        "count",
    ],
)
def test_nonsense_in_a_sound_batch_is_refused(record: bytes, problem: str) -> None:
    """Invalid records in a batch with a correct checksum are refused, with their location."""
    log = write_log([vote(1, N1)], [commands(1, 2, term=1)])
    end = log.ends[-1]
    salt = log_format.make_nonce("aa", segment_number=1)
    batch = log_format.encode_batch([record], number=4, salt=salt)

    def put(content: bytearray) -> None:
        content[end : end + len(batch)] = batch

    damage(log.disk, FIRST, put)
    offset = end if len(record) == 8 else end + 32
    check_refused(log.disk, path=FIRST, offset=offset, index=3, match=problem)


@pytest.mark.parametrize("plain", [{}, {"vote": 3, "bootstrap": None}, 7, None])
def test_nonsense_in_a_description_is_refused(plain: object, monkeypatch: pytest.MonkeyPatch) -> None:
    """A segment header with a correct checksum and invalid contents is refused."""
    real = msgpack.packb
    forged = real(plain)
    monkeypatch.setattr(msgpack, "packb", lambda value: forged if isinstance(value, dict) else real(value))
    disk = SimDisk()
    open_store(disk).close()
    monkeypatch.undo()
    check_refused(disk, path=FIRST, offset=0, index=1, match="invalid contents")


def test_append_of_the_test_support_measures_records() -> None:
    """The sizes in the test items are those of the records."""
    item = commands(1, 3, term=1)
    assert isinstance(item, Append)
    assert item.size == 3 * len(entry(1, 1).record)
