"""Make the files of a lone node and of three members, which the imported version ran until a SIGKILL.

    PYTHONPATH=RELEASE:. python tests/golden/killed_clusters.py tests/golden/killed/NAME_KIND.tar.xz

KIND is "machine", "store", "class" or "database".  Each node is writing when the kill comes.  n1 has a snapshot.
Add archives for each release that has a new format.  Never make an existing one again: users have data like it.
"""

import itertools
import json
import os
import signal
import subprocess
import sys
import tarfile
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import trio

import trio_raft
from tests.golden.sample import SMALL_FILES, Write, held_address, without_owner
from tests.releases.member import ComparedLedger
from tests.support.patience import TIMEOUTS

CLUSTERS = {"one": ("n1",), "three": ("n1", "n2", "n3")}


class Machine:
    """A program on one node.  Each write adds one line with its text, and no line ever changes."""

    def __init__(self, node):
        self.node = node

    @classmethod
    @asynccontextmanager
    async def open(cls, config, **options):
        async with trio_raft.open_node(config, cls.new_machine(config.data_directory), **options) as node:
            yield cls(node)

    @staticmethod
    def new_machine(_directory):
        return ComparedLedger()

    async def prepare(self):
        """Do what the writes need, and what makes the cluster switch to its newest format."""

    async def write(self, text):
        await self.node.propose(Write(text))

    async def lines(self):
        return await self.node.read(lambda ledger: [repr(line) for line in ledger.lines])

    def format(self):
        """Of the log.  Format 2 came with ``Expired``."""
        return 2 if hasattr(trio_raft, "Expired") else 1


class Class(Machine):
    @staticmethod
    def new_machine(_directory):
        from tests.golden.programs import Basket  # Not before 0.6.0.

        return Basket()

    async def prepare(self):
        with suppress(trio_raft.Rejected):  # A database has this owner after the first call.
            await self.node.propose(type(self.node.machine).register("ann"))

    async def write(self, text):
        await self.node.propose(type(self.node.machine).add("ann", text))

    async def lines(self):
        return (await self.node.read(type(self.node.machine).contents))["items"]

    def format(self):
        versions = self.node._server.versions
        if hasattr(versions, "format"):  # Since 0.8.0.
            return versions.format
        return 2 if getattr(versions, "has_second_format", False) else 1


class Database(Class):
    @staticmethod
    def new_machine(directory):
        from tests.golden.programs import Shelf  # Not before 0.6.0.

        return Shelf(directory.with_suffix(".db"))

    async def prepare(self):
        while (await self.node.status()).state_version != type(self.node.machine).state_version:  # noqa: ASYNC110
            await trio.sleep(0.05)
        await super().prepare()


class Store:
    """Like ``Machine``."""

    def __init__(self, store):
        self.store = store
        self.node = store.node

    @classmethod
    @asynccontextmanager
    async def open(cls, config, **options):
        from trio_raft.store import StoreMachine, use_store  # Not before 0.3.0.

        async with trio_raft.open_node(config, StoreMachine(), **options) as node, use_store(node) as store:
            yield cls(store)

    async def prepare(self):
        """A store switches at the first call that needs a later format."""
        await self.store.push("jobs", 1)
        async with self.store.take("jobs"):
            pass
        if hasattr(self.store, "worker"):
            done = trio.Event()

            async def work(_job):
                done.set()

            await self.store.push("jobs", 2)
            async with self.store.worker("jobs", work):
                await done.wait()

    async def write(self, text):
        await self.store.add(text)

    async def lines(self):
        items = (await self.store.list("")).items
        assert {item.value for item in items} == {1}
        return [repr((item.key, item.revision)) for item in items]

    def format(self):
        return self.node.machine.state_version


KINDS = {"machine": Machine, "store": Store, "class": Class, "database": Database}


def config_of(root, name, members, **settings):
    return trio_raft.Config(
        node_id=name, cluster_id="killed", members=members, data_directory=root / name, limits=SMALL_FILES, **settings
    )


async def write_until_killed(root, kind):
    async with trio.open_nursery() as writers, AsyncExitStack() as stack:
        facts = {}
        for cluster, names in CLUSTERS.items():
            (root / cluster).mkdir()
            members = {name: held_address() for name in names}
            facts[cluster] = await write_beginning(stack, root / cluster, members, kind, writers)
        while min(len(each["acknowledged"]) for each in facts.values()) < 40:  # noqa: ASYNC110
            await trio.sleep(0.01)
        (root / "facts.json").write_text(json.dumps(facts))
        os.kill(os.getpid(), signal.SIGKILL)


async def write_beginning(stack, root, members, kind, writers):
    """Start a cluster, and leave a writer on each node.  Returns the facts, to which these add."""
    timeouts = trio_raft.Timeouts(**TIMEOUTS)
    programs = [
        await stack.enter_async_context(kind.open(config_of(root, name, members, timeouts=timeouts)))
        for name in members
    ]
    first = programs[0]
    for each in programs:
        await each.node.wait_leader()
    await trio.sleep(2)  # The members learn what the others can read, and note it.
    await first.prepare()
    for part in "snapshot", "log":
        for each in programs:
            await each.write(f"{part} of {each.node.node_id}")
        if part == "snapshot":
            await first.lines()
            await first.node.snapshot()
    facts = {"members": members, "lines": await first.lines(), "format": first.format(), "acknowledged": []}

    async def keep_writing(program):
        for number in itertools.count():
            text = f"write {number} of {program.node.node_id}"
            await program.write(text)
            facts["acknowledged"].append(text)
            await trio.sleep(0.15)

    for each in programs:
        writers.start_soon(keep_writing, each)
    return facts


def main(archive, root=None):
    if root:
        trio.run(write_until_killed, Path(root), KINDS[archive.removesuffix(".tar.xz").rpartition("_")[2]])
    with tempfile.TemporaryDirectory() as directory:
        killed = subprocess.run([sys.executable, __file__, archive, directory], check=False, timeout=300)
        assert killed.returncode == -signal.SIGKILL
        with tarfile.open(archive, "x:xz") as packed:
            for path in sorted(Path(directory).iterdir()):
                packed.add(path, path.name, filter=without_owner)


if __name__ == "__main__":
    main(*sys.argv[1:])
