"""How a command reaches a store, and how long it waits for it."""

import argparse
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, NamedTuple, TypeVar, cast

import attrs
import trio

from trio_raft._cli.arguments import lenient_duration
from trio_raft._cli.console import prepare_signals
from trio_raft._cli.runner import Failure
from trio_raft._cli.store.advice import for_the_shell
from trio_raft._cli.store.arguments import DEFAULT_TIMEOUT
from trio_raft._cli.store.location import locate_store
from trio_raft._client.client import Client, open_client
from trio_raft._client.expected import ExpectedCluster
from trio_raft._client.problems import is_no_early_warning
from trio_raft._errors import ConfigurationError, HandshakeRefused, NoLeader, OutcomeUnknown, RaftError, Rejected
from trio_raft._settings.config import Timeouts, check_address
from trio_raft._settings.variables import (
    as_list,
    read_variable,
    store_addresses,
    store_cluster_id,
    store_namespace,
    store_security,
    variable_of,
)
from trio_raft._types.clients import ASK_TO_LIFT
from trio_raft.store import Page, Store, StoreMachine, connect_store, use_store
from trio_raft.store._client.calls import Calls

T = TypeVar("T")


class Unavailable(RaftError):
    """No member served in time.  Nothing was written."""

    def __init__(self, seconds: float, why: str) -> None:
        text = f"no answer from the store within {seconds:.3g} s: {why or 'it has no leader, or is slow'}"
        if ASK_TO_LIFT not in why:
            text += ". Check that trio-raft serve is running, and that --address, --cluster-id and --tls are correct"
        super().__init__(text)


class Route(NamedTuple):
    """How a command reaches its store."""

    arguments: dict[str, Any]
    """Of ``connect_store``."""
    timeout: float
    expected: ExpectedCluster | None


class Connection:
    """A store, with the time limit for each answer."""

    def __init__(self, store: Store, timeout: float) -> None:
        self.store = store
        self.timeout = timeout
        self.namespace = self.calls.prefix.removesuffix("/") or None
        """From the flag, the variable or the certificate."""
        self.where = f" in the namespace {self.namespace}" if self.namespace else ""
        """Follows a name in a sentence."""

    @property
    def calls(self) -> Calls:
        """For schedules, which have no public calls."""
        return self.store._calls  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]

    @property
    def client(self) -> Client[Any]:
        """For the list of connections, which is not the store's."""
        return cast("Client[Any]", self.store._source)  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]

    @contextmanager
    def reading(self) -> Iterator[None]:
        with trio.move_on_after(self.timeout):
            yield
            return
        raise Unavailable(self.timeout, self.store.why_not_connected)

    async def pages(self, read: Callable[..., Awaitable[Page[T]]], name: str) -> AsyncIterator[Page[T]]:
        """All pages of one of the store's lists, for a prefix or a queue."""
        start: str | None = ""
        while start is not None:
            with self.reading():
                page = await read(name, start=start)
            yield page
            start = page.next


def run_connected(
    command: Callable[[Connection, argparse.Namespace], Awaitable[None]], options: argparse.Namespace
) -> int:
    """Run a command whose every read and write ends at the timeout."""

    async def connected() -> None:
        async with connect(options, limit_writes=True) as connection:
            await command(connection, options)

    prepare_signals()
    trio.run(connected)
    return 0


@asynccontextmanager
async def connect(options: argparse.Namespace, *, limit_writes: bool = False) -> AsyncIterator[Connection]:
    """Raises ConfigurationError and Unavailable.

    ``limit_writes``: a write ends at the timeout, with OutcomeUnknown only if a leader may have it.
    """
    arguments, timeout, expected = await route_of(options)
    if limit_writes:
        arguments["timeouts"] = attrs.evolve(arguments["timeouts"], outcome_timeout=timeout)
    async with connect_quietly(arguments, expected) as store:
        connection = Connection(store, timeout)
        try:
            # A read first, so that a call that may wait reports an absent store within the timeout too.
            with connection.reading():
                await _require_store(store)
            yield connection
        except NoLeader as error:
            raise Unavailable(error.waited, _as_flag(error.why)) from None
        except OutcomeUnknown as error:
            raise OutcomeUnknown(_as_flag(error.reason)) from None
        except Rejected as error:
            raise for_the_shell(error, connection.namespace, options) from None


async def _require_store(store: Store) -> None:
    try:
        await store.holders("any")  # Cheap, and open to every certificate.
    except RaftError:
        raise
    except ValueError as error:
        problem = f"this command needs a store, but the cluster seems to run a machine of its own ({error})"
        raise ConfigurationError("", problem) from None


async def refuse_other_store(route: Route) -> None:
    """Raises Failure if all addresses lead to another store than the expected one.  An outage is no error."""
    async with connect_quietly(route.arguments, route.expected) as store:
        with trio.move_on_after(route.timeout), suppress(NoLeader, Rejected, ValueError):
            await store.holders("any")


@asynccontextmanager
async def connect_quietly(arguments: dict[str, Any], expected: ExpectedCluster | None) -> AsyncIterator[Store]:
    """The command's error names the cause, so the client need not."""
    logger = logging.getLogger("trio_raft")
    logger.addFilter(is_no_early_warning)
    try:
        async with connect_store(**arguments) if expected is None else _connect_to(expected, **arguments) as store:
            yield store
    finally:
        logger.removeFilter(is_no_early_warning)


@asynccontextmanager
async def _connect_to(expected: ExpectedCluster, *, namespace: str | None, **arguments: Any) -> AsyncIterator[Store]:
    try:
        async with open_client(machine=StoreMachine, **arguments) as client:
            client._members.expected = expected  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
            async with use_store(client, timeouts=arguments["timeouts"], namespace=namespace) as store:
                yield store
    except HandshakeRefused as error:
        raise Failure("Unavailable", f"{error}. To use that store, name only its --address") from None


async def route_of(options: argparse.Namespace, *, outlasts_outages: bool = False) -> Route:
    """Flags win over variables."""
    try:
        timeout = options.timeout or lenient_duration(read_variable("timeout") or str(DEFAULT_TIMEOUT))
    except argparse.ArgumentTypeError as error:
        raise ConfigurationError(variable_of("timeout"), str(error)) from None
    expected = await locate_store(options, math.inf if outlasts_outages else timeout)
    addresses = as_list(",".join(options.address)) if options.address else store_addresses()
    for address in addresses or [""]:
        check_address("address", address)
    cluster_id = options.cluster_id or store_cluster_id()
    tls, insecure = store_security(options.tls, insecure=options.insecure)
    timeouts = Timeouts(replication_stall_timeout=max(timeout, Timeouts().replication_stall_timeout))
    arguments = {"members": addresses, "cluster_id": cluster_id, "tls": tls, "insecure": insecure, "timeouts": timeouts}
    return Route(arguments | {"namespace": store_namespace(options.namespace)}, timeout, expected)


def _as_flag(reason: str) -> str:
    return reason.replace("timeouts.outcome_timeout", "--timeout")
