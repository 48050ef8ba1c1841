"""This module refuses a switch that hands rows to another parent, and names the step that has left an orphan.

Foreign keys do not act during a switch.  If a script deletes a parent row, and another row then gets its key, the old
children belong to that row, and SQLite's check finds nothing wrong.  So the trial compares each parent row that was
removed or moved with the row that has its key now (``key_log.py``): by another unique key, or else by all columns.  If
the two differ:

    the present row has the key because                                    and it is
    SQLite chose its rowid, or an ``update`` moved either row              another parent
    a statement gave it, and the old row is now found under another key    another parent
    a statement gave it, and with keys on, ``on delete`` would have acted  another parent
    a statement gave it, as in a rebuild or a refill                       the same parent

Children whose key a statement has written since the parent was saved are where the program wants them.

A rebuild that also changes the values of that other key, such as a unique ``position``, looks as if the rows had moved.
The cure is to copy the values unchanged, and to update them afterwards.  Nothing is noticed if the same script rebuilds
the child table too, or where there is no trial: in a new cluster, and in a unit test.
"""

import json
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from trio_raft._log_text import with_log_text
from trio_raft._sqlite.connections.scripts import quoted
from trio_raft._sqlite.connections.write_connection import WriteConnection
from trio_raft._sqlite.migrations.key_log import ALL, GIVEN, LOG, KeyLog, content_of, key_of, listed
from trio_raft._sqlite.migrations.key_tables import Columns, ForeignKey

_OF_PARENT = f"{LOG} where name = ?1 and columns = ?2"
_OF_CHILD = f"{LOG} where name = ?3 and columns = ?4"
"""Parts of queries whose first parameters are those of ``_names_of``."""

_CHANGING_ACTIONS = {"CASCADE", "SET NULL", "SET DEFAULT"}


class Handover(Exception):
    """Raised by a trial that hands rows to another parent.  The switch is not retried another way."""


class Uncascaded(NamedTuple):
    """Says which step has removed a parent row and left its children, which SQLite would have deleted or changed."""

    step: str
    key: ForeignKey

    @property
    def advice(self) -> str:
        return f"Keys do not cascade in {self.step}, so delete or update the rows of {self.key.child} there, too"


