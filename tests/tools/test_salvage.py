"""``recover`` saves the intact part of a damaged directory, on request."""

import errno
import json
import os
import shutil
from pathlib import Path

import pytest

from tests.storage.support import append, commands, entry, save, vote
from tests.tools.support import (
    FILES,
    MEMBERS,
    N1,
    SEGMENT_BYTES,
    add_snapshot,
    change,
    contents,
    flip,
    is_only_reserved,
    make_directory,
    owner,
    position,
    reopen,
    start_of,
)
from trio_raft import Config, LogCorrupt, RaftError, RecoveryRefused, recovery
from trio_raft.__main__ import main
from trio_raft._recovery import remains
from trio_raft._storage.files import SECTOR_BYTES, OsFiles
from trio_raft._storage.log_format import BATCH_HEADER_BYTES, encode_batch, encode_item, used_bytes
from trio_raft._storage.log_segments import segment_path
from trio_raft._storage.log_store import FileLogStore
from trio_raft._types.configuration import Configuration, encode_configuration
from trio_raft._types.entry import EntryKind
from trio_raft._types.lost_indexes import lost_around
from trio_raft.abc import SaveBootstrap, SaveSnapshot, StoreIdentity
from trio_raft.sync import open_store

ALONE = SaveBootstrap({N1: MEMBERS[N1]}, done=True)
LAST = 18


def term_of(index):
    return 1 if index <= 9 else 2


def command(index, term=None):
    return entry(index, term or term_of(index), b"command %d" % index)


def history(last):
    return [(index, term_of(index), b"command %d" % index) for index in range(1, last + 1)]


def each_alone(first, last):
    return [[append(command(index))] for index in range(first, last + 1)]


@pytest.fixture
def lone(tmp_path):
    """The only member has written three segments, with one entry in each batch, and has restarted after entry 9."""
    batches = [[ALONE], [vote(1, N1)], *each_alone(1, 9), [vote(2, N1)], *each_alone(10, LAST)]
    return make_directory(tmp_path / "old", *batches)


def place_of(directory, record):
    """The file and the offset of these bytes."""
    [found] = [(path, at) for path in directory.glob("*.segment") if (at := path.read_bytes().find(record)) >= 0]
    return found


def spoil(directory, record):
    path, offset = place_of(directory, record)
    flip(path, offset + len(record) - 1)


def recover(*directories, **options):
    """The result, and what a node finds in the new directory.  The old ones must stay as they are."""
    before = [contents(each) for each in directories]
    new = directories[0].parent / "new"
    shutil.rmtree(new, ignore_errors=True)
    try:
        result = recovery.recover(directories, to=new, node_id="n9", cluster_id="new", accept_data_loss=True, **options)
    finally:
        assert [contents(each) for each in directories] == before
    return result, reopen(new, StoreIdentity("new", "n9", "unused"))


def salvaged(directory):
    return recover(directory, salvage=True)[1].commands


# ------------------------------------------------------------------------------------ kinds of damage


@pytest.mark.parametrize("index", [2, 9, 10, 17])
def test_damaged_entry(lone, index):
    """The entries before it are saved.  Term and indexes continue above those of the lost ones (O2)."""
    spoil(lone, command(index).record)
    result, new = recover(lone, salvage=True)
    assert new.commands == history(index - 1)
    assert (result.survivor.intact.index, result.survivor.highest_index) == (index - 1, LAST)
    assert new.found.term == 3
    assert {lost_around(each.record) for each in new.found.tail[index - 1 :]} == {range(index, LAST + 2)}


@pytest.mark.slow
@pytest.mark.parametrize("garbage", [bytes(SECTOR_BYTES), b"\xff" * SECTOR_BYTES])
def test_each_sector(lone, garbage):
    """Only a sector with an entry costs anything: headers, votes and the first configuration do not."""
    for path in sorted(lone.glob("*.segment")):
        whole = path.read_bytes()
        for offset in range(0, used_bytes(whole), SECTOR_BYTES):
            sector = whole[offset : offset + SECTOR_BYTES]
            first_lost = next((index for index in range(1, LAST + 1) if command(index).record in sector), LAST + 1)
            change(path, offset, garbage)
            if first_lost == 1:
                with pytest.raises(RecoveryRefused, match="No intact part"):
                    salvaged(lone)
            else:
                assert salvaged(lone) == history(first_lost - 1), (path.name, offset)
            path.write_bytes(whole)


def test_header_of_a_batch(lone):
    path, offset = place_of(lone, command(5).record)
    change(path, offset - BATCH_HEADER_BYTES, bytes(BATCH_HEADER_BYTES))
    assert salvaged(lone) == history(LAST)


def test_header_of_the_only_segment(tmp_path):
    """The cluster's id is lost with it.  Its first members are not, so its clients can follow (O5)."""
    old = make_directory(tmp_path / "old", [ALONE, vote(1, N1)], *each_alone(1, 3))
    family = recover(old)[0].created.incarnation.partition("+")[2].split(".")[0]
    flip(segment_path(old, 1), 60)
    result, new = recover(old, salvage=True)
    assert new.commands == history(3)
    assert f"+{family}." in result.created.incarnation


