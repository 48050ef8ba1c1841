"""The entry point of ``trio-raft worker``.  It validates everything that it can before it connects to the store."""

import argparse
import os
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future  # noqa: TID251
from functools import partial
from typing import Any, TypeVar

import trio

from trio_raft._cli.serve.arguments import LOG_FORMATS, LOG_LEVELS
from trio_raft._cli.store.connection import refuse_other_store, route_of
from trio_raft._cli.worker.function import load_function
from trio_raft._cli.worker.log import logger
from trio_raft._cli.worker.processes.parent import Parent
from trio_raft._cli.worker.settings import Settings, start_output
from trio_raft._cli.worker.stop import Stop
from trio_raft._cli.worker.styles import Work, work_until_stopped
from trio_raft._client.client import settings_of
from trio_raft._errors import ConfigurationError
from trio_raft._settings.mistakes import must_be
from trio_raft._settings.variables import read_variable, variable_of
from trio_raft._transport.credentials import load_credentials
from trio_raft._transport.identity import certificate_names, rights_in
from trio_raft.store import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2

T = TypeVar("T")


def run(options: argparse.Namespace) -> int:
    _check_limits(options)
    if options.processes is None:
        return _work_here(options)
    return _work_in_children(options)


def _work_here(options: argparse.Namespace) -> int:
    try:
        stop = Stop()
        settings = _prepare(options)
        function = load_function(settings.function, style=settings.run_in, value_type=settings.value_type)
        stop.watch(settings.grace)
    except KeyboardInterrupt:
        return 0
    return work_until_stopped(Work(settings, function, stop, f"{function.style}, concurrency {settings.concurrency}"))


def _work_in_children(options: argparse.Namespace) -> int:
    if not hasattr(os, "setsid"):
        raise InvalidArgument("--processes needs process groups, which Windows lacks. Start several workers instead")
    try:
        parent = Parent(_prepare(options), options.processes)
    except KeyboardInterrupt:
        return 0
    return parent.run()


def _check_limits(options: argparse.Namespace) -> None:
    """Validate the queue names and numeric options as ``Store.worker`` does, but without needing a connection."""
    for queue in options.queue:
        v2.StoreTakeV2("any", options.ttl, queue, True, options.attempts, options.backoff).validate()
    if not 1 <= options.concurrency <= v1.MAX_ITEMS:
        raise InvalidArgument(f"--concurrency must be from 1 to {v1.MAX_ITEMS}")
    v1.check_seconds("value of --grace", options.grace, 0)
    if options.time_limit is not None:
        v1.check_seconds("value of --time-limit", options.time_limit, 0.001)


def _prepare(options: argparse.Namespace) -> Settings:
    """Start logging, find the store, export its connection settings to the environment, and return all settings."""
    log_format = _choice(options, "log_format", LOG_FORMATS)
    log_level = _choice(options, "log_level", LOG_LEVELS)
    start_output(log_format, log_level)

    queues = list(dict.fromkeys(options.queue))
    for queue in queues:
        if "," in queue:
            logger.warning("%r is one queue with a comma in its name. For several queues, repeat --queue", queue)

    route = _run_in_thread(partial(route_of, options, outlasts_outages=True))
    connection = route.arguments
    if connection["tls"]:
        connection["namespace"] = _permitted_namespace(connection)
    if route.expected is not None:
        _run_in_thread(partial(refuse_other_store, route))
        route.expected.export(connection["members"])
    if connection["tls"]:
        # The user's module may change the working directory.
        connection["tls"] = os.path.abspath(options.tls or read_variable("tls"))
    _export(connection)
    timeouts = connection.pop("timeouts")
    return Settings(
        function=options.function,
        run_in=options.run_in,
        value_type=options.value_type,
        queues=queues,
        concurrency=options.concurrency,
        ttl=options.ttl,
        attempts=options.attempts,
        backoff=options.backoff,
        grace=options.grace,
        time_limit=options.time_limit,
        log_format=log_format,
        log_level=log_level,
        connection=connection,
        stall_timeout=timeouts.replication_stall_timeout,
    )


def _run_in_thread(function: Callable[[], Awaitable[T]]) -> T:
    """Run ``function`` with Trio in another thread, and return its result.

    During start-up, a signal raises KeyboardInterrupt anywhere in the main thread, which Trio would not survive.
    """
    result: Future[T] = Future()

    def run_trio() -> None:
        try:
            result.set_result(trio.run(function))
        except BaseException as error:
            result.set_exception(error)

    thread = threading.Thread(target=run_trio, name="trio-raft worker's start", daemon=True)  # noqa: TID251
    thread.start()
    thread.join()
    return result.result()


def _choice(options: argparse.Namespace, name: str, choices: Sequence[str]) -> str | None:
    """Return the option ``name``, one of ``choices``, from its flag or environment variable; None if neither is set."""
    text: str = getattr(options, name) or read_variable(name).lower()
    if text and text not in choices:
        raise must_be(variable_of(name), " or ".join(choices), text)
    return text or None


def _permitted_namespace(connection: dict[str, Any]) -> str | None:
    """Return the namespace to work in: the one that the user named, or else that of the TLS certificate.

    Raises ConfigurationError for a read-only certificate: a worker retries after every refusal, so it would run for
    ever, and do nothing.
    """
    members, cluster_id, tls, timeouts = (connection[name] for name in ("members", "cluster_id", "tls", "timeouts"))
    config = settings_of(members, cluster_id, tls, timeouts, insecure=connection["insecure"])
    rights = rights_in(certificate_names(load_credentials(config, tls).certificate))
    if rights is not None and not rights.may_write:
        problem = f"is limited to reading in the namespace {rights.namespace!r}, but a worker writes"
        raise ConfigurationError("tls", f"{problem}. Use another certificate")
    named: str | None = connection["namespace"]
    return named or (rights.namespace if rights else None)


def _export(connection: dict[str, Any]) -> None:
    """Set environment variables so that ``connect_store()`` in user code and its subprocesses reaches the same data."""
    texts = {
        "address": ",".join(connection["members"]),
        "cluster_id": connection["cluster_id"],
        "tls": connection["tls"],
        "namespace": connection["namespace"],
    }
    for name, text in (texts | {"insecure": "true" if connection["insecure"] else ""}).items():
        if text:
            os.environ[variable_of(name)] = text
        else:
            os.environ.pop(variable_of(name), None)
