"""Under a steady load, no member's count of objects grows: python -m tests.processes.growth

Three members of each kind of machine run in processes of their own.  In each round, the leader, one follower and a new
client write and read.  The other follower only applies.  All compare their digests, take a snapshot, and count.

The state does not grow, and the warm-up fills the bounded buffers.  The exit status is 1 if a member has grown.
"""

import argparse
import gc
import json
import multiprocessing
import operator
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import reduce
from itertools import pairwise
from pathlib import Path

import attrs
import trio

import trio_raft
from tests.support.disk import allocate_segments
from tests.support.ports import held_ports
from trio_raft._runtime import event_hub
from trio_raft.store import connect_store, open_store
from trio_raft.store._machine import history

KINDS = ("store", "class", "database", "hand-written")
KEYS = 20
TABLES = 40
DIGESTS = 2
WARM_UP_ROUNDS = 12
PATIENCE_SECONDS = 120

ALLOWED = {"objects": 450, "blocks": 700}
"""In each quarter of a run of any length.  The allocator's blocks include untracked objects, such as bytes.

A database needs this much while its pool of readers fills."""


class Values(trio_raft.Replicated):
    values: dict[int, int] = {}

    @trio_raft.command
    def put(self, key: int, value: int) -> int:
        if value < 0:
            raise trio_raft.Rejected("negative")
        self.values[key] = value
        return value

    @trio_raft.query
    def get(self, key: int) -> int:
        return self.values[key]


class Tables(trio_raft.ReplicatedSQLite):
    migrations = ("".join(f"create table t{each} (key integer primary key, value);" for each in range(TABLES)),)

    @trio_raft.command
    def put(self, key: int, value: int) -> int:
        self.db.execute("replace into t0 values (?, ?)", [key, value])
        if value < 0:
            raise trio_raft.Rejected("negative")
        return value

    @trio_raft.query
    def get(self, key: int) -> int:
        return self.db.execute("select value from t0 where key = ?", [key]).fetchone()[0]


@attrs.frozen
class Put:
    key: int
    value: int


class HandWritten(trio_raft.StateMachine[Put, int]):
    put = Put
    get = int

    def __init__(self):
        self.values = [0] * KEYS

    def apply(self, entry):
        if entry.command.value < 0:
            raise trio_raft.Rejected("negative")
        self.values[entry.command.key] = entry.command.value
        return entry.command.value

    def query(self, question: int) -> int:
        return self.values[question]

    def snapshot(self):
        return [json.dumps(self.values).encode()]

    def restore(self, state):
        self.values = json.loads(b"".join(state))

    def state_digest(self):
        return tuple(self.values)


MACHINES = {"class": Values, "database": Tables, "hand-written": HandWritten}


# ------------------------------------------------------------------------------------ the load


async def load(kind, caller, value):
    """Calls that share batches, and then lone ones."""
    async with trio.open_nursery() as nursery:
        for key in range(KEYS):
            nursery.start_soon(write_and_read, kind, caller, key, value)
    if kind == "store":
        async with caller.lock(f"lock-{value}"):
            await caller.push("jobs", value)
        async with caller.take("jobs"):
            await caller.delete("0")
    else:
        with suppress(trio_raft.Rejected):
            await caller.propose(MACHINES[kind].put(0, -1))


async def write_and_read(kind, caller, key, value):
    if kind == "store":
        await caller.put(str(key), value)
        assert value == (await caller.get(str(key))).value
    else:
        await caller.propose(MACHINES[kind].put(key, value))
        assert value == await caller.query(MACHINES[kind].get(key))


async def load_as_client(kind, members, value):
    opening = connect_store(members, kind) if kind == "store" else trio_raft.open_client(members, kind, MACHINES[kind])
    async with opening as client:
        await load(kind, client, value)


# ------------------------------------------------------------------------------------ a member's process


def run_member(kind, name, members, home, pipe):
    allocate_segments()
    # These would take up to a thousand rounds to fill.
    event_hub.RECENT_EVENTS = 10
    history.HISTORY_BYTES = 128 << 10
    history.BLOCK_BYTES = 8 << 10
    config = trio_raft.Config(
        node_id=name,
        cluster_id=kind,
        members=members,
        data_directory=Path(home, name),
        max_clients=10,
        timeouts=trio_raft.Timeouts(heartbeat_timeout=3, election_timeout=3, loop_blocked_threshold=10),
        snapshots=trio_raft.Snapshots(trailing_entries=100),
    )
    gc.freeze()  # A census need not walk through the modules.
    trio.run(serve, kind, config, pipe)