def test_damage_within_a_batch(tmp_path):
    """A bad vote costs nothing, and a bad entry not those before it."""
    entries = append(*map(command, range(1, 7)))
    old = make_directory(tmp_path / "old", [ALONE], [vote(1, N1), entries], [append(command(7))])
    spoil(old, encode_item(vote(1, N1)))
    assert salvaged(old) == history(7)
    spoil(old, command(5).record)
    assert salvaged(old) == history(4)


def test_configuration_entry(tmp_path):
    """A damaged one could have been a command, so the intact part ends before it."""
    members = entry(
        3,
        1,
        encode_configuration(Configuration((N1,), index=3, incarnations=ALONE.incarnations)),
        EntryKind.CONFIGURATION,
    )
    old = make_directory(tmp_path / "old", start_of(1), *each_alone(1, 2), [append(members)], *each_alone(4, 6))
    spoil(old, command(5).record)
    assert salvaged(old) == [*history(2), history(4)[-1]]
    spoil(old, members.record)
    assert salvaged(old) == history(2)


@pytest.mark.parametrize(("number", "last"), [(2, 5), (3, 11)])
def test_missing_segment(lone, number, last):
    segment_path(lone, number).unlink()
    result, new = recover(lone, salvage=True)
    assert new.commands == history(last)
    assert result.created.term == 3


def test_file_of_another_length(lone):
    with segment_path(lone, 1).open("ab") as file:
        file.write(bytes(1000))
    assert salvaged(lone) == history(LAST)
    path, offset = place_of(lone, command(8).record)
    os.truncate(path, offset + 5)
    assert salvaged(lone) == history(7)


def test_block_from_another_place(lone):
    """A misdirected write of an old batch must not pass for a leader that has replaced entries."""
    path, offset = place_of(lone, encode_item(vote(2, N1)))
    change(path, offset - BATCH_HEADER_BYTES, encode_batch([command(2).record], number=5, salt=b"another"))
    assert salvaged(lone) == history(LAST)


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES])
def test_block_that_the_disk_cannot_read(lone, monkeypatch, number):
    """Only the disk's own failure is a reason to give up data."""
    path, bad = place_of(lone, command(14).record)
    monkeypatch.setattr(remains, "BLOCK_BYTES", SECTOR_BYTES)
    read = OsFiles.read

    def failing_read(files, descriptor, *, size, offset):
        if os.fstat(descriptor).st_ino == path.stat().st_ino and offset <= bad < offset + size:
            raise OSError(number, os.strerror(number))
        return read(files, descriptor, size=size, offset=offset)

    monkeypatch.setattr(OsFiles, "read", failing_read)
    with pytest.raises(RaftError) as raised:
        reopen(lone, owner())
    assert ("recover --salvage" in str(raised.value)) == (number == errno.EIO)
    if number == errno.EIO:
        assert salvaged(lone) == history(13)
    else:
        with pytest.raises(RecoveryRefused, match="Permission denied"):
            salvaged(lone)


def test_record_that_was_damaged_before_it_was_written(tmp_path):
    """The checksum of its batch is right."""
    bad = command(3)
    bad.record = bad.record[:-1] + b"!"
    old = make_directory(tmp_path / "old", start_of(1), *each_alone(1, 2), [append(bad)], *each_alone(4, 5))
    assert salvaged(old) == history(2)


# ------------------------------------------------------------------------------------ snapshots


@pytest.mark.parametrize(("index", "last"), [(1, LAST), (9, LAST), (10, 9), (14, 13)])
def test_damage_before_and_after_the_snapshot(lone, index, last):
    add_snapshot(lone, 9, 1, b"state")
    spoil(lone, command(index).record)
    result, new = recover(lone, salvage=True)
    assert (new.state, new.commands) == (b"state", history(last)[9:])
    assert result.created.last.index == last


def test_damaged_snapshot_that_the_log_needs(lone):
    """The older one is used, with the entries that continue it."""
    newest = add_snapshot(lone, 14, 2, b"newest")
    add_snapshot(lone, 3, 1, b"older")
    flip(Path(newest.name), 100)
    segment_path(lone, 2).unlink()
    _, new = recover(lone, salvage=True)
    assert (new.state, new.commands) == (b"older", history(5)[3:])
    segment_path(lone, 1).unlink()
    result, new = recover(lone, salvage=True)
    assert (new.state, new.commands, new.found.term) == (b"older", [], 3)
    assert new.found.last_index > result.survivor.highest_index == LAST


def test_log_that_a_snapshot_has_replaced(tmp_path):
    """Its entries after the snapshot's index belong to another history."""
    old = make_directory(tmp_path / "old", start_of(1), *each_alone(1, 6))
    add_snapshot(old, 4, 2, b"state")
    store = FileLogStore(old, segment_bytes=SEGMENT_BYTES, files=FILES)
    store.open(owner(), memory_bytes=0, snapshot=position(4, 2))
    save(store, vote(2), SaveSnapshot(position(4, 2), keep=False))
    save(store, commands(5, 5, term=2))
    store.close()
    spoil(old, command(2).record)
    assert salvaged(old) == [(5, 2, b"command")]
    spoil(old, entry(5, 2).record)
    assert salvaged(old) == []


