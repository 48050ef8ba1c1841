"""Opening a store: as a member, as a client, or on a node or client that the program has."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from typing import Any

import attrs
import trio

from trio_raft import TLS, Client, Config, Node, NoLeader, Snapshots, Timeouts, open_client, open_node
from trio_raft.store._holding import RETRY_SECONDS, Calls
from trio_raft.store._machine import StoreMachine
from trio_raft.store._store import Store

SNAPSHOTS = Snapshots(threshold_entries=500_000, threshold_bytes=128 << 20)
"""In place of the defaults, with which a large store would write snapshots most of the time."""


def with_store_thresholds(given: Snapshots) -> Snapshots:
    """These settings, with the store's thresholds unless one of the two was set."""
    default = Snapshots()
    if (given.threshold_entries, given.threshold_bytes) != (default.threshold_entries, default.threshold_bytes):
        return given
    return attrs.evolve(given, threshold_entries=SNAPSHOTS.threshold_entries, threshold_bytes=SNAPSHOTS.threshold_bytes)


@asynccontextmanager
async def open_store(place: Config | str | os.PathLike[str]) -> AsyncIterator[Store]:
    """Run a member of a store during a block.

    ``place``: the member's settings; or a data directory, for a store of one node that serves only this program.  That
    one is the member ``n1`` of the cluster ``store``: open it with such settings to serve clients, or to add members.

    Raises the errors of ``open_node``.  Cancelled: the node is closed at once.
    """
    _require_trio("open_store")
    if isinstance(place, Config):
        config = place
    else:
        # Any port, so that several stores can run on one machine.
        members = {"n1": "127.0.0.1:7101"}
        config = Config(node_id="n1", cluster_id="store", members=members, listen="127.0.0.1:0", data_directory=place)
    config = attrs.evolve(config, snapshots=with_store_thresholds(config.snapshots))
    async with open_node(config, StoreMachine()) as node, use_store(node, timeouts=config.timeouts) as store:
        yield store


@asynccontextmanager
async def connect_store(
    members: Mapping[str, str] | Sequence[str] = "127.0.0.1:7101",
    cluster_id: str = "store",
    *,
    tls: TLS | None = None,
    insecure: bool = False,
    timeouts: Timeouts | None = None,
) -> AsyncIterator[Store]:
    """Use a store from outside its cluster during a block.  Arguments and errors: as for ``open_client``.

    The defaults reach ``trio-raft serve`` on this machine.
    """
    _require_trio("connect_store")
    opening = open_client(members, cluster_id, StoreMachine, tls=tls, insecure=insecure, timeouts=timeouts)
    async with opening as client, use_store(client) as store:
        yield store


@asynccontextmanager
async def use_store(
    source: Node[StoreMachine] | Client[StoreMachine], *, timeouts: Timeouts | None = None
) -> AsyncIterator[Store]:
    """The store on a node or client of a ``StoreMachine``, for example a simulated one.  ``timeouts``: the node's."""
    node = source if isinstance(source, Node) else None
    body_error: BaseException | None = None
    async with nullcontext(source) if node is None else node.session() as writer, trio.open_nursery() as nursery:
        calls = Calls(writer.propose, source.query, nursery)
        if node is not None:
            patience = (timeouts or Timeouts()).replication_stall_timeout
            calls = Calls(partial(_retry, patience, calls.propose), partial(_retry, patience, calls.query), nursery)
        try:
            yield Store(calls, source)
        except BaseException as error:
            body_error = error  # Raised below, so that it is in no group.
        # Shielded, or a cancel from outside would end the renewals first, and replace the error.
        nursery.cancel_scope.shield = True
        nursery.cancel_scope.cancel()
    if body_error is not None:
        raise body_error


def _require_trio(function: str) -> None:
    if not trio.lowlevel.in_trio_task():
        raise RuntimeError(f"trio_raft.store.{function} needs Trio. Under asyncio, use trio_raft.aio.{function}")


async def _retry(patience: float, call: Callable[[Any], Awaitable[Any]], argument: object) -> Any:
    """Wait for a leader as long as a client does."""
    waited = 0.0
    while True:
        began = trio.current_time()
        try:
            return await call(argument)
        except NoLeader as error:
            if trio.current_time() - began > patience:
                waited = 0.0  # A query has waited under a leader meanwhile, so this is another outage.
            waited += error.waited + RETRY_SECONDS
            if waited >= patience:
                raise NoLeader(waited, error.why) from None
            await trio.sleep(RETRY_SECONDS)
