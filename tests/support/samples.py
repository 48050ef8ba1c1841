"""The stored data directories that ``tests/golden/sample.py`` has made."""

import contextlib
import json
import tarfile
from pathlib import Path

import attrs
import trio

import trio_raft
from tests.golden.sample import config_of
from trio_raft.testing._world.network import MemoryNetwork

ARCHIVES = Path(__file__).parents[1] / "golden" / "directories"
SAMPLES = sorted(path.name.removesuffix(".tar.xz") for path in ARCHIVES.iterdir())


def unpack(name, root, archives=ARCHIVES):
    """Create the data directory ``root / "n1"``, and return what its writer had stored."""
    with tarfile.open(archives / f"{name}.tar.xz") as archive:
        for file in filter(tarfile.TarInfo.isfile, archive):
            (root / file.name).parent.mkdir(parents=True, exist_ok=True)
            (root / file.name).write_bytes(archive.extractfile(file).read())
    return json.loads((root / "facts.json").read_text())


@contextlib.asynccontextmanager
async def opened(root, machine, **settings):
    """The node, with everything applied.  It has no sockets, since the stored addresses are not ours any more."""
    config = attrs.evolve(config_of(root, "n1", members={"n1": "n1:7000"}), **settings)
    with trio.fail_after(60):
        async with trio_raft.open_node(config, machine, transport=MemoryNetwork().transport("n1")) as node:
            await node.wait_leader()
            await node.barrier()
            yield node
