"""Format 1 of the store stays as it is.  If a test here fails, keep the samples, and follow ``docs/formats.md``."""

import json
import tarfile
from pathlib import Path
from typing import get_args

import pytest

from tests.golden import store as golden
from tests.store.driving import Driver
from trio_raft.store import Conflict, HistoryGone, InvalidArgument, LeaseLost, StoreFull, open_store
from trio_raft.store import _commands as v1

SAMPLES = Path(__file__).parents[1] / "golden" / "store_1"
STORED = json.loads((SAMPLES / "bytes.json").read_text())


def test_the_same_bytes_are_written():
    assert golden.samples() == STORED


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


def test_the_snapshot_is_read():
    driver = Driver()
    driver.restore(bytes.fromhex(STORED["snapshot"]))
    assert golden.answers(driver.machine) == STORED["queries"]
    assert driver.saved().hex() == STORED["snapshot"]


@pytest.mark.parametrize("source", ["snapshot", "log"])
async def test_the_directory_opens_whole(source, tmp_path):
    (tmp_path / "n1").mkdir()
    with tarfile.open(SAMPLES / "directory.tar.xz") as archive:
        for file in filter(tarfile.TarInfo.isfile, archive):
            (tmp_path / file.name).write_bytes(archive.extractfile(file).read())
    [snapshot] = tmp_path.glob("n1/*.snapshot")
    if source == "log":
        snapshot.unlink()
    async with open_store(golden.config_of(tmp_path)) as store:
        values = {item.key: item.value for item in (await store.list()).items}
        token, value = values.pop("token"), {"list": [1, 2.5, None, True, b"\xff", "é"]}
        assert values == {"snapshot": value, "log": value, "count": 2}
        for part in ("snapshot", "log"):
            async with store.lock("lock", wait=False) as lock, store.take("q") as job:
                assert (job.value, lock.token > token) == (part, True)
