"""A fenced member's copy of its state is whole, or it is removed (V4)."""

import pytest
import trio

import trio_raft
from tests.replicated.deploys import OLD, three_members
from tests.replicated.test_fences import make_differ
from trio_raft._server.snapshots import setting_aside
from trio_raft._storage.note_files import NoteFiles

pytestmark = pytest.mark.slow


async def until(condition):
    with trio.fail_after(30):
        while not condition():  # noqa: ASYNC110  # No event tells of a file.
            await trio.sleep(0.01)


async def test_a_copy_that_fails_or_is_killed_is_removed(tmp_path, monkeypatch):
    append = NoteFiles.append
    parts = []

    def append_no_part(files, path, data, *, sync):
        if path.name == "fenced-state.notes":
            parts.append(path.read_bytes())
            raise trio_raft.StorageFull(path, len(data))
        append(files, path, data, sync=sync)

    monkeypatch.setattr(NoteFiles, "append", append_no_part)
    monkeypatch.setattr(setting_aside, "STEP_BYTES", 100)
    short = trio_raft.Snapshots(trailing_entries=0, pinned_entries=0)
    async with three_members(tmp_path, OLD, snapshots=short) as members:
        copy = members.configs["n3"].data_directory / "fenced-state.notes"
        await make_differ(members, "n3")
        await members.lead("n1")
        await members.stop("n3")
        await members["n1"].propose(OLD.pay(1))
        await members["n1"].snapshot()
        await members.start("n3", OLD)
        await until(lambda: parts)
        for name in ("n3", "n2", "n1"):
            await members.stop(name)
        assert not copy.exists()

        copy.write_bytes(parts[-1])
        await members.start("n3", OLD)
        await until(lambda: not copy.exists())
        await members.stop("n3")

        copy.write_bytes(b"the state of an earlier fence")
        await members.start("n3", OLD)
        await trio.sleep(0.2)
        await members.stop("n3")
        assert copy.read_bytes() == b"the state of an earlier fence"
