"""This module lists what a table enforces, in a form that does not depend on the wording of its statements.

So a unique key may be a primary key, a column's constraint, the table's or an index, with its columns in any order.
SQLite's pragmas describe the keys and ``not null``.  The rest is only in the text of the ``create`` statements.
"""

from collections.abc import Hashable, Iterator, Mapping
from itertools import groupby, pairwise

import attrs

from trio_raft._sqlite.connections.connection import Connection
from trio_raft._sqlite.connections.schema import SchemaRow
from trio_raft._sqlite.connections.scripts import quoted
from trio_raft._sqlite.tools.expressions import (
    Term,
    conditions_in,
    meaning_of,
    name_in,
    split,
    terms_of,
    text_of,
    with_plain_names,
)

_TABLE_CONSTRAINTS = ("constraint", "primary", "unique", "check", "foreign")

_COLUMNS = """select name, "notnull", pk from pragma_table_xinfo(?, 'main')"""
_UNIQUE_INDEXES = """select name, origin from pragma_index_list(?, 'main') where "unique" """
_INDEXED = "select name, lower(coll) from pragma_index_xinfo(?, 'main') where key order by seqno"
_FOREIGN_KEYS = """
    select id, "table", lower(on_delete), lower(on_update), "from",
        coalesce("to", (select name from pragma_table_info(key."table", 'main') where pk = key.seq + 1), '')
    from pragma_foreign_key_list(?, 'main') as key order by id, seq
"""


@attrs.frozen
class Constraint:
    """One rule of a table.  Two are equal if they mean the same."""

    table: str
    meaning: Hashable
    words: str = attrs.field(eq=False)
    """Describes it for an error message, as in "the unique key (coupon)"."""


def constraints_of(db: Connection, table: SchemaRow, indexes: Mapping[str, str]) -> list[Constraint]:
    """The constraints and collations of a stored table.  ``indexes`` has the statement of each index, by its name."""
    reader = _Table(db, table)
    rules = [*reader.not_null(), *reader.unique_keys(indexes), *reader.foreign_keys(), *reader.written_rules()]
    return [Constraint(table.name.lower(), meaning, words) for meaning, words in rules]


_Rule = tuple[Hashable, str]
"""The meaning of a constraint, and its words."""


class _Table:
    """Reads the rules of one table.  Names are in lower case."""

    def __init__(self, db: Connection, table: SchemaRow) -> None:
        self._db = db
        self._name = table.name
        rows = db.run(_COLUMNS, [table.name])
        self._columns = [name.lower() for name, _, _ in rows]
        self._required = [name.lower() for name, is_required, _ in rows if is_required]
        self._unique_indexes = db.run(_UNIQUE_INDEXES, [table.name])
        has_key_index = any(origin == "pk" for _, origin in self._unique_indexes)
        self._rowid = next((name.lower() for name, _, is_key in rows if is_key and not has_key_index), None)
        """The ``integer primary key``, for which SQLite chooses values."""
        self._definitions = split(_first_group(terms_of(table.sql)), ",")

    def not_null(self) -> Iterator[_Rule]:
        for column in self._columns:
            if column in self._required or column == self._rowid:
                yield meaning_of([quoted(column), "is", "not", "null"]), f"not null on {column}"

    def unique_keys(self, indexes: Mapping[str, str]) -> Iterator[_Rule]:
        if self._rowid is not None:
            yield ("unique", frozenset([(quoted(self._rowid), "binary")]), None), f"the unique key ({self._rowid})"
            yield ("rowid", self._rowid), f"the integer primary key {self._rowid}"
        for index, _ in self._unique_indexes:
            yield self._unique_key(index, terms_of(indexes.get(index, "")))

    def _unique_key(self, index: str, statement: tuple[Term, ...]) -> _Rule:
        """``statement`` is empty for an index that SQLite has made, which has only columns."""
        written = split(_first_group(statement), ",")
        members: set[Hashable] = set()
        texts: list[str] = []
        for place, (column, collation) in enumerate(self._db.run(_INDEXED, [index])):
            member = (quoted(column),) if column is not None else _without_order(written[place])
            members.add((meaning_of(self._plain(member)), collation))
            texts.append((column or text_of(member)) + ("" if collation == "binary" else f" collate {collation}"))
        where = statement[statement.index("where") :] if "where" in statement else ()
        condition = meaning_of(self._plain(where[1:])) if where else None
        words = f"the unique key ({', '.join(texts)}) {text_of(where)}"
        return ("unique", frozenset(members), condition), words.rstrip()

    def foreign_keys(self) -> Iterator[_Rule]:
        rows = [[str(each).lower() for each in row] for row in self._db.run(_FOREIGN_KEYS, [self._name])]
        for (_, parent, on_delete, on_update), group in groupby(rows, key=lambda row: row[:4]):
            pairs = [(row[4], row[5]) for row in group]
            own, others = (", ".join(each) for each in zip(*pairs, strict=True))
            words = f"the foreign key ({own}) to {parent} ({others}), on delete {on_delete}, on update {on_update}"
            yield ("foreign", frozenset(pairs), parent, on_delete, on_update), words

    def written_rules(self) -> Iterator[_Rule]:
        """Yield the checks, the collations, the deferrals of foreign keys, and ``autoincrement``."""
        for definition in self._definitions:
            columns = [] if definition[0] in _TABLE_CONSTRAINTS else [name_in(definition[0])]
            if columns:
                collations = [name_in(name) for word, name in pairwise(definition) if word == "collate"]
                collation = collations[-1] if collations else "binary"
                yield ("collation", *columns, collation), f"the collation {collation} on {columns[0]}"
            for place, term in enumerate(definition):
                before = definition[max(place - 3, 0) : place]
                if before[-1:] == ("check",):
                    conditions = conditions_in(self._plain((term,)))
                    yield from ((meaning_of(each), f"check ({text_of(each)})") for each in conditions)
                elif before[-2:] == ("foreign", "key"):
                    columns = sorted(name_in(each[0]) for each in split(term, ","))
                elif term == "deferred" and before[-2:] == ("deferrable", "initially") and before[0] != "not":
                    yield ("deferred", *columns), f"initially deferred on the foreign key ({', '.join(columns)})"
                elif term == "autoincrement" or (isinstance(term, tuple) and "autoincrement" in term):
                    yield ("autoincrement",), f"autoincrement on {self._rowid}"

    def _plain(self, terms: tuple[Term, ...]) -> tuple[Term, ...]:
        return with_plain_names(terms, self._columns)


def _first_group(terms: tuple[Term, ...]) -> tuple[Term, ...]:
    """What stands in the first parentheses of a ``create`` statement: the columns."""
    return next((each for each in terms if isinstance(each, tuple)), ())


def _without_order(member: tuple[Term, ...]) -> tuple[Term, ...]:
    """An index's expression without its ``collate``, ``asc`` and ``desc``."""
    member = member[:-1] if member[-1] in ("asc", "desc") else member
    return member[:-2] if member[-2:-1] == ("collate",) else member
