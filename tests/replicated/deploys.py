"""Classes before and after a deploy, and a cluster on real files in which each member has its own."""

import shutil
from contextlib import asynccontextmanager, suppress

import attrs
import trio

import trio_raft
from tests.replicated.conftest import SMALL_LOG, until_released
from tests.support.patience import TIMEOUTS
from tests.support.ports import held_ports
from tests.support.status import complete_status
from trio_raft.monitoring._readiness import readiness

PATIENCE = 60

STEADY = trio_raft.Timeouts(**TIMEOUTS, dial_timeout=TIMEOUTS["heartbeat_timeout"], close_timeout=PATIENCE)
"""On a busy machine, too, the leader stays, a comparison has every member, and a close takes its snapshot."""


def hotel(*, gap=1, fee=0, **body):
    """With ``gap=0``, a guest may arrive on the day on which another leaves.  ``fee`` changes only the state."""

    class Hotel(trio_raft.Replicated):
        stays: list[tuple[str, int, int]] = []
        income: int = 0

        @trio_raft.command
        def book(self, guest: str, arrive: int, leave: int) -> int:
            if any(first < leave + gap and arrive < last + gap for _, first, last in self.stays):
                raise trio_raft.Rejected("taken")
            self.stays.append((guest, arrive, leave))
            return len(self.stays)

        @trio_raft.command
        def pay(self, amount: int) -> None:
            self.income += amount + fee

        @trio_raft.query
        def show(self) -> tuple[list[str], int]:
            return [guest for guest, _, _ in self.stays], self.income

    return type("Hotel", (Hotel,), body) if body else Hotel


OLD = hotel()
FIXED = hotel(gap=0)
DEARER = hotel(fee=1)
PAST = ["Ann", "Cat"], 10


async def make_past(caller, code=OLD):
    """``FIXED`` would give the second stay to Bob, and ``DEARER`` would have more income."""
    for stay in ("Ann", 1, 3), ("Bob", 3, 6), ("Cat", 5, 8):
        with suppress(trio_raft.Rejected):
            await caller.propose(code.book(*stay))
    await caller.propose(code.pay(10))


def lose_closing_snapshot(config):
    """What is left is that of a crash, a second after the last command."""
    for path in config.data_directory.glob("closing-*"):
        path.unlink()


class Members:
    def __init__(self, nursery, configs):
        self._nursery = nursery
        self.configs = configs
        self.nodes = {}
        self._ended = {}

    def __getitem__(self, name):
        return self.nodes[name]

    async def start(self, name, code, **settings):
        self._ended[name] = trio.Event()
        self.nodes[name] = await self._nursery.start(self._serve, name, code, settings)

    async def _serve(self, name, code, settings, task_status):
        try:
            await trio_raft.serve_node(attrs.evolve(self.configs[name], **settings), code(), task_status=task_status)
        finally:
            self._ended[name].set()

    async def stop(self, name):
        await self.nodes.pop(name).aclose()
        await self._ended[name].wait()
        await until_released(self.configs[name])

    async def deploy(self, name, code, *, directory="same"):
        await self.stop(name)
        if directory == "empty":
            shutil.rmtree(self.configs[name].data_directory)
        await self.start(name, code)

    async def lead(self, name):
        while await self[name].verify_leader() != name:
            with suppress(trio_raft.TransferFailed):  # It may still be catching up.
                await self[name].transfer_leadership(name)

    async def problems(self, name="n1"):
        return {(each.code, each.member): each for each in (await complete_status(self[name])).problems}

    async def until(self, code, member):
        while True:
            found = (await self.problems()).get((code, member))
            if found is not None and found.degrades:
                return found
            await trio.sleep(0.02)

    async def until_voter(self, name):
        while not (await readiness(self[name], await self[name].status()))[0]:  # noqa: ASYNC110
            await trio.sleep(0.02)


@asynccontextmanager
async def three_members(directory, code, *, timeouts=STEADY, **settings):
    """n1 leads.  Only for tests that need real files or threads; others use ``raft_cluster``."""
    with held_ports(3) as ports, trio.fail_after(PATIENCE):
        addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        settings = {"cluster_id": "test", "members": addresses, "max_clients": 2, "limits": SMALL_LOG, **settings}
        configs = {
            name: trio_raft.Config(node_id=name, data_directory=directory / name, timeouts=timeouts, **settings)
            for name in addresses
        }
        async with trio.open_nursery() as nursery:
            members = Members(nursery, configs)
            for name in configs:
                await members.start(name, code)
            await members["n1"].wait_leader()
            await members.lead("n1")
            yield members
            # The leader closes last.  Its successor might have a code that stops the third member.
            for name in sorted(members.nodes, key=lambda each: members[each].role == "leader"):
                await members.stop(name)
