"""The settings of a worker process.  They are plain data, so that a parent can pass them to its children as JSON."""

import io
import sys
from typing import Any

import attrs

from trio_raft._cli.worker.log import log
from trio_raft._settings.config import Timeouts


@attrs.frozen(kw_only=True)
class Settings:
    """The options of ``trio-raft worker``.  Most fields hold the flag of the same name.  Times are in seconds."""

    function: str
    run_in: str | None
    value_type: str | None
    queues: list[str]
    concurrency: int
    ttl: float
    attempts: int
    backoff: float
    grace: float
    time_limit: float | None
    log_format: str | None
    log_level: str | None
    connection: dict[str, Any]
    """The arguments of ``connect_store``, without ``timeouts``."""
    stall_timeout: float
    """The value of ``Timeouts.replication_stall_timeout`` for the connection to the store, in seconds."""

    def connection_arguments(self) -> dict[str, Any]:
        return self.connection | {"timeouts": Timeouts(replication_stall_timeout=self.stall_timeout)}


def start_output(log_format: str | None, log_level: str | None) -> None:
    log.start(log_format, log_level)
    if isinstance(sys.stdout, io.TextIOWrapper):
        # What jobs print reaches a supervisor's log at once, and survives a kill.
        sys.stdout.reconfigure(line_buffering=True)  # pyright: ignore[reportUnknownMemberType]
