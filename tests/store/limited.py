"""A client that is limited to ``shop`` sends random and crafted requests, and must not reach ``vault`` (A7).

    python -m tests.store.limited --seeds 0:100

The client knows the names and ids of ``vault``, but none of those that contain ``SECRET``, and no value.  The requests
do not depend on the store's rules: any field may get any value of its type.
"""

import random
import sys
from collections import Counter
from contextlib import asynccontextmanager
from typing import get_args

import attrs
import trio

from tests.store.simulated import main
from tests.support import outcomes
from tests.support.scenario import limits_with
from trio_raft import PermissionDenied, RaftError, Rejected, SessionExpired, Snapshots
from trio_raft._calls.arguments import Encoded
from trio_raft._calls.session_table import encode_lifetime
from trio_raft._client.members import COMMAND
from trio_raft._types.entry import OPEN_SESSION, in_session
from trio_raft._types.rights import Rights
from trio_raft.store import InvalidArgument, StoreMachine
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.batches import batch_of, pack_commit
from trio_raft.store._format.namespaces import lease_id_in
from trio_raft.store._format.operations import AFTER_ALL_KEYS, Compare, Erase, Read, Transaction, Write, pack_operation
from trio_raft.testing import ClusterSettings, run, running_cluster

SETTINGS = ClusterSettings(
    max_clients=10,
    limits=limits_with(max_command_bytes="64KiB", max_frame_body="128KiB"),
    snapshots=Snapshots(threshold_entries=100, trailing_entries=0, pinned_entries=0, chunk_bytes=4096),
)
COMMANDS, QUERIES = get_args(v4.Command), get_args(v4.Query)
LONG, STAMP, SECRET = 100_000.0, bytes(16), "SECRET"
REQUESTS = 600

# ---------------------------------------------------------------------------------------------- clients


@asynccontextmanager
async def limited_client(cluster, namespace="shop", *, may_write=True, at="", name=""):
    """A bare client, which adds no prefix.  ``at``: the only member that it can reach."""
    async with cluster.open_client(name := name or f"{namespace} {len(cluster.client_names)}") as client:
        cluster.network.certificates[name] = Rights(namespace, may_write).uri
        for member in cluster.ids:
            if at and member != at:
                cluster.network.refuse(member, source=name)
        yield client


async def send(client, command_id, data=b""):
    """Send one copy of a command with any header.  Returns its settled call."""
    call = await client._members.submit(COMMAND, False, in_session(command_id, data))
    await call.wait()
    return call


def sessions_of(cluster, member):
    """By their ids."""
    return {each[:2]: each[2:] for each in cluster.nodes[member]._server.sessions.capture()}


async def caught_up(cluster):
    await cluster.wait_leader()
    for node in filter(None, cluster.nodes.values()):
        await cluster.until(lambda node=node: node.leader, "a leader at each member")
        await node.barrier()


# ---------------------------------------------------------------------------------------------- calls


