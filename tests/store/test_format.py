"""The store's formats stay as they are.

If a test fails, keep the samples, and follow ``docs/contributing/stored-layouts.md``.
"""

import json
import tarfile
from pathlib import Path
from typing import get_args

import pytest

from tests.golden import store as golden
from tests.golden import store_v2 as golden_2
from tests.golden import store_v3 as golden_3
from tests.golden import store_v4 as golden_4
from tests.store.driving import Driver
from trio_raft.store import Conflict, HistoryGone, InvalidArgument, LeaseLost, StoreFull, open_store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store.raw import AFTER_ALL_KEYS, RawStore, Read, Record

SAMPLES = Path(__file__).parents[1] / "golden" / "store_1"
STORED = json.loads((SAMPLES / "bytes.json").read_text())
STORED_2 = json.loads((SAMPLES.with_name("store_2") / "bytes.json").read_text())
STORED_3 = json.loads((SAMPLES.with_name("store_3") / "bytes.json").read_text())
STORED_4 = json.loads((SAMPLES.with_name("store_4") / "bytes.json").read_text())

all_formats = pytest.mark.parametrize(
    ("version", "source", "stored"),
    [(1, golden, STORED), (2, golden_2, STORED_2), (3, golden_3, STORED_3), (4, golden_4, STORED_4)],
    ids="1234",
)


def test_the_same_bytes_are_written():
    assert golden.samples() == STORED
    assert golden_2.samples() == STORED_2
    assert golden_3.samples() == STORED_3
    assert golden_4.samples() == STORED_4


def test_format_2_reads_and_writes_the_calls_of_format_1_unchanged():
    for codec, calls, part in [
        (golden_2.COMMAND_CODEC, golden.COMMANDS, "commands"),
        (golden_2.QUERY_CODEC, golden.QUERIES, "queries"),
    ]:
        for call, (data, _) in zip(calls, STORED[part], strict=True):
            assert (codec.encode(call).hex(), codec.decode(bytes.fromhex(data))) == (data, call)


def test_format_3_reads_and_writes_the_calls_of_format_2_unchanged():
    for codec, calls, part in [
        (golden_3.COMMAND_CODEC, golden_2.COMMANDS, "commands"),
        (golden_3.QUERY_CODEC, golden_2.QUERIES, "queries"),
    ]:
        for call, (data, _) in zip(calls, STORED_2[part], strict=True):
            assert (codec.encode(call).hex(), codec.decode(bytes.fromhex(data))) == (data, call)


def test_format_4_reads_and_writes_the_commands_of_format_3_unchanged():
    codec = golden_4.COMMAND_CODEC
    for call, (data, _) in zip(golden_3.COMMANDS, STORED_3["commands"], strict=True):
        assert (codec.encode(call).hex(), codec.decode(bytes.fromhex(data))) == (data, call)


def test_every_command_of_format_4_is_read():
    commands = [golden_4.COMMAND_CODEC.decode(bytes.fromhex(data)) for data, _ in STORED_4["commands"]]
    assert commands == golden_4.COMMANDS
    assert set(map(type, commands)) >= set(get_args(v4.Command)) - set(get_args(v3.Command))


def test_every_command_and_query_of_format_3_is_read():
    commands = [golden_3.COMMAND_CODEC.decode(bytes.fromhex(data)) for data, _ in STORED_3["commands"]]
    queries = [golden_3.QUERY_CODEC.decode(bytes.fromhex(data)) for data, _ in STORED_3["queries"]]
    assert (commands, queries) == (golden_3.COMMANDS, golden_3.QUERIES)
    assert set(map(type, commands + queries)) >= set(get_args(v3.NewCommand | v3.NewQuery))