async def serve(kind, config, pipe):
    async with open_member(kind, config) as (node, caller):
        while True:
            await trio.lowlevel.wait_readable(pipe)
            match pipe.recv():
                case ["leader"]:
                    pipe.send(await node.wait_leader())
                case ["load", value]:
                    await load(kind, caller, value)
                    for _ in range(DIGESTS):
                        await node.verify()
                    pipe.send(None)
                case ["count"]:
                    await node.snapshot()
                    pipe.send(census())


@asynccontextmanager
async def open_member(kind, config):
    """Yields the node, and what takes the calls."""
    if kind == "store":
        async with open_store(config) as store:
            yield store.node, store
    else:
        arguments = [config.data_directory / "database.db"] if kind == "database" else []
        async with trio_raft.open_node(config, MACHINES[kind](*arguments)) as node:
            yield node, node


def census():
    """The measures of ``ALLOWED``, and the objects of each type."""
    sys._clear_type_cache()  # It keeps up to 4,096 names.
    gc.collect()
    blocks = sys.getallocatedblocks()
    types = Counter(map(type, gc.get_objects()))
    counts = Counter(objects=types.total(), blocks=blocks)
    for kind, count in types.items():
        counts[kind.__qualname__] += count
    return counts


# ------------------------------------------------------------------------------------ the check


@contextmanager
def cluster(kind):
    """Yields the members' addresses, and their pipes."""
    context = multiprocessing.get_context("spawn")
    with tempfile.TemporaryDirectory() as home, held_ports(3) as ports, ExitStack() as processes:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
        pipes = {}
        for name in members:
            pipes[name], theirs = context.Pipe()
            process = context.Process(target=run_member, args=(kind, name, members, home, theirs))
            process.start()
            theirs.close()
            processes.callback(process.join)
            processes.callback(process.kill)
        yield members, pipes


def ask(pipe, *request):
    pipe.send(request)
    assert pipe.poll(PATIENCE_SECONDS), f"no answer to {request}"
    return pipe.recv()


def measure(kind, rounds):
    """For each member's role, its census after each round that follows the warm-up."""
    with cluster(kind) as (members, pipes):
        leader = ask(pipes["n1"], "leader")
        busy, idle = (name for name in members if name != leader)
        roles = {"leader": leader, "busy follower": busy, "idle follower": idle}
        counts = {role: [] for role in roles}
        for value in range(WARM_UP_ROUNDS + rounds):
            trio.run(load_as_client, kind, [members[leader]], value)
            for name in (leader, busy):
                ask(pipes[name], "load", value)
            for role, name in roles.items():
                counts[role].append(ask(pipes[name], "count"))
    return {role: series[WARM_UP_ROUNDS:] for role, series in counts.items()}


def growth_in(series):
    """The least growth from a quarter of the rounds to the next.  A leak goes on, but a pool grows only now and then.

    A quarter's least counts leave out what is only in flight.
    """
    size = len(series) // 4
    quarters = [least(series[number * size :][:size]) for number in range(4)]
    return least(later - earlier for earlier, later in pairwise(quarters))


def least(counters):
    return reduce(operator.and_, counters)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.processes.growth", description=__doc__.partition(":")[0])
    parser.add_argument("--machine", choices=KINDS, help="default: each")
    parser.add_argument("--rounds", type=int, default=20, help="after the warm-up; default: 20")
    options = parser.parse_args()
    if options.rounds < 4:
        parser.error("it takes at least 4 rounds")
    status = 0
    for kind in [options.machine] if options.machine else KINDS:
        for role, series in measure(kind, options.rounds).items():
            growth = growth_in(series)
            verdict = "steady"
            if any(growth[name] > allowed for name, allowed in ALLOWED.items()):
                verdict = "GROWS"
                status = 1
            details = ", ".join(f"+{count} {name}" for name, count in growth.most_common(6))
            print(f"{kind}, {role}: {verdict} ({details or 'nothing more'})", flush=True)  # noqa: T201
    return status


if __name__ == "__main__":
    sys.exit(main())