def examples(prefix):
    """One of each class that a limited client may send.  Every field that names something has the prefix."""
    key, lease, lock, queue, worker = (prefix + name for name in ("key", "lease", "lock", "queue", "process-1"))
    start, end, number = prefix + "a", prefix + "z", lease_id_in(prefix, 7)
    group, last_runs = prefix + "group", v4.LastRunsV4(lock, 60.0, [(60.0, 60.0, 120.0)])
    commit = [v1.DeleteV1(key)], {key: b""}, lease, lease
    pages = v1.StoreListV1, v2.StoreQueuesV2, v2.StoreLocksV2, v3.StoreSchedulesV3, v3.StoreSizesV3
    return [
        v1.PutV1(key, b"\1", None, lease),
        v1.DeleteV1(key),
        v1.AddV1(key, 1),
        v2.AddV2(key, 1, LONG),
        v1.PushV1(queue, b"\1"),
        v2.PushV2(queue, b"\1", 0.0),
        v1.StoreCommitV1(*commit),
        v2.StoreCommitV2(*commit),
        batch_of([pack_commit(v2.StoreCommitV2(*commit))]),
        v2.StoreDeletePrefixV2(prefix, start, False, lease),
        v1.StoreGetV1(key),
        v2.StoreGetV2(key),
        v2.StoreGetsV2([key]),
        v1.StoreWatchV1(prefix, STAMP, False),
        *(kind(prefix, start, 100) for kind in pages),
        v3.StoreSharesV3(True, prefix, start, ""),
        v1.StoreLeaseV1(lease, LONG),
        v1.StoreRenewV1(lease),
        v1.StoreGrantV1(lease),
        v1.StoreReleaseV1(lease, 5.0, True),
        v2.StoreReleaseV2(lease, 5.0, outcomes.FAILED, b""),
        v2.StoreEndV2(lease),
        v1.StoreLockV1(lease, LONG, lock, 1, b"\1", True),
        v2.StoreLockV2(lease, LONG, lock, 1, b"\1", True),
        v1.StoreHoldersV1(lock),
        v2.StoreEndLockV2(lock, STAMP),
        v3.StoreClaimV3(lock, lease, "run", b"\1", LONG),
        v3.StoreEndRunV3(lock, "run", outcomes.DONE, b"", 0.0, 0.0),
        v3.StoreRepairScheduleV3(lock, False),
        v3.StoreDueV3(lock),
        v4.StoreLockGroupV4(group, LONG, b"\1", 0, 2, 0, [prefix + "shared"], [lock]),
        v4.StoreGroupNewsV4(group, -1),
        last_runs,
        v4.StoreLastRunsV4([last_runs]),
        v1.StoreLengthV1(queue),
        v2.StoreJobsV2(queue, "", 100),
        v1.StoreTakeV1(lease, LONG, queue),
        v2.StoreTakeV2(lease, LONG, queue, True, 1, 0.0),
        v3.StoreWorkV3(worker, queue, LONG, 1, 0.0, b"\1", 0, 1, False, [], [], []),
        v3.StoreJobV3(STAMP, prefix),
        v3.StoreRepairJobV3(STAMP, True, prefix),
        v2.StoreNumberedLeaseV2(number, int(LONG)),
        v2.StoreKeepAliveV2(number),
        v2.StoreTimeToLiveV2(number, True),
        Read(key, end),
        Write(key, b"1", number, True),
        Erase(key, end, True),
        Compare(key, "version", ">", 0, end),
        Transaction([Compare(key, "version", ">", 0)], [Read(key)], [Read(key)]),
        v2.StoreTransactV2(pack_operation(Read(key))),
        v2.StoreReadV2([pack_operation(Read(key))]),
        v2.StoreChangesV2(start, end, 2, True, False),
        v2.StoreRevokeV2(number),
        v2.StoreUrlsV2(),
        v4.StoreFormatV4(),
        v4.StoreUsageV4(prefix, 100),
        v4.StoreNumberedLeasesV4(prefix),
    ]


WHOLE_STORE = [
    v1.StoreQuotaV1(1),
    v2.StoreQuotaV2(1),
    v1.StoreUsageV1(),
    v2.StoreAnnounceV2("n1", "http://n1"),
    v2.StoreRepairJobV2(STAMP, True),
    v3.StoreRestoredV3(),
    v4.StoreRestoredV4(),
    v4.StoreCalendarV4(1, LONG, 1.0),
    v4.StoreNamespacesV4(["shop"]),
    v4.StoreBlockV4("vault", True),
    v4.StoreUnblockV4("shop"),
    v4.StoreBlocksV4(),
]


def calls_with(part):
    """The commands and queries that carry a change or an operation, each time behind one that is inside ``shop``."""
    if isinstance(part, v2.ChangeV2):
        first = v1.DeleteV1("shop/first")
        fields = [first, part], {}, "", ""
        commits = v2.StoreCommitV2([first], {}, "", ""), v2.StoreCommitV2(*fields)
        old = [v1.StoreCommitV1(*fields)] if type(part) in get_args(v1.ChangeV1) else []
        return [*old, commits[1], batch_of([*map(pack_commit, commits)])]
    if isinstance(part, v4.LastRunsV4):
        return [v4.StoreLastRunsV4([v4.LastRunsV4("shop/first", 0.0, []), part])]
    if not isinstance(part, Read | Write | Erase | Compare | Transaction):
        return [part]
    first = Read("shop/first")
    inner = Transaction([Compare("shop/first", "version", "==", 0), part]) if isinstance(part, Compare) else part
    # Without comparisons, ``failure`` never runs.
    nested = (
        Transaction([], [first, Transaction([], [first, inner])]),
        Transaction([], [], [Transaction([], [], [inner])]),
    )
    packed = [*map(pack_operation, (inner, *nested))]
    reads = (
        [] if isinstance(part, Write | Erase) else [v2.StoreReadV2([pack_operation(first), each]) for each in packed]
    )
    return [*map(v2.StoreTransactV2, packed), *reads]