def test_every_command_and_query_of_format_2_is_read():
    commands = [golden_2.COMMAND_CODEC.decode(bytes.fromhex(data)) for data, _ in STORED_2["commands"]]
    queries = [
        golden_2.QUERY_CODEC.decode(bytes.fromhex(data)) for data, _ in [*STORED_2["queries"], (STORED_2["end"], "")]
    ]
    assert (commands, queries) == (golden_2.COMMANDS, [*golden_2.QUERIES, golden_2.END])
    changes = [change for command in commands for change in getattr(command, "changes", [])]
    new = set(get_args(v2.Command | v2.Query | v2.ChangeV2)) - set(get_args(v1.Command | v1.Query))
    assert set(map(type, commands + queries + changes)) >= new


def test_every_command_and_query_is_read():
    commands = [golden.COMMAND_CODEC.decode(bytes.fromhex(data)) for data, _ in STORED["commands"]]
    queries = [golden.QUERY_CODEC.decode(bytes.fromhex(data)) for data, _ in STORED["queries"]]
    assert (commands, queries) == (golden.COMMANDS, golden.QUERIES)
    changes = [change for command in commands for change in getattr(command, "changes", [])]
    assert set(map(type, commands + queries + changes)) == set(get_args(v1.Command | v1.Query | v1.ChangeV1))


def test_every_refusal_is_read_with_its_class():
    kinds = set()
    for data in [STORED["history gone"], *(outcome for _, outcome in STORED["commands"])]:
        try:
            golden.RESULT_CODEC.decode(bytes.fromhex(data))
        except Exception as error:
            kinds.add(type(error))
    assert kinds == {Conflict, HistoryGone, InvalidArgument, LeaseLost, StoreFull}


@all_formats
def test_the_snapshot_is_read(version, source, stored):
    driver = Driver()
    driver.restore(bytes.fromhex(stored["snapshot"]), version)
    assert source.answers(driver.machine) == stored["queries"]
    assert (driver.machine.state_version, driver.saved().hex()) == (version, stored["snapshot"])


both_sources = pytest.mark.parametrize("source", ["snapshot", "log"])


def unpack_directory(source, tmp_path):
    (tmp_path / "n1").mkdir()
    with tarfile.open(SAMPLES / "directory.tar.xz") as archive:
        for file in filter(tarfile.TarInfo.isfile, archive):
            (tmp_path / file.name).write_bytes(archive.extractfile(file).read())
    [snapshot] = tmp_path.glob("n1/*.snapshot")
    if source == "log":
        snapshot.unlink()


@pytest.mark.real_clock
@both_sources
async def test_keys_of_format_1_get_versions(source, tmp_path):
    """Each counts as created by its last write.  Their history has no versions, so it is not offered."""
    unpack_directory(source, tmp_path)
    async with open_store(golden.config_of(tmp_path)) as store:
        raw, items = RawStore(store), (await store.list()).items
        before = await raw.run(Read("", AFTER_ALL_KEYS))
        assert [(each.key, each.version, each.created) for each in before.records] == [
            (item.key, 1, int(item.revision[-16:], 16) + 1) for item in items
        ]
        with pytest.raises(HistoryGone) as caught:
            await raw.changes("count", since=1)
        assert (caught.value.first_revision, await raw.run(Read("", AFTER_ALL_KEYS))) == (before.revision + 1, before)
        await store.add("count")
        await store.node.snapshot()
    async with open_store(golden.config_of(tmp_path)) as store:
        [(new, old)] = (await RawStore(store).changes("count", since=before.revision + 1, previous=True)).items
        assert (old, new) == (before.records[0], Record("count", b"3", old.created, before.revision + 1, 2, 0))
        assert (await store.list()).items[1:] == items[1:]


@pytest.mark.real_clock
@both_sources
async def test_the_directory_opens_whole(source, tmp_path):
    unpack_directory(source, tmp_path)
    async with open_store(golden.config_of(tmp_path)) as store:
        values = {item.key: item.value for item in (await store.list()).items}
        token, value = values.pop("token"), {"list": [1, 2.5, None, True, b"\xff", "é"]}
        assert values == {"snapshot": value, "log": value, "count": 2}
        for part in ("snapshot", "log"):
            async with store.lock("lock", wait=False) as lock, store.take("q") as job:
                assert (job.value, lock.token > token) == (part, True)
