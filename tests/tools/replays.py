"""Machines for the tests of ``recovery.replay``, and real nodes that record their histories."""

from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import trio

import trio_raft
from tests.replicated.conftest import until_released
from tests.support.ports import held_ports
from trio_raft import Committed, Config
from trio_raft.recovery import replay

SMALL_FILES = trio_raft.Limits(
    segment_bytes=256 << 10,
    max_command_bytes=8 << 10,
    max_batch_bytes=8 << 10,
    journal_batch_bytes=16 << 10,
    max_frame_body=128 << 10,
)


class Short(trio_raft.Rejected):
    pass


class Shop(trio_raft.Replicated):
    stock: dict[str, int] = {}
    holds: dict[str, float] = {}
    expired: list[tuple[str, float]] = []

    @trio_raft.command
    def put(self, item: str, amounts: list[int]) -> tuple[int, int, float, float, str]:
        self.stock[item] = self.stock.get(item, 0) + amounts.pop()
        entry = self.entry
        return self.stock[item], entry.version, entry.time, entry.random.random(), str(entry.uuid())

    @trio_raft.command
    def take(self, item: str, amount: int) -> int:
        if self.stock[item] < amount:
            raise Short(item)
        self.stock[item] -= amount
        return self.stock[item]

    @trio_raft.command
    def hold(self, item: str, seconds: float = 0.01) -> None:
        self.holds[item] = self.entry.time + seconds

    def next_expiry(self) -> float | None:
        return min(self.holds.values(), default=None)

    def expire(self, time: float) -> None:
        for item in [item for item, until in self.holds.items() if until <= time]:
            del self.holds[item]
            self.expired.append((item, self.entry.random.random()))


class ShopInGrams(Shop):
    state_version = 2

    def switch_version(self, entry: Committed[None]) -> None:
        self.stock = {item: 1000 * amount for item, amount in self.stock.items()}


class BrokenShop(Shop):
    state_version = 2

    def switch_version(self, entry: Committed[None]) -> None:
        raise KeyError


class ChangedShop(Shop):
    @trio_raft.command
    def take(self, item: str, amount: int) -> int:
        return super().take(item, amount + 1)


class Bank(trio_raft.ReplicatedSQLite):
    migrations = ["create table accounts (name primary key, cents check (cents >= 0), at, luck, until)"]
    logs_arguments = True

    @trio_raft.command
    def put(self, name: str, cents: int) -> int:
        self.db.execute("insert or ignore into accounts (name, cents) values (?, 0)", (name,))
        sql = "update accounts set cents = cents + ?, at = julianday(), luck = random() where name = ? returning luck"
        return int(self.db.execute(sql, (cents, name)).fetchall()[0][0])

    @trio_raft.command
    def hold(self, name: str) -> None:
        self.db.execute("update accounts set until = ? where name = ?", (self.entry.time + 0.01, name))

    @trio_raft.command
    def crash(self) -> None:
        raise MemoryError

    @trio_raft.query
    def rows(self) -> list[tuple[Any, ...]]:
        return self.db.execute("select * from accounts order by name").fetchall()

    def next_expiry(self) -> float | None:
        return self.db.execute("select min(until) from accounts").fetchone()[0]

    def expire(self, time: float) -> None:
        self.db.execute("update accounts set until = null, luck = random() where until <= ?", (time,))


class BankWithNotes(Bank):
    migrations = [*Bank.migrations, "alter table accounts add column note default 'none'"]


class BrokenBank(Bank):
    migrations = [*Bank.migrations, "create unique index one on accounts (cents > -1)"]


class ChangedBank(Bank):
    @trio_raft.command
    def put(self, name: str, cents: int) -> int:
        return super().put(name, 2 * cents)


class Sum(trio_raft.StateMachine[int, int]):
    total = 0

    def apply(self, entry: Committed[int]) -> int:
        self.total += 100 // entry.command
        return self.total


@asynccontextmanager
async def cluster(path, make, *, learners=0, **settings):
    """Run n1 and its learners n2 and so on, each in the directory of its name.  One voter needs no election."""
    path.mkdir(exist_ok=True)
    with held_ports(1 + learners) as ports:
        first, *others = [f"127.0.0.1:{port}" for port in ports]
        settings = {"cluster_id": "c", "limits": SMALL_FILES, **settings}
        configs = [Config(node_id="n1", members={"n1": first}, data_directory=path / "n1", **settings)]
        for number, address in enumerate(others, start=2):
            name = f"n{number}"
            configs.append(Config(node_id=name, join=[first], address=address, data_directory=path / name, **settings))
        async with AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(trio_raft.open_node(each, make(each.node_id))) for each in configs]
            await nodes[0].wait_leader()
            for node, address in zip(nodes[1:], others, strict=True):
                await nodes[0].add_member(node.node_id, address, voter=False)
            yield nodes
        for each in configs:
            await until_released(each)


async def call(caller, command, **options):
    """What a caller gets, in the form of ``outcomes``."""
    try:
        return repr(command), await caller.propose(command, **options), "None"
    except trio_raft.Rejected as error:
        return repr(command), None, repr(error)


async def until(node, condition):
    while not await node.read(condition):  # noqa: ASYNC110
        await trio.sleep(0.005)


def outcomes(steps):
    return [(repr(step.command), step.result, repr(step.error)) for step in steps if step.command is not None]


def run(directory, machine, **options):
    """All steps of a replay, and how many commands it has checked."""
    with replay(directory, machine, **options) as steps:
        return list(steps), steps.checked


def contents(path):
    return {each: (each.read_bytes(), each.stat().st_mtime_ns) for each in path.rglob("*") if each.is_file()}


def state(shop):
    return shop.stock, shop.holds, shop.expired


async def record_shop(path):
    async with cluster(path, lambda _: Shop()) as [node]:
        commands = Shop.put("tea", [5]), Shop.take("nothing", 1), Shop.take("tea", 99), Shop.take("tea", 1)
        got = [await call(node, command) for command in (*commands, Shop.hold("tea"))]
        await until(node, lambda shop: not shop.holds)
        await node.verify()
        return got


async def record_bank(path, *names):
    async with cluster(path, lambda _: Bank(path / "bank.db")) as [node]:
        return [await call(node, Bank.put(name, 5)) for name in names]