async def fill(client, prefix):
    """Make everything that ``examples`` names, and a secret twin of it.  Returns the ids of the jobs and the tokens."""
    value, ids = b"\xa6" + SECRET.encode(), []
    for base, number in (prefix, lease_id_in(prefix, 7)), (prefix + "b" + SECRET, lease_id_in(prefix, 8)):
        key, lease, lock, queue, worker = (base + name for name in ("key", "lease", "lock", "queue", "process-1"))
        ids += (await client.propose(v2.StoreLockV2(lease, LONG, lock, 1, value, True)))[:1]
        pushes = [*[v1.PushV1(queue, value)] * 3, v1.PushV1(queue + v1.FAILED, value)]
        ids += (await client.propose(v2.StoreCommitV2([v1.PutV1(key, value, None, lease), *pushes], {}, "", "")))[2:]
        await client.propose(v2.StoreTakeV2(base + "taker", LONG, queue, True, 5, 0.0))
        await client.propose(v3.StoreWorkV3(worker, queue, LONG, 5, 0.0, value, 0, 1, False, [], [], []))
        await client.propose(v3.StoreClaimV3(lock, lease, "run", value, LONG))
        await client.propose(v4.StoreLockGroupV4(base + "group", LONG, value, 0, 1, 0, [], [base + "shared"]))
        await client.propose(v2.StoreNumberedLeaseV2(number, int(LONG)))
        await client.propose(v2.StoreTransactV2(pack_operation(Write(key + SECRET, value, number))))
    return ids


# ---------------------------------------------------------------------------------------------- the seeded run


def state_outside(machine):
    """All that does not belong to ``shop``."""
    state = machine._state

    def is_outside(name):
        return not name.removeprefix(v3.STARTED).removeprefix("/").startswith("shop/")

    return {
        "keys": {
            key: (record, state.keys.owners.get(key)) for key, record in state.keys.records.items() if is_outside(key)
        },
        "jobs": [(job, state.leases.jobs.takers.get(job[2])) for job in state.jobs.capture() if is_outside(job[0])],
        "leases": {
            each.id: attrs.astuple(each)
            for each in state.leases.by_id.values()
            if is_outside(each.id) or is_outside(each.name or each.id)
        },
        "numbered": {
            id_: each
            for id_, each in state.numbered.by_id.items()
            if id_[:4] != lease_id_in("shop/", 0).to_bytes(8)[:4]
        },
        "schedules": {name: each for name, each in state.schedules.by_name.items() if is_outside(name)},
        "groups": {id_: attrs.astuple(each) for id_, each in state.groups.by_id.items() if is_outside(id_)},
        "run histories": {name: each for name, each in state.schedules.histories.items() if is_outside(name)},
        "told starts": {name: each for name, each in state.schedules.told_starts.items() if is_outside(name)},
        "settings": (state.quota, dict(state.urls), state.schedules.calendar),
    }


