"""The list of all measurements, each with its defaults."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial

import attrs

from . import (
    bursts,
    certificates,
    clients,
    costs,
    crowd,
    embedded,
    failover,
    fleet,
    gateway,
    gateway_watchers,
    nodes,
    overview,
    reads,
    replicated,
    schedules,
    sqlite,
    store,
    store_size,
    store_steady,
    subscribers,
    workers,
)
from .interleaving import Plan, Results
from .queue_peers import ARQ, PGQUEUER
from .systems import ETCD, HASHICORP, SKELETON, SUBJECT, System
from .tables import Row, medians, print_table


def _as_given(system: System) -> System:
    return system


def _all_rows(rows: list[Row]) -> list[Row]:
    """For measurements in which a median would hide the important row."""
    return rows


@attrs.frozen(kw_only=True)
class Measure:
    """One kind of measurement."""

    summary: str
    measure: Callable[[Plan, Results], Awaitable[None]]
    summarise: Callable[[list[Row]], list[Row]]
    """Makes the rows of the table from the rows of all rounds."""
    columns: Mapping[str, str]
    systems: Sequence[System]
    adapt: Callable[[System], System] = _as_given
    """Gives a system the programs that this measurement needs."""
    callers: Sequence[int] = (1,)
    loads: Sequence[str] = ()
    """Those among which ``--loads`` chooses."""
    takes_baseline: bool = False
    takes_several_baselines: bool = False
    takes_cluster_options: bool = False
    """``--members``, ``--sync-ms`` and ``--round-trip-ms``."""
    rounds: int = 4
    seconds: float = 2.0
    show: Callable[[Sequence[Row], Mapping[str, str]], None] = print_table


MEASURES = {
    "overview": Measure(
        summary="the store beside etcd, and embedded writes beside hashicorp/raft and the skeleton, in Markdown",
        measure=overview.measure,
        summarise=overview.summarise,
        columns=overview.COLUMNS,
        systems=(SUBJECT, ETCD, HASHICORP, SKELETON),
        callers=(1, 16, 64, 256, 1024),
        loads=store.LOADS,
        takes_baseline=True,
        takes_cluster_options=True,
        rounds=3,
        show=overview.show,
    ),
    "clients": Measure(
        summary="a client in its own process beside embedded callers and etcd's client, with goals; ignores --callers",
        measure=clients.measure,
        summarise=clients.summarise,
        columns=clients.COLUMNS,
        systems=(SUBJECT, ETCD),
        rounds=5,
        seconds=1.0,
    ),
    "replicated": Measure(
        summary="a Replicated class beside a hand-written machine and PySyncObj, and with --keys entries, with goals",
        measure=replicated.measure,
        summarise=replicated.summarise,
        columns=replicated.COLUMNS,
        systems=(SUBJECT, replicated.PYSYNCOBJ),
        loads=replicated.LOADS,
        takes_baseline=True,
        rounds=3,
        seconds=1.0,
    ),
    "sqlite": Measure(
        summary="ReplicatedSQLite beside dqlite: inserts, reads and a long query; databases of --mebibytes; with goals",
        measure=sqlite.measure,
        summarise=sqlite.summarise,
        columns=sqlite.COLUMNS,
        systems=(SUBJECT, sqlite.DQLITE),
        adapt=sqlite.with_database,
        callers=(1, 64),
        loads=(*sqlite.LOADS, sqlite.ROUTES),
        takes_baseline=True,
        takes_cluster_options=True,
        rounds=3,
        seconds=1.0,
    ),
    "reads": Measure(
        summary="reads of a database and a class: by nodes and clients, on the leader and a follower, in all styles",
        measure=reads.measure,
        summarise=reads.summarise,
        columns=reads.COLUMNS,
        systems=(SUBJECT,),
        callers=(1, 64),
        loads=reads.LOADS,
        takes_baseline=True,
        rounds=3,
        seconds=0.3,
    ),
    "subscribers": Measure(
        summary="writes that publish, with 1,000 subscribers and without; a message's delay; idle CPU time; with goals",
        measure=subscribers.measure,
        summarise=subscribers.summarise,
        columns=subscribers.COLUMNS,
        systems=(SUBJECT,),
        callers=(1, 64),
        loads=subscribers.LOADS,
        takes_baseline=True,
        rounds=1,
        seconds=1.0,
    ),
    "bursts": Measure(
        summary="many subscribers at once, overload of a database and of the store beside etcd; ignores --callers",
        measure=bursts.measure,
        summarise=bursts.summarise,
        columns=bursts.COLUMNS,
        systems=(SUBJECT, ETCD),
        adapt=bursts.without_go_client,
        loads=bursts.LOADS,
        takes_baseline=True,
        takes_several_baselines=True,
        rounds=1,
        seconds=1.0,
        show=bursts.show,
    ),
    "embedded": Measure(
        summary="a node beside busy threads, point reads beside dqlite, lone writes; with goals; ignores --callers",
        measure=embedded.measure,
        summarise=embedded.summarise,
        columns=embedded.COLUMNS,
        systems=(SUBJECT, sqlite.DQLITE, HASHICORP),
        loads=embedded.LOADS,
        takes_baseline=True,
        takes_several_baselines=True,
        rounds=11,
        seconds=0.3,
    ),
    "costs": Measure(
        summary="syncs and round trips of a call, on slow disks and long links, with goals; ignores --callers",
        measure=costs.measure,
        summarise=costs.summarise,
        columns=costs.COLUMNS,
        systems=(SUBJECT,),
        loads=tuple(costs.LOADS),
        takes_baseline=True,
        rounds=3,
        seconds=1.0,
    ),
    "store": Measure(
        summary="writes, gets, locks, watches and jobs of the store beside etcd; --loads chooses among them",
        measure=store.measure,
        summarise=store.summarise,
        columns=store.COLUMNS,
        systems=(SUBJECT, ETCD),
        callers=(store.CALLERS,),
        loads=store.LOADS,
        takes_baseline=True,
        takes_cluster_options=True,
    ),
    "fleet": Measure(
        summary="many connections, plain Python, mirrors and idle clients beside etcd, with goals; ignores --callers",
        measure=fleet.measure,
        summarise=fleet.summarise,
        columns=fleet.COLUMNS,
        systems=(SUBJECT, ETCD),
        loads=fleet.LOADS,
        takes_baseline=True,
        takes_cluster_options=True,
        rounds=3,
        seconds=1.0,
    ),
    "crowd": Measure(
        summary="--callers clients with TLS, a lease and a mirror: idle, and when the leader is killed, with goals",
        measure=crowd.measure,
        summarise=crowd.summarise,
        columns=crowd.COLUMNS,
        systems=(SUBJECT,),
        loads=crowd.LOADS,
        callers=(crowd.CLIENTS,),
        takes_baseline=True,
        rounds=5,
        seconds=1.0,
    ),
    "schedules": Measure(
        summary="cron schedules in several processes: idle, all due at once, and at the store's limit, with goals",
        measure=schedules.measure,
        summarise=schedules.summarise,
        columns=fleet.COLUMNS,
        systems=(SUBJECT,),
        loads=schedules.LOADS,
        takes_baseline=True,
        rounds=3,
        seconds=1.0,
    ),
    "certificates": Measure(
        summary="the store over TLS, with a full and with a limited certificate, with goals",
        measure=certificates.measure,
        summarise=certificates.summarise,
        columns=certificates.COLUMNS,
        systems=(SUBJECT,),
        callers=(1, 64),
        takes_baseline=True,
        rounds=21,
        seconds=0.4,
    ),
    "gateway": Measure(
        summary="puts and ranges by HTTP and JSON at a leader and a follower, beside etcd's own gateway, with goals",
        measure=gateway.measure,
        summarise=gateway.summarise,
        columns=gateway.COLUMNS,
        systems=(SUBJECT, ETCD),
        adapt=gateway.with_gateway,
        takes_baseline=True,
        takes_cluster_options=True,
        callers=(gateway.CALLERS,),
    ),
    "gateway-watchers": Measure(
        summary="renewals and events while --watchers reconnect and --stalled do not read, beside etcd, with goals",
        measure=gateway_watchers.measure,
        summarise=gateway_watchers.summarise,
        columns=gateway_watchers.COLUMNS,
        systems=(SUBJECT, ETCD),
        adapt=partial(gateway.with_gateway, driver=gateway_watchers.DRIVER),
        callers=(gateway.CALLERS,),
    ),
    "workers": Measure(
        summary="a worker's jobs per second beside arq and pgqueuer, the time to a job's start, and memory, with goals",
        measure=workers.measure,
        summarise=workers.summarise,
        columns=workers.COLUMNS,
        systems=(SUBJECT, ARQ, PGQUEUER),
        callers=workers.CONCURRENCIES,
        takes_baseline=True,
        rounds=3,
        seconds=1.0,
    ),
    "store-jobs": Measure(
        summary="jobs per second and a snapshot in a queue of --keys jobs, with goals; ignores --callers",
        measure=partial(store_size.measure, content=store_size.JOBS),
        summarise=store_size.summarise,
        columns=store_size.COLUMNS,
        systems=(SUBJECT,),
        rounds=1,
        seconds=1.0,
    ),
    "store-size": Measure(
        summary="memory, puts, a snapshot and a mass expiry in a store of --keys keys, with goals; ignores --callers",
        measure=store_size.measure,
        summarise=store_size.summarise,
        columns=store_size.COLUMNS,
        systems=(SUBJECT,),
        rounds=1,
        seconds=1.0,
    ),
    "store-steady": Measure(
        summary="memory of the members in each minute of a mixed load, with --rate operations per second for --minutes",
        measure=store_steady.measure,
        summarise=_all_rows,
        columns=store_steady.COLUMNS,
        systems=(SUBJECT,),
        callers=(store.CALLERS,),
        rounds=1,
        show=store_steady.show,
    ),
    "nodes": Measure(
        summary="processor time of the leader per command with 3, 5 and 7 nodes",
        measure=nodes.measure,
        summarise=partial(medians, keys=nodes.KEYS),
        columns=nodes.COLUMNS,
        systems=(SUBJECT,),
        callers=(64,),
    ),
    "failover": Measure(
        summary="time from SIGKILL of the leader to the next accepted write; each round is one trial",
        measure=failover.measure,
        summarise=failover.summarise,
        columns=failover.COLUMNS,
        systems=(SUBJECT, HASHICORP, ETCD),
        rounds=10,
    ),
    "failover-silent": Measure(
        summary="the same from SIGSTOP of the leader, which only a timeout reveals",
        measure=partial(failover.measure, silent=True),
        summarise=failover.summarise,
        columns=failover.COLUMNS,
        systems=(SUBJECT, HASHICORP, ETCD),
        rounds=10,
    ),
}
