"""A member that writes all the time, on the last release or on this checkout.

Arguments: the parent of its data directory, its id, and settings as JSON.  It appends each acknowledged write to the
file ``acknowledged``.  A line of its input names a method and arguments, and gets one line in reply, both as JSON.
"""

import itertools
import json
import logging
import sys
import uuid
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

import trio_raft
from tests.golden.sample import Ledger, Pay, Write, config_of
from tests.support.extent import extent
from tests.support.patience import TIMEOUTS

PAUSE_SECONDS = 0.06
BACKGROUND_PAUSE_SECONDS = extent(0.3, PAUSE_SECONDS)
"""Between writes that the test does not wait for.  They take the CPU time that a starting member needs."""

SETTINGS = {
    # A member that was away needs a snapshot, and a busy machine does not change the leader.
    "snapshots": trio_raft.Snapshots(trailing_entries=0, pinned_entries=0, chunk_bytes=4096),
    "timeouts": trio_raft.Timeouts(**TIMEOUTS),
    "max_clients": 4,
}


class ComparedLedger(Ledger):
    def state_digest(self):
        return list(self.lines)


class SecondLedger(ComparedLedger):
    """The next version.  It notes the switch, gives each later line its version, and has another snapshot format."""

    state_version = 2

    def switch_version(self, entry):
        self.lines.append([f"switch from {self.state_version} to {entry.version}", entry.time])

    def apply(self, entry):
        if entry.version < 2:
            return super().apply(entry)
        self.lines.append([repr(entry.command), "second"])
        return entry.command

    def snapshot(self):
        return super().snapshot() if self.state_version < 2 else [json.dumps({"lines": self.lines}).encode()]

    def restore(self, state):
        super().restore(state)
        if state.version >= 2:
            self.lines = self.lines["lines"]


class TokenLedger(ComparedLedger):
    def apply(self, entry):
        self.lines.append([repr(entry.command), str(entry.uuid())])
        return entry.command


MACHINES = {each.__name__: each for each in (ComparedLedger, SecondLedger, TokenLedger)}


async def until(condition):
    while not condition():  # noqa: ASYNC110
        await trio.sleep(0.05)


class Member:
    def __init__(self, node, nursery):
        self.node, self.nursery, self.written = node, nursery, trio.Event()
        self.is_awaited = False

    async def write(self, file, *, outages):
        """Any error ends the process.  With ``outages`` it goes on after NoLeader, which a member raises in seconds."""
        process = uuid.uuid4().hex
        async with await self.open_session() as session:
            for number in itertools.count():
                with suppress(*[trio_raft.NoLeader] if outages else []):
                    print(await session.propose(self.command_for(f"{process} {number}")), file=file, flush=True)
                    self.written.set()
                await trio.sleep(PAUSE_SECONDS if self.is_awaited else BACKGROUND_PAUSE_SECONDS)

    async def open_session(self):
        await self.node.wait_leader()
        return self.node.session()

    def command_for(self, text):
        return Write(text)

    async def source(self):
        return trio_raft.__file__

    async def wait_writes(self):
        self.is_awaited = True
        for _ in range(5):
            self.written = trio.Event()
            await self.written.wait()
        self.is_awaited = False

    async def lead(self):
        """A restarted member can know its leader before the leader has got its first answer."""
        node = self.node
        while await node.verify_leader() != node.node_id:
            [age] = [each.last_contact_age for each in (await node.status()).members if each.id == node.node_id]
            if age is not None and age < 0.5:
                await node.transfer_leadership(node.node_id)
                return
            await trio.sleep(0.05)

    async def replace(self, old, new, address):
        await self.node.replace_member(old, new, address)
        return sorted(self.node.members)

    async def add_learner(self, name, address):
        await self.node.add_member(name, address, voter=False)

    async def begin(self, method, *arguments):
        """Begin a change of the members that cannot end yet.  Returns when its plan is committed."""
        before = self.node.statistics().configuration_index
        self.nursery.start_soon(getattr(self.node, method), *arguments)
        await until(lambda: before < self.node.statistics().configuration_index <= self.node.commit_index)

    async def wait_voters(self, names):
        """Returns the leader, once it is one of them."""
        node = self.node
        await until(lambda: sorted(name for name, each in node.members.items() if each.role == "voter") == names)
        await until(lambda: node.leader in names)
        return await node.verify_leader()

    async def wait_durable(self):
        """A member may apply entries that its disk does not have yet."""
        applied = self.node.last_applied
        await until(lambda: self.node.statistics().durable_index >= applied)

    async def wait_role(self, role):
        await until(lambda: self.node.role == role)

    async def snapshot(self):
        await self.node.snapshot()

    async def has_secret(self):
        await self.node.barrier()
        return bool((await self.node.snapshot()).meta.secret)

    async def pay(self):
        """A command that must be restored exactly, without its converter."""
        return (await self.node.propose(Pay(1))).cents

    async def key_names_cluster(self):
        async with self.node.session() as session:
            return "." in str(await session.new_key())

    async def pause(self):
        await self.node.pause_writes()

    async def resume(self):
        await self.node.resume_writes()

    async def is_paused(self):
        await self.node.barrier()
        return self.node.writes_paused

    async def pause_and_resume(self):
        await self.node.pause_writes()
        await self.node.resume_writes()

    async def verify(self):
        verification = await self.node.verify()
        return [sorted(verification.digests), verification.diverged, verification.missing]

    async def status(self):
        status = await self.node.status()
        return [status.leader, [[each.code, each.member] for each in status.problems]]

    async def wait_snapshot(self, version):
        """A member that is behind gets the leader's, and takes none."""
        snapshots = self.node._server.snapshots
        await until(lambda: snapshots.newest and snapshots.newest.meta.version_in_force == version)

    async def lines(self):
        return await self.node.read(lambda ledger: list(ledger.lines))

    async def restores(self):
        return self.node.machine.restores

    async def commands(self):
        return await self.node.read(lambda ledger: [command for command, _ in ledger.lines])


async def main(member_class, config, machine, file, outages):
    async with trio_raft.open_node(config, machine) as node:
        await obey(member_class, node, file, outages=outages)


async def obey(member_class, node, file, *, outages):
    """Write, and answer each line of the input until it ends."""
    async with trio.open_nursery() as nursery:
        member = member_class(node, nursery)
        nursery.start_soon(partial(member.write, file, outages=outages))
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            name, *arguments = json.loads(line)
            print(json.dumps(await getattr(member, name)(*arguments)), flush=True)  # noqa: T201
        nursery.cancel_scope.cancel()


def run(member_class, machines):
    logging.basicConfig(level=logging.INFO)
    root, settings = Path(sys.argv[1]), json.loads(sys.argv[3])
    outages = settings.pop("outages")
    if settings.pop("keeps_log", False):
        settings["snapshots"] = trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0, interval=0)
    machine = machines[settings.pop("machine", "ComparedLedger")]()
    with (root / "acknowledged").open("a") as acknowledged:
        config = config_of(root, sys.argv[2], **SETTINGS | settings)
        trio.run(main, member_class, config, machine, acknowledged, outages)


if __name__ == "__main__":
    run(Member, MACHINES)
