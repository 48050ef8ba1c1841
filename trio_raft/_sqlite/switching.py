"""The switch of a database to a later version, and its trials: a short one at a member's start, and the leader's.

A switch is one transaction.  It passes through each version: first that version's migration, then ``switch_version``.
So each of them finds the tables and the rows that it was written for.

Before the second format, all migrations run first, and ``switch_version`` once.  A class may have been written for
that, and its SQL then fails one version at a time.  Such a switch is rolled back, and made in the old way.

House rule: the old way counts only if it runs every statement that the new one has tried.  So it hides no failure.
"""

import logging
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

import attrs

from trio_raft._errors import StorageError
from trio_raft._log_text import foreign_log_text, log_text
from trio_raft._sqlite import migrations
from trio_raft._sqlite.connection import Connection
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
    is_trial: bool = False
    """At a start: it leaves out the last call of the hook."""
    is_kept: bool = True

    @property
    def _has_first_format(self) -> bool:
        """A trial at a start expects the second: the same deploy may bring it."""
        return not (self.is_trial or self.writer.db.has_second_format)

    def run(self) -> None:
        if len(self.numbers) == 1 or self._has_first_format:
            with self._all_migrations():
                self._finish(self.numbers.start)
            return
        tried: set[int] = set()
        try:
            with self.writer.db.recording(tried):
                self._run_stepwise()
        except (sqlite3.Error, migrations.MigrationFailed) as failure:
            if not self._run_in_old_way(tried):
                raise
            logging.getLogger("trio_raft").warning(
                "switching to version %d one version at a time has raised %s. So all migrations have run first, and "
                "switch_version once. Guard each of its steps with self.state_version < N <= entry.version",
                self.numbers.stop,
                foreign_log_text(failure),
            )

    def rehearse(self) -> None:
        """Do all that ``run`` does, and roll it back."""
        if self._has_first_format:
            migrations.require_no_down_statements(self.scripts, self.numbers)
        with suppress(_Undo):
            attrs.evolve(self, is_kept=False).run()

    def try_out(self) -> bool:
        """Run the migrations, and roll them back.  False if that was cut short."""
        with _bounded(self.writer.db) as was_cut_short:
            try:
                with suppress(_Undo):
                    self.writer.persist(attrs.evolve(self, is_trial=True, is_kept=False).run)
            except StorageError:
                if not was_cut_short():
                    raise
        return not was_cut_short()

    def _run_stepwise(self) -> None:
        *earlier, last = self.numbers
        with self.writer.migrating(self.entry):
            for number in earlier:
                self._migrate([number])
                self._call_hook(number, number + 1)
            self._migrate([last])
            migrations.check_foreign_keys(self.writer.db, last)
            self._finish(last)

    def _run_in_old_way(self, tried: set[int]) -> bool:
        """False, and without an effect, if SQL fails again, or one of these statements is left out."""
        done: set[int] = set()
        try:
            with self.writer.db.recording(done), self._all_migrations():
                self._call_hook(self.numbers.start, self.numbers.stop)
                if not tried <= done:
                    raise migrations.MigrationFailed("a statement was left out")
                self._undo_unless_kept()
        except (sqlite3.Error, migrations.MigrationFailed):
            return False
        return True

    @contextmanager
    def _all_migrations(self) -> Iterator[None]:
        """The block follows them, in their transaction."""
        with self.writer.migrating(self.entry):
            self._migrate(self.numbers)
            migrations.check_foreign_keys(self.writer.db, self.numbers[-1])
            yield

    def _migrate(self, numbers: Sequence[int]) -> None:
        migrations.run(self.writer.db, self.scripts, numbers, is_as_written=self._has_first_format)

    def _finish(self, before: int) -> None:
        if not self.is_trial:  # No migration needs the last call of the hook.
            self._call_hook(before, self.numbers.stop)
        self._undo_unless_kept()

    def _undo_unless_kept(self) -> None:
        if not self.is_kept:
            raise _Undo

    def _call_hook(self, before: int, after: int) -> None:
        if self.hook is not None:
            self.hook(before, attrs.evolve(self.entry, version=after))


def problem_of(error: Exception) -> str:
    """Why a switch has failed, without the program's data."""
    if isinstance(error, migrations.MigrationFailed | StorageError):
        return log_text(error)
    text = f": {error}" if hasattr(error, "sqlite_errorcode") else ""
    return f"switch_version has raised {foreign_log_text(error)}{text}"


class _Undo(BaseException):
    """Rolls a trial back."""


@contextmanager
def _bounded(db: Connection) -> Iterator[Callable[[], bool]]:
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
        db.steps.install()
