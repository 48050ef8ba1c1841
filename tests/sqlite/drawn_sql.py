"""This module draws a schema and its commands from a seed, for ``test_like_sqlite.py``.

All tables have the same columns, so each statement fits each table.  The values come from small ranges and the indexes
have another order than the rowids.  So many statements conflict, or depend on the order in which they visit their rows.
"""

from random import Random

TABLES = ("t0", "t1", "t2")
CONFLICTS = ("", "", "", "or replace", "or ignore", "or fail", "or abort", "or rollback")
ACTIONS = ("cascade", "cascade", "set null", "restrict", "no action")
INDEXES = ("kind, place", "kind, place desc", "kind, label", "place desc", "label collate nocase", "kind, -id")
LABELS = ("a", "B", "b", "é", "", None, 1.5, b"blob")
FIRST_ROWS = 12
BULK_ROWS = (30, 999, 1001, 2100)

COMMON = """
pragma foreign_keys = on;
create table commands (id integer primary key);
create table history (id integer primary key autoincrement, what, subject);
create table counter (value integer);
insert into counter values (100);
"""

FIRST_STATEMENT = ("insert into commands default values", [[]], False)
"""A connection's ``last_insert_rowid()`` outlasts a transaction, but a node's does not.  This statement sets it."""


class DrawnSql:
    """A statement is its text, its rows of parameters, and whether it goes to ``executemany``."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.pick = self.random.choice

    def chance(self, share):
        return self.random.random() < share

    # ------------------------------------------------------------------------------------ the schema

    def schema(self):
        statements = [each for table in TABLES for each in self.table(table)]
        return COMMON + "".join(f"{each};\n" for each in statements)

    def table(self, table):
        key, options = self.pick(
            [
                ("integer primary key", ""),
                ("integer primary key autoincrement", ""),
                ("int unique", ""),
                ("integer primary key", "without rowid"),
            ]
        )
        place = self.pick(["", "", "unique", "unique on conflict replace", "check (place % 97 != 96)"])
        columns = f"id {key}, kind integer, place integer {place}, label, parent integer {self.reference(table)}"
        yield f"create table {table} ({columns}) {options}"
        yield f"create index {table}_parent on {table} (parent)"
        for number, index in enumerate(self.random.sample(INDEXES, self.pick([0, 1, 1, 2]))):
            unique = "unique" if "place" in index and self.chance(0.6) else ""
            condition = "where kind < 2" if self.chance(0.15) else ""
            yield f"create {unique} index {table}_{number} on {table} ({index}) {condition}"
        for number, place in enumerate(self.random.sample(range(FIRST_ROWS), FIRST_ROWS), 1):
            parent = self.random.randint(1, number)
            yield f"insert into {table} values ({number}, {place // 4}, {place}, '{self.pick('abcAB')}', {parent})"
        for number in range(self.pick([0, 0, 1, 2])):
            yield f"create trigger {table}_trigger_{number} {self.trigger(table)}"

    def reference(self, table):
        if self.chance(0.4):
            return ""
        parent = self.pick(TABLES[: TABLES.index(table) + 1])
        deferred = "deferrable initially deferred" if self.chance(0.1) else ""
        if parent == table:  # With an action, ``replace`` can make SQLite 3.40 damage the table's indexes.
            return f"references {parent} (id) {deferred}"
        return f"references {parent} (id) on delete {self.pick(ACTIONS)} on update {self.pick(ACTIONS)} {deferred}"

    def trigger(self, table):
        event = self.pick(["insert", "update", "update of place", "update of label", "delete"])
        row = "old" if event == "delete" else "new"
        refusal = self.pick(["ignore", "abort, 'no'", "fail, 'no'", "rollback, 'no'"])
        body = self.pick(
            [
                f"insert into history (what, subject) values ('{event} {table}', {row}.id)",
                "update counter set value = value + 1",
                f"update {self.pick(TABLES)} set label = (select value from counter) where id = {row}.parent",
                f"select raise({refusal}) where {row}.place = {self.random.randrange(FIRST_ROWS)}",
            ]
        )
        return f"{self.pick(['before', 'after'])} {event} on {table} begin {body}; end"

    # ------------------------------------------------------------------------------------ the commands

    def command(self):
        """Its statements, and whether it catches their errors."""
        forms = [self.insert, self.bulk_insert, self.update, self.update, self.update, self.delete, self.select]
        statements = [self.pick(forms)(self.pick(TABLES)) for _ in range(self.pick([1, 1, 2, 4]))]
        return [FIRST_STATEMENT, *statements], self.chance(0.5)

    def insert(self, table):
        count = self.pick([1, 1, 3])
        rows = [self.row() for _ in range(count)]
        head = f"insert {self.pick(CONFLICTS)} into {table} (id, kind, place, label, parent) values"
        if self.chance(0.4):
            return f"{head} (?, ?, ?, ?, ?) {self.upsert()}", rows, True
        values = ", ".join([self.pick(["(?, ?, ?, ?, ?)", "(?, ?, ? + last_insert_rowid(), ?, ?)"])] * count)
        return f"{head} {values} {self.upsert()} {self.returning()}", [[each for row in rows for each in row]], False

    def row(self):
        number = self.random.randrange
        return [self.pick([None, number(40)]), number(3), number(40), self.pick(LABELS), self.pick([None, number(14)])]

    def bulk_insert(self, table):
        count = self.pick(BULK_ROWS)
        start = self.random.randrange(3000)
        head = f"insert {self.pick(CONFLICTS)} into {table} (id, kind, place, label)"
        if self.chance(0.2):
            rows = [[start + n, n % 3, 9000 - start - n, self.pick(LABELS)] for n in range(count)]
            return f"{head} values (?, ?, ?, ?) {self.upsert()}", rows, True
        numbers = "with recursive numbers (n) as (select ? union all select n + 1 from numbers limit ?)"
        label = self.pick(["last_insert_rowid()", "last_insert_rowid()", "n % 7"])
        source = self.pick(["numbers", "numbers", f"(select id + 20 as n from {self.pick(TABLES)})"])
        select = f"select n, n % 3, 9000 - n, {label} from {source} where true"
        return f"{numbers} {head} {select} {self.upsert()} {self.returning()}", [[start, count]], False

    def upsert(self):
        return self.pick(
            [
                "",
                "",
                "on conflict do nothing",
                "on conflict (id) do update set label = excluded.label, place = place + 1",
            ]
        )

    def update(self, table):
        change = self.pick(
            [
                "place = place + 1",
                "place = place - 1",
                "id = id + 1",
                "kind = (kind + 1) % 3",
                "parent = parent + 1",
                f"label = (select value from counter where {table}.id is not null)",
                f"label = (select max(label) || '+' from {table} as other where other.id = {table}.parent)",
                f"place = (select max(place) + 1 from {table} as other where other.id = {table}.id - 1)",
            ]
        )
        return self.with_condition(f"update {self.pick(CONFLICTS)} {table} set {change}")

    def delete(self, table):
        return self.with_condition(f"delete from {table}", ["id = ?", "id % 5 = ?", "place = ?", "kind = ? and id > 9"])

    def with_condition(
        self, head, conditions=("kind = ?", "kind = ?", "kind = ? and place > 1", "place > ?", "id > ?")
    ):
        sql = f"{head} where {self.pick(conditions)}"
        if self.chance(0.15):
            return sql, [[0], [2]], True
        return f"{sql} {self.returning()}", [[self.random.randrange(3)]], False

    def returning(self):
        return self.pick(["", "", "returning id, place, label"])

    def select(self, table):
        columns = self.pick(["id, place", "changes(), last_insert_rowid()"])
        return f"select {columns} from {table} where kind = ? limit 20", [[self.random.randrange(3)]], False