# ------------------------------------------------------------------------------------ several members


def test_damage_that_may_hide_replaced_entries(tmp_path):
    """Entry 4 of term 2 follows another entry 3 than the one that can be read.  No log ever had both."""
    replacing = command(3, term=2)
    batches = [*each_alone(1, 3), [vote(2)], [append(replacing)], [append(command(4, term=2))]]
    old = make_directory(tmp_path / "old", start_of(1), *batches)
    spoil(old, replacing.record)
    assert salvaged(old) == history(3)


def test_replaced_entries_do_not_return(tmp_path):
    """Not even if those that replaced them are lost."""
    batches = [*each_alone(1, 5), [vote(2)], [commands(3, 3, term=2)], [commands(4, 4, term=2)], [vote(3)]]
    old = make_directory(tmp_path / "old", start_of(1), *batches)
    spoil(old, entry(4, 2).record)
    assert salvaged(old) == [*history(2), (3, 2, b"command")]


@pytest.mark.parametrize(("damaged_at", "best"), [(3, "n2"), (5, "n2"), (8, "n1")])
def test_one_survivor_of_two_is_damaged(tmp_path, damaged_at, best):
    """Its intact part is used only on request, and if it has more.  Its terms and indexes always count (O2)."""
    damaged = make_directory(tmp_path / "n1", start_of(1), *each_alone(1, 9), [vote(7)])
    behind = make_directory(tmp_path / "n2", start_of(1), *each_alone(1, 4), node_id="n2")
    spoil(damaged, command(damaged_at).record)
    if best == "n1":
        with pytest.raises(RecoveryRefused, match="--salvage, because there is newer data"):
            recover(damaged, behind)
    result, new = recover(damaged, behind, survivor=behind if best == "n1" else None)
    assert (result.survivor.node_id, new.commands, new.found.term, new.found.last_index) == ("n2", history(4), 8, 10)
    result, new = recover(damaged, behind, salvage=True)
    assert (result.survivor.node_id, new.commands) == (best, history(max(damaged_at - 1, 4)))
    assert recover(damaged, behind, salvage=True, survivor=damaged)[1].commands == history(damaged_at - 1)
    assert main(["recover", "--salvage", str(damaged), str(behind)]) == 0


def test_segment_of_another_member(lone, tmp_path):
    other = make_directory(tmp_path / "n2", start_of(1), *each_alone(1, LAST), node_id="n2")
    shutil.copy(segment_path(other, 3), lone)
    spoil(lone, command(3).record)
    with pytest.raises(RecoveryRefused, match="No intact part"):
        salvaged(lone)


# ------------------------------------------------------------------------------------ as an operator meets it


def test_command(lone, tmp_path, capsys):
    """The refusal names the flag, and both the dry run and the recovery say what is lost."""
    spoil(lone, command(12).record)
    loss = "all entries up to 11 are saved; entries 12 to 18 are lost"
    target = ["--to", str(tmp_path / "new"), "--node-id", "n1", "--cluster-id", "new", "--accept-data-loss"]
    assert main(["recover", str(lone), *target]) == 1
    assert f"With --salvage (salvage=True), {loss}" in capsys.readouterr().err
    assert main(["recover", "--salvage", str(lone)]) == 0
    proposal = capsys.readouterr().out
    assert loss in proposal
    assert "--accept-data-loss --salvage" in proposal
    assert is_only_reserved(tmp_path / "new")
    assert main(["recover", "--salvage", str(lone), *target]) == 0
    assert f"It is damaged: {loss}" in capsys.readouterr().out
    audited = json.loads((tmp_path / "new" / "audit.jsonl").read_text())["survivor"]
    assert (audited["intact"]["index"], audited["highest_index"]) == (11, LAST)


@pytest.mark.real_clock
@pytest.mark.slow
def test_store(tmp_path, unix_time):
    """The error at the start leads to the recovery.  No revision or token of a lost write comes again (O2)."""
    unix_time[0] = 1_800_000_000
    old, new = tmp_path / "old", tmp_path / "new"
    with open_store(old) as store:
        for number in range(20):
            store.put(f"key/{number:02}", f"value-{number:02}")
        with store.lock("lock") as lock:
            token = lock.token
        revision = store.get("key/19").revision
    spoil(old, b"value-15")
    with pytest.raises(LogCorrupt, match="trio-raft recover --salvage"), open_store(old):
        pass
    recovery.recover([old], to=new, node_id="n1", cluster_id="new", accept_data_loss=True, salvage=True)
    config = Config(node_id="n1", cluster_id="new", members={"n1": "n1:1"}, listen="127.0.0.1:0", data_directory=new)
    with open_store(config) as store:
        assert len(store.list("key/").items) == 15
        store.put("key/15", "again")
        assert store.get("key/15").revision > revision
        with store.lock("lock") as lock:
            assert lock.token > token