class HandoverCheck:
    """Judges the steps of one switch.  It finds nothing outside ``following``."""

    def __init__(self, db: WriteConnection) -> None:
        self._db = db
        self._log = KeyLog(db)
        self._titles: dict[int, str] = {}

    @contextmanager
    def following(self) -> Iterator[None]:
        """Record the statements of the block, which must be in a transaction that will be rolled back."""
        self._db.before_statement = self._log.before_statement
        try:
            yield
        finally:
            self._db.before_statement = None

    def note_read(self, table: str, column: str) -> None:
        self._log.note_read(table, column)

    def begin_step(self, title: str) -> None:
        """Begin a script, or a call of ``switch_version``, which errors name by ``title``."""
        self._log.begin_step()
        self._titles[self._log.step] = title

    def require_same_parents(self, *, is_last: bool) -> None:
        """Raise Handover if a child row has got another parent since the last call.  Also raises sqlite3.Error."""
        try:
            self._require_same_parents(is_last=is_last)
        except sqlite3.Error as error:
            self._db.fail(error)

    def _require_same_parents(self, *, is_last: bool) -> None:
        by_parent: dict[tuple[str, Columns], list[ForeignKey]] = {}
        for key in self._enforced_keys():
            if key.parent_columns:
                by_parent.setdefault((key.parent, key.parent_columns), []).append(key)
        for parent, keys in by_parent.items():
            for step, shown in self._log.saved_steps(*parent).items():
                if lost := self._handed_over(keys, step, shown):
                    problem = f"{self._titles[step]} hands rows of {lost.child} to another row of {lost.parent}"
                    advice = "Keys do not cascade there, so delete those rows or update their key"
                    keep = "To keep a parent, update it, or copy its key"
                    raise with_log_text(Handover(f"{problem}, which gets their parent's key. {advice}. {keep}"))
            if not is_last:
                self._forget_present_parents(keys[0])

    def uncascaded(self, tables: tuple[str, str] | None = None) -> Uncascaded | None:
        """Find orphans that an action of their key would have prevented; only of this child and parent, if given."""
        with suppress(sqlite3.Error):  # The switch fails anyway, and this only explains why.
            for key in self._enforced_keys():
                is_wanted = tables is None or (key.child, key.parent.lower()) == (tables[0], tables[1].lower())
                if is_wanted and _CHANGING_ACTIONS & {key.on_delete, key.on_update}:
                    [(step,)] = self._last_step_with_lost_parent(key)
                    if step is not None:
                        return Uncascaded(self._titles[step], key)
        return None

    def _enforced_keys(self) -> list[ForeignKey]:
        return self._log.tables().all_keys() if self._db.has_foreign_keys and self._log.has_rows else []

    def _handed_over(self, keys: list[ForeignKey], step: int, shown: Columns) -> ForeignKey | None:
        """Find among the keys to one parent one whose old children have another parent than in ``step``."""
        has_rows: dict[str, bool] = {}  # Most keys share their query, which reads all parents.
        for key in keys:
            if others := self._other_parents(key, step, shown):
                if others not in has_rows:
                    has_rows[others] = bool(self._db.run(f"{others} limit 1", [*_names_of(key), step]))
                if has_rows[others] and self._has_old_children(key, step, others):
                    return key
        return None

    def _has_old_children(self, key: ForeignKey, step: int, others: str) -> bool:
        """Has a parent from the query ``others`` children whose key no statement has written from ``step`` on?"""
        names = _names_of(key)
        written = f"from {_OF_CHILD} and kind = 'set' and step >= ?5"
        if self._db.run(f"select 1 {written} and key = '{ALL}'", [*names, step]):
            return False
        query = f"""
            with others as ({others}), found (value, children) as (
                select {key_of("child", key.child_columns)}, count(*)
                from main.{quoted(key.child)} as child cross join main.{quoted(key.parent)} as parent on {_refers(key)}
                where {key_of("parent", key.parent_columns)} in others group by 1
            )
            select 1 from found where children > (select total(count) {written} and key = value) limit 1
        """
        return bool(self._db.run(query, [*names, step]))

    def _other_parents(self, key: ForeignKey, step: int, shown: Columns) -> str | None:
        """The query for the keys that have another parent than in ``step``; None if no row has got a key since."""
        chosen, replaced, restated = (self._has(kind, key, step) for kind in ("chosen", "replaced", "restated"))
        if chosen == replaced == restated == "false":
            return None
        would_act = key.on_delete != "NO ACTION" and restated != "true"
        is_comparable = set(shown) <= set(self._log.tables().columns[key.parent])
        content = content_of("parent", shown) if is_comparable else "null"
        parents = f"main.{quoted(key.parent)} as parent"
        saved = f"{_OF_PARENT} and kind = 'parent' and step = ?5"
        arrived = parents
        if "true" not in (replaced, restated):  # Rows that have stayed in place are not saved, and may look alike.
            given = f"select key from {_OF_PARENT} and {GIVEN} and step >= ?5"
            arrived = f"{parents} where {key_of('parent', key.parent_columns)} in ({given})"
        return f"""
            select old.key from {parents} cross join {LOG} as old
            on (old.name, old.columns, old.kind, old.step) = (?1, ?2, 'parent', ?5)
                and old.key = {key_of("parent", key.parent_columns)}
            where case
                when old.content is {content} then {not shown} and {chosen}
                when {chosen} or ({would_act} and {replaced}) then true
                when {replaced} or {restated}
                then old.content in (select {content} from {arrived} group by 1 having count(*) = 1)
                    and old.content in (select content from {saved} group by 1 having count(*) = 1)
            end
        """

    def _has(self, kind: str, key: ForeignKey, step: int) -> str:
        """The SQL that asks if the log has this kind of row for ``old.key``, from ``step`` on.

        It is a constant if the answer is the same for all keys, which makes the trial of a rebuild much faster.
        """
        rows = f"select 1 from {_OF_PARENT} and kind = '{kind}' and step >= {step}"
        names = _names_of(key)[:2]
        if self._db.run(f"{rows} and key = '{ALL}'", names):
            return "true"
        return f"exists ({rows} and key = old.key)" if self._db.run(f"{rows} limit 1", names) else "false"

    def _forget_present_parents(self, key: ForeignKey) -> None:
        """Keep only the saved parents whose key is vacant.  A later step may edit the others, and saves them again."""
        saved = f"{_OF_PARENT} and kind = 'parent'"
        names = _names_of(key)[:2]
        if self._db.run(f"select 1 from {saved} limit 1", names):
            its_key = key_of("parent", key.parent_columns)
            is_saved = f"exists (select 1 from {saved} and key = {its_key})"
            present = f"select {its_key} from main.{quoted(key.parent)} as parent where {is_saved}"
            self._db.run(f"delete from {saved} and key in ({present})", names)

    def _last_step_with_lost_parent(self, key: ForeignKey) -> list[tuple[int | None]]:
        children = f"main.{quoted(key.child)} as child"
        if not key.parent_columns:
            saved = f"select max(step) from {LOG} where name = ? and kind = 'parent'"
            return self._db.run(f"{saved} and exists (select 1 from {children})", [key.parent])
        has_parent = f"exists (select 1 from main.{quoted(key.parent)} as parent where {_refers(key)})"
        orphans = f"select {key_of('child', key.child_columns)} from {children} where not {has_parent}"
        query = f"select max(step) from {_OF_PARENT} and kind = 'parent' and key in ({orphans})"
        return self._db.run(query, _names_of(key)[:2])


def _names_of(key: ForeignKey) -> list[str]:
    """The table and the columns of the key's parent, and those of its child, as the log has them."""
    return [key.parent, json.dumps(key.parent_columns), key.child, json.dumps(key.child_columns)]


def _refers(key: ForeignKey) -> str:
    return f"({listed('parent', key.parent_columns)}) = ({listed('child', key.child_columns)})"