class Requests:
    def __init__(self, seed, client, ids, sessions):
        self.draw, self.client, self.sessions = random.Random(seed), client, sessions
        self.session, self.sequence, self.counts = None, 0, Counter()
        self.inside, self.outside = examples("shop/"), examples("vault/") + examples("/shop/") + WHOLE_STORE
        names = "", "key", "lease", "lock", "queue", "queue/failed", "failed", "taker", "process-1", "process-1.3", "z"
        names += "group", "shared"
        texts = [prefix + name for prefix in ("shop/", "shop/", "vault/", "vault/", "/shop/", "shop") for name in names]
        texts += ["", "\0", "shop0", "shop0\0", "shop/../vault/key", "vault/process-shop/", "shop/-", AFTER_ALL_KEYS]
        numbers = [-1, *range(12), *(lease_id_in(each, 7) for each in ("vault/", "shop/")), lease_id_in("vault/", 8)]
        self.values = {
            str: texts,
            bytes: [b"", STAMP, *ids],
            int: numbers,
            bool: [False, True],
            float: [0.0, 5.0, LONG],
        }

    def varied(self, part):
        """With another value in one field, at any depth."""
        draw = self.draw
        if attrs.has(type(part)):
            names = [*attrs.fields_dict(type(part))]
            name = names and draw.choice(names)
            return attrs.evolve(part, **{name: self.varied(getattr(part, name))}) if name else part
        if isinstance(part, list):
            return [*part, self.varied(draw.choice(part))] if part else draw.sample(range(12), 6)
        if isinstance(part, dict):
            return {draw.choice(self.values[str]): b""}
        return draw.choice(self.values.get(type(part), [None, *self.values[str]]))

    def call(self):
        """Returns a call and its bytes."""
        draw, codecs = self.draw, self.client._codecs
        while True:
            part = draw.choice(self.inside if draw.random() < 0.8 else self.outside)
            for _ in range(draw.choice([0, 1, 1, 2, 3])):
                part = self.varied(part)
            if isinstance(part, v1.PutV1) and draw.random() < 0.3:
                part = attrs.evolve(part, value=bytes(40_000))
            try:
                call = draw.choice(calls_with(part))
                data = bytearray((codecs.commands if type(call) in COMMANDS else codecs.questions).encode(call))
            except (InvalidArgument, TypeError, ValueError):
                continue
            if draw.random() < 0.1:
                data[draw.randrange(min(len(data), 200))] = draw.randrange(256)
            return call, bytes(data)

    async def make_one(self):
        """Returns the answer."""
        draw, (call, data) = self.draw, self.call()
        if self.session is None:
            owner = draw.choice([b"", b"vault", b"\0" * 200])
            opened = await send(self.client, OPEN_SESSION, encode_lifetime(3600) + owner)
            self.session, self.sequence = (opened.index, opened.term), 0
        if type(call) in QUERIES:
            return await self.client.query(Encoded(data))
        if draw.random() < 0.75:
            self.sequence += 1
            return (await send(self.client, (*self.session, self.sequence, self.sequence - 1), data)).outcome()
        self.counts["forged headers"] += 1
        index, term = draw.choice(self.sessions)
        index = draw.choice([index, index, index, 0, self.session[0] + draw.randrange(1, 200), (1 << 64) - 1])
        header = index, term + draw.choice([0, 0, 0, 1]), draw.choice([0, 0, 1, 2, 20, 9999]), draw.choice([0, 1, 5000])
        if draw.random() < 0.1:
            self.session = None
        return (await send(self.client, header, data)).outcome()

    async def make(self, count):
        for _ in range(count):
            answer, outcome = None, "waited"
            with trio.move_on_after(0.2):
                try:
                    answer, outcome = await self.make_one(), "served"
                except (RaftError, ValueError) as error:
                    kinds = PermissionDenied, SessionExpired, Rejected, RaftError, ValueError
                    answer, outcome = (error, str(error)), next(k.__name__ for k in kinds if isinstance(error, k))
            self.counts[outcome] += 1
            assert SECRET not in repr(answer), f"an answer tells of the vault: {answer!r:.500}"


async def _run(seed):
    limits = attrs.evolve(SETTINGS.limits, max_frame_body="8MiB", segment_bytes="16MiB")  # Any answer must fit.
    async with (
        running_cluster(StoreMachine, attrs.evolve(SETTINGS, limits=limits), seed=seed) as cluster,
        limited_client(cluster, "vault") as vault,
        cluster.open_client("operator") as operator,
        limited_client(cluster, at="n1" if seed % 2 else "") as shop,
    ):
        ids = await fill(vault, "vault/")
        await fill(operator, "")
        for client in vault, operator:
            await client.propose(v2.StoreCommitV2([], {}, "", ""), key=await client.new_key())
        await caught_up(cluster)
        state, sessions = state_outside(cluster.machines["n1"]), sessions_of(cluster, "n1")
        requests = Requests(seed, shop, ids, [*sessions])

        await requests.make(REQUESTS // 3)
        await cluster.kill(lost := (await cluster.wait_leader()).node_id)
        cluster.heal()
        await requests.make(REQUESTS // 3)
        await (await cluster.wait_leader()).snapshot()
        await cluster.start(lost)
        await caught_up(cluster)
        await cluster.leader().transfer_leadership(lost)
        await requests.make(REQUESTS // 3)

        await caught_up(cluster)
        for member, machine in cluster.machines.items():
            for what, found in state_outside(machine).items():
                assert found == state[what], f"the {what} outside have changed at {member}"
            for session, found in sessions_of(cluster, member).items():
                assert found == sessions[session] if session in sessions else found[-1] == "shop", f"session {session}"
            assert sessions.keys() <= sessions_of(cluster, member).keys(), "a session outside has ended"
        return requests.counts


def run_seed(seed):
    """Raises AssertionError and SimulationFailed.  Returns how often each outcome happened."""
    return run(lambda: _run(seed), seed=seed)


if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
