"""Warnings about singletons that are valid, but will not run when their author expects."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from trio_raft.store._background.cron import Cron
from trio_raft.store._log import logger

MAX_REMEMBERED_WARNINGS = 20_000
"""How many logged warnings are remembered before each may be repeated: as many as a store can have schedules."""

SECOND_BLOCK = (
    "it is already open in this store. Blocks of one name share one lock, so one of them does not run while the other "
    "has it. Give each its own name"
)


class SingletonWarnings:
    """Warns about one store's misconfigured singletons.  Reopening a singleton does not repeat its warning."""

    def __init__(self) -> None:
        self._open: Counter[str] = Counter()
        """How many singletons of each name are open."""
        self._logged: set[str] = set()

    @contextmanager
    def block(self, name: str, rule: float | Cron | None, title: str) -> Iterator[None]:
        """Count a singleton as open, and warn of a duplicate name or a misleading cron expression.

        Exit this before the singleton stops: a new one of the same name may rightly open during the stop.
        """
        if isinstance(rule, Cron) and rule.warning is not None:
            self._warn_once(f"{title}: {rule.warning}")
        if name in self._open:
            self._warn_once(f"{title}: {SECOND_BLOCK}")
        self._open[name] += 1
        try:
            yield
        finally:
            self._open[name] -= 1
            if not self._open[name]:
                del self._open[name]

    def _warn_once(self, line: str) -> None:
        if line in self._logged:
            return
        if len(self._logged) >= MAX_REMEMBERED_WARNINGS:
            self._logged.clear()
        self._logged.add(line)
        logger.warning("%s", line)
