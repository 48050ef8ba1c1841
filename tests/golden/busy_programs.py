"""Make the directory of a replicated class or of a database (``programs.py``), with the imported version of trio_raft.

    PYTHONPATH=RELEASE:. python tests/golden/busy_programs.py tests/golden/classes/NAME.tar.xz
    PYTHONPATH=RELEASE:. python tests/golden/busy_programs.py tests/golden/databases/NAME.tar.xz

The first class writes a part, and a snapshot.  The second one switches the version, and writes another part.
If NAME ends in "_killed", the files are those of the running node, so a database has its -wal and -shm.
Add archives for each release.  Never make an existing one again: users have data like it.
"""

import json
import sys
import tarfile
import tempfile
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

import trio_raft
from tests.golden.programs import Chest, FirstChest, FirstShelf, Rack
from tests.golden.sample import config_of, held_address, without_owner


@asynccontextmanager
async def running(config, machine):
    async with trio_raft.open_node(config, machine) as node:
        await node.wait_leader()
        while (await node.status()).state_version != type(machine).state_version:  # noqa: ASYNC110
            await trio.sleep(0.05)
        yield node


async def write_part(node, part):
    """Returns the command keys, and the results of ``add`` and ``pad``."""
    program = type(node.machine)
    await node.propose(program.register(part))
    for value in ("é", b"\xff", 2.5, None):
        await node.propose(program.add(part, value))
    for refused in (program.refuse(part), program.add("nobody", "without an owner")):
        with suppress(trio_raft.Rejected):
            await node.propose(refused)

    await node.propose(program.add(part, "expires", ttl=0.05))
    while await node.query(program.waiting()):  # noqa: ASYNC110
        await trio.sleep(0.05)

    async with node.session() as session:
        keys = {name: await session.new_key(lifetime=1 << 31) for name in ("add", "refuse", "misfit")}
        padded = {}
        for size in (1500, 3000):  # A database stores only the smaller result with its rows.
            key = await session.new_key(lifetime=1 << 31)
            padded[str(key)] = await session.propose(program.pad(part, size), key=key)
        result = await session.propose(program.add(part, "once"), key=keys["add"])
        with suppress(trio_raft.Rejected):
            await session.propose(program.refuse(part), key=keys["refuse"])
        with suppress(TypeError, trio_raft.MethodFailed):
            await session.propose(program.misfit(part), key=keys["misfit"])
    return {"keys": {name: str(key) for name, key in keys.items()}, "result": result, "padded": padded}


async def fill(root, target):
    """Returns the directory with the files to store."""
    live = root / "live"
    live.mkdir()
    config = config_of(live, "n1", members={"n1": held_address()})
    if target.parent.name == "databases":
        first, second = FirstShelf(live / "n1.db"), Rack(live / "n1.db")
    else:
        first, second = FirstChest(), Chest()
    parts = {}
    async with running(config, first) as node:
        parts["snapshot"] = await write_part(node, "snapshot")
        await node.snapshot()
    async with running(config, second) as node:
        parts["log"] = await write_part(node, "log")
        contents = await node.read(type(second).contents)
        (live / "facts.json").write_text(json.dumps({"parts": parts, "contents": contents}))
        if target.name.endswith("_killed.tar.xz"):
            await trio.sleep(3)  # Each second, the node records what a replay must match.
            # In another process, because closing a database would release the locks of this one.
            await trio.run_process(["cp", "-a", live, root / "killed"])
            return root / "killed"
    return live


def make_archive(fill, run=trio.run):
    with tempfile.TemporaryDirectory() as directory:
        stored = run(fill, Path(directory), Path(sys.argv[1]))
        with tarfile.open(sys.argv[1], "x:xz") as archive:
            for path in sorted(stored.iterdir()):
                archive.add(path, path.name, filter=without_owner)


if __name__ == "__main__":
    make_archive(fill)
