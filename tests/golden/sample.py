"""Make a small data directory with everything that the imported version of trio_raft can store.

    PYTHONPATH=RELEASE:. python tests/golden/sample.py tests/golden/directories/NAME.tar.xz

Add an archive for each release.  Never make an existing one again: users have directories like it.
"""

import atexit
import enum
import json
import math
import sys
import tarfile
import tempfile
from contextlib import ExitStack
from pathlib import Path

import attrs
import trio

import trio_raft
from tests.support.ports import held_ports

HAS_SESSIONS = hasattr(trio_raft, "CommandKey")
HAS_EXACT_FORM = hasattr(trio_raft, "Expired")

SMALL_FILES = trio_raft.Limits(
    max_command_bytes=4096,
    max_batch_bytes=4096,
    max_frame_body=16 << 10,
    journal_batch_bytes=4096,
    segment_bytes=128 << 10,
)


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@attrs.frozen
class Write:
    text: str = attrs.field(converter=str.lower)


@attrs.frozen
class Pay:
    cents: int = attrs.field(converter=lambda euros: 100 * euros)


@attrs.frozen
class Grant:
    access: Access


Command = Write | Pay | Grant if HAS_SESSIONS else Write


class Ledger(trio_raft.StateMachine[Command, Command]):
    """Lists each command and expiry with its log time.  A grant expires at once."""

    def __init__(self, lines=(), applied=None):
        self.lines, self.applied, self.restores = list(lines), applied, 0

    def apply(self, entry):
        self.lines.append([repr(entry.command), getattr(entry, "time", 0.0)])
        return entry.command

    def applied_index(self):
        return self.applied

    def next_expiry(self):
        return self.lines[-1][1] + 0.001 if self.lines and self.lines[-1][0].startswith("Grant") else math.inf

    def expire(self, time):
        self.lines.append(["expired", time])

    def snapshot(self):
        return [json.dumps(self.lines).encode()]

    def restore(self, state):
        self.lines = json.loads(b"".join(state))
        self.restores += 1


class OwnLedger(Ledger):
    """For the store's node, which refuses a machine with its own storage."""

    applied_index = trio_raft.StateMachine.applied_index


def config_of(root, node_id, **settings):
    return trio_raft.Config(
        node_id=node_id, cluster_id="sample", data_directory=root / node_id, limits=SMALL_FILES, **settings
    )


def held_address():
    """An address whose port nobody else is given until this program ends."""
    ports = ExitStack()
    atexit.register(ports.close)
    [port] = ports.enter_context(held_ports())
    return f"127.0.0.1:{port}"


async def write_everything(node, root, learner, facts):
    await node.propose(Write("Text"))
    if not HAS_SESSIONS:
        return
    address = held_address()
    async with trio_raft.open_node(config_of(root, learner, address=address, join=[node.leader_address]), Ledger()):
        await node.add_member(learner, address, voter=False)
    facts["members"].append(learner)
    await node.propose(Grant(Access.READ | Access.WRITE if HAS_EXACT_FORM else Access.READ))
    await node.wait_for(lambda node: node.machine.lines[-1][0] == "expired")
    if HAS_EXACT_FORM:
        await node.propose(Pay(3))
    async with node.session() as session:
        key = await session.new_key(lifetime=1 << 31)
        for _ in range(2):
            await session.propose(Write("Once"), key=key)
    facts["keys"].append(str(key))


async def fill(root):
    facts = {"members": ["n1"], "keys": []}
    machine = Ledger(applied=0 if HAS_EXACT_FORM else None)  # With an index, the node keeps notes.
    async with trio_raft.open_node(config_of(root, "n1", members={"n1": held_address()}), machine) as node:
        await node.wait_leader()
        await write_everything(node, root, "n2", facts)
        await node.snapshot()
        await write_everything(node, root, "n3", facts)
    (root / "facts.json").write_text(json.dumps(facts | {"lines": machine.lines, "applied": node.last_applied}))


def without_owner(file):
    if "lock" in file.name.lower() or file.name.endswith(".control"):
        return None
    file.uid = file.gid = file.mtime = 0
    file.uname = file.gname = ""
    return file


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        trio.run(fill, Path(directory))
        with tarfile.open(sys.argv[1], "x:xz") as archive:
            for name in ("n1", "facts.json"):
                archive.add(Path(directory, name), name, filter=without_owner)
