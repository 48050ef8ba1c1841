"""The switch of a database to a later version, and its trial at a member's start.

A switch is one transaction.  It passes through each version: first that version's migration, then ``switch_version``.
So each of them finds the tables and the rows that it was written for.

Before the second format, all migrations run first, and ``switch_version`` once.  A class may have been written for
that.  So if it fails one version at a time, the switch is rolled back, and made in that way.
"""

import logging
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

import attrs

from trio_raft._errors import StorageError
from trio_raft._log_text import foreign_log_text
from trio_raft._replicated.failures import is_of_this_host
from trio_raft._sqlite import migrations
from trio_raft._sqlite.writer import Writer
from trio_raft.abc import Committed

TRIAL_STEPS = 100_000_000
"""Instructions of SQLite in one statement, some seconds.  A trial ends there."""

Hook = Callable[[int, Committed[None]], object]
"""Calls ``switch_version``, from this version to the entry's."""


@attrs.frozen
class Switch:
    """Its methods raise MigrationFailed, StorageError, and what the hook raises."""

    writer: Writer
    scripts: Sequence[str]
    numbers: range
    """Of the migrations that are due, at least one.  Each begins at the version with its number."""
    entry: Committed[None]
    hook: Hook | None
    """None for a database without rows, which the machine does not have."""

    def run(self) -> None:
        self._run(self._call_hook, is_stepwise=self.writer.db.has_second_format)

    def try_out(self) -> bool:
        """Run the migrations, and roll them back.  False if that was cut short."""
        with _bounded(self.writer.db) as was_cut_short:
            try:
                with suppress(_TrialOver):
                    self._run(_end_trial, is_stepwise=True)
            except StorageError:
                if not was_cut_short():
                    raise
        return not was_cut_short()

    def _run(self, finish: Callable[[int, int], None], *, is_stepwise: bool) -> None:
        """``finish`` follows the last migration."""
        if not is_stepwise or len(self.numbers) == 1:
            self._at_once(finish)
            return
        try:
            self._stepwise(finish)
        except Exception as error:
            if not _is_programs_own(error):
                raise
            self._at_once_after(error, finish)

    def _stepwise(self, finish: Callable[[int, int], None]) -> None:
        *earlier, last = self.numbers
        with self.writer.migrating(self.entry):
            for number in earlier:
                migrations.run(self.writer.db, self.scripts, [number])
                self._call_hook(number, number + 1)
            migrations.run(self.writer.db, self.scripts, [last])
            migrations.check_foreign_keys(self.writer.db, last)
            finish(last, last + 1)

    def _at_once(self, finish: Callable[[int, int], None]) -> None:
        with self.writer.migrating(self.entry):
            migrations.run(self.writer.db, self.scripts, self.numbers)
            migrations.check_foreign_keys(self.writer.db, self.numbers[-1])
            finish(self.numbers.start, self.numbers.stop)

    def _at_once_after(self, failure: Exception, finish: Callable[[int, int], None]) -> None:
        """If the class fails in this way too, the first failure is the one to correct."""
        try:
            self._at_once(finish)
        except Exception as error:
            if not _is_programs_own(error):
                raise
            raise failure from failure.__cause__
        logging.getLogger("trio_raft").warning(
            "switching to version %d one version at a time has raised %s. So all migrations have run first, and "
            "switch_version once. Guard each of its steps with self.state_version < N <= entry.version",
            self.numbers.stop,
            foreign_log_text(failure),
        )

    def _call_hook(self, before: int, after: int) -> None:
        if self.hook is not None:
            self.hook(before, attrs.evolve(self.entry, version=after))


class _TrialOver(BaseException):
    """Rolls the trial back."""


def _end_trial(_before: int, _after: int) -> None:
    """No migration needs the last call of the hook."""
    raise _TrialOver


def _is_programs_own(error: Exception) -> bool:
    """Then every member has it."""
    return not isinstance(error, StorageError) and not is_of_this_host(error)


@contextmanager
def _bounded(db: sqlite3.Connection) -> Iterator[Callable[[], bool]]:
    """Interrupts a long statement.  Yields a function that tells whether it has."""
    is_cut_short = False

    def cut_short() -> bool:
        nonlocal is_cut_short
        is_cut_short = True
        return True

    sqlite3.Connection.set_progress_handler(db, cut_short, TRIAL_STEPS)
    try:
        yield lambda: is_cut_short
    finally:
        sqlite3.Connection.set_progress_handler(db, None, 0)
