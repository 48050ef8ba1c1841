"""``trio-raft worker``: checks everything that it can, and only then connects."""

import argparse
import io
import logging
import os
import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

from trio_raft._cli.console import LONGEST_LINE
from trio_raft._cli.serve.arguments import LOG_FORMATS, LOG_LEVELS
from trio_raft._cli.serve.log import start_logging
from trio_raft._cli.store.connection import connection_arguments
from trio_raft._cli.worker.function import load_function
from trio_raft._cli.worker.stop import Stop, logger
from trio_raft._cli.worker.styles import STYLES, Work
from trio_raft._client.client import settings_of
from trio_raft._errors import ConfigurationError
from trio_raft._settings.mistakes import must_be
from trio_raft._settings.variables import read_variable, variable_of
from trio_raft._transport.credentials import load_credentials
from trio_raft._transport.identity import certificate_names, rights_in
from trio_raft.store import InvalidArgument
from trio_raft.store._background.worker import at_bound
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2

_OPTIONS = ("queue", "concurrency", "ttl", "attempts", "backoff", "grace", "time_limit")


def run(options: argparse.Namespace) -> int:
    _check_limits(options)
    try:
        stop = Stop()
        _start_output(options)
        connection, _ = connection_arguments(options)
        if connection["tls"]:
            connection["namespace"] = _permitted_namespace(connection)
            # The module may change the directory.
            connection["tls"] = os.path.abspath(options.tls or read_variable("tls"))
        _export(connection)
        function = load_function(options.function, style=options.run_in, value_type=options.value_type)
        stop.watch(options.grace)
    except KeyboardInterrupt:
        return 0
    at_bound.append(partial(stop.request, 1, "too many of its calls never ended"))
    text = "%s is working on the queue %r%s at %s (%s, concurrency %d)"
    where = f" in the namespace {connection['namespace']}" if connection["namespace"] else ""
    facts = options.function, options.queue, where, ",".join(connection["members"]), function.style, options.concurrency
    arguments = {name: getattr(options, name) for name in _OPTIONS} | {"value_type": function.value_type}
    try:
        STYLES[function.style](Work(connection, function.call, arguments, stop, partial(logger.info, text, *facts)))
    except ConfigurationError:
        raise
    except BaseException:  # Also a SystemExit(0) from a signal handler that the module has set.
        logger.exception("the worker has failed")
        stop.status = 1
        stop.request(1, "it has failed")
        stop.worker_ended.set()
        return 1
    logger.info("the worker has stopped")
    return stop.status


def _check_limits(options: argparse.Namespace) -> None:
    """As ``Store.worker`` does, which needs a connection."""
    v2.StoreTakeV2("any", options.ttl, options.queue, True, options.attempts, options.backoff).validate()
    if not 1 <= options.concurrency <= v1.MOST_ITEMS:
        raise InvalidArgument(f"--concurrency must be from 1 to {v1.MOST_ITEMS}")
    v1.check_seconds("value of --grace", options.grace, 0)
    if options.time_limit is not None:
        v1.check_seconds("value of --time-limit", options.time_limit, 0.001)


def _permitted_namespace(connection: dict[str, Any]) -> str | None:
    """A worker outlasts every refusal, so with a certificate for reading it would run for ever, and do nothing."""
    members, cluster_id, tls, timeouts = (connection[name] for name in ("members", "cluster_id", "tls", "timeouts"))
    config = settings_of(members, cluster_id, tls, timeouts, insecure=connection["insecure"])
    rights = rights_in(certificate_names(load_credentials(config, tls).certificate))
    if rights is not None and not rights.may_write:
        problem = f"is limited to reading in the namespace {rights.namespace!r}, but a worker writes"
        raise ConfigurationError("tls", f"{problem}. Use another certificate")
    named: str | None = connection["namespace"]
    return named or (rights.namespace if rights else None)


def _start_output(options: argparse.Namespace) -> None:
    log_format, level = _choice(options, "log_format", LOG_FORMATS), _choice(options, "log_level", LOG_LEVELS)
    start_logging(log_format, level, None, longest=LONGEST_LINE)  # A traceback names its error at its end.
    logger.setLevel(logging.INFO)  # Scripts wait for the line that says that it works.
    if isinstance(sys.stdout, io.TextIOWrapper):
        # What jobs print reaches a supervisor's log at once, and survives a kill.
        sys.stdout.reconfigure(line_buffering=True)  # pyright: ignore[reportUnknownMemberType]


def _choice(options: argparse.Namespace, name: str, choices: Sequence[str]) -> str:
    if (text := getattr(options, name) or read_variable(name).lower() or choices[0]) not in choices:
        raise must_be(variable_of(name), " or ".join(choices), text)
    return text


def _export(connection: dict[str, Any]) -> None:
    """So that ``connect_store()`` in the user's module, and in its child processes, reaches the same data."""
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
