"""This module draws a schema and commands that use every corner of ``sqlite3``, for ``test_recording.py``.

A command takes its decisions from a generator that a replay does not have.  A *tame* one leaves out what a recorded run
does otherwise than an unrecorded one on purpose, such as the numbers of ``random()``, so that the two can be compared.
"""

import array
import collections
import decimal
import enum
import sqlite3
from random import Random

TABLES = ("t0", "t1", "t2")
ACTIONS = ("cascade", "set null", "no action", "restrict")
VIRTUAL_TABLES = (
    "create virtual table f using fts5 (x)",
    "create virtual table f4 using fts4 (x)",
    "create virtual table box using rtree (id, low, high)",
    "create virtual table words using fts5vocab (f, row)",
    "create trigger t0_f after insert on t0 begin insert into f values (quote(new.a)); end",
)

Pair = collections.namedtuple("Pair", "one two")


class Colour(enum.IntEnum):
    RED = 3


class Loud(str):
    __slots__ = ()

    def __str__(self):
        return "other"


class Odd(int):
    def __int__(self):
        return 99


class Conforming:
    """Gives SQLite another value each time."""

    def __init__(self, draw):
        self.draw = draw

    def __conform__(self, protocol):
        return self.draw()


class Adapted(Conforming):
    pass


class Indexed:
    def __init__(self, values):
        self.values = values

    def __len__(self):
        return len(self.values)

    def __getitem__(self, index):
        return self.values[index]


sqlite3.register_adapter(Adapted, lambda each: each.draw())


class Drawing:
    def __init__(self, seed, *, is_tame):
        self.random = Random(seed)
        self.is_tame = is_tame

    def pick(self, *choices):
        return self.random.choice(choices)

    def chance(self, share):
        return self.random.random() < share

    def small(self):
        return self.random.randrange(12)

    def wild(self, *choices):
        return () if self.is_tame else choices


class DrawnSchema(Drawing):
    def script(self):
        statements = [
            "pragma foreign_keys = on",
            "create table log (id integer primary key autoincrement, what, more)",
            *(each for table in TABLES for each in self.table(table)),
            "create view v as select id, a from t0",
            "create trigger v_t instead of insert on v begin insert into t0 (a, b) values (new.a, noise()); end",
            *(VIRTUAL_TABLES if self.chance(0.4) else ()),
        ]
        return ";\n".join(statements)

    def table(self, table):
        key, options = self.pick(
            ("integer primary key", ""),
            ("integer primary key autoincrement", ""),
            ("int unique", ""),
            ("text primary key", ""),
            ("integer primary key default (noise())", "without rowid"),
        )
        conflicts = "unique", "unique on conflict replace", "unique on conflict fail"
        a = self.pick("", *conflicts, "check (a is not 5)", "check (noise() % 23)", "collate backwards")
        c = self.pick("null", "(noise())", "current_timestamp", "(twice(4))", *self.wild("(random())"))
        generated = self.pick("", ", g as (twice(a)) stored", ", g as (typeof(b))")
        columns = f"id {key}, a {a}, b, c default {c}, p {self.reference(table)}{generated}"
        yield f"create table {table} ({columns}) {options}"
        indexes = ["(a)", "(b desc)", "(twice(a))", "(b collate backwards)", "(p, a) where a > 2"]
        for number, index in enumerate(self.random.sample(indexes, self.pick(0, 1, 2))):
            yield f"create index {table}_{number} on {table} {index}"
        for number in range(self.pick(0, 1, 2)):
            yield f"create trigger {table}_trigger_{number} {self.trigger(table)}"

    def reference(self, table):
        parents = TABLES[: TABLES.index(table)]
        if not parents or self.chance(0.3):
            return ""
        actions = f"on delete {self.pick(*ACTIONS)} on update {self.pick(*ACTIONS)}"
        return f"references {self.pick(*parents)} (id) {actions} {self.pick('', '', 'deferrable initially deferred')}"

    def trigger(self, table):
        event = self.pick("insert", "update", "delete")
        row = "old" if event == "delete" else "new"
        value = self.pick("noise()", "last_insert_rowid()", "changes()", *self.wild("randomblob(3)"))
        refusal = self.pick("ignore", "fail, 'no'", "abort, 'no'", "rollback, 'no'")
        body = self.pick(
            f"insert into log (what, more) values ({row}.a, {value})",
            f"select raise({refusal}) where {row}.a = {self.small()}",
        )
        return f"{self.pick('before', 'after')} {event} on {table} begin {body}; end"


class DrawnCommand(Drawing):
    """Calling it runs up to twelve actions, and catches most of their errors.  ``seen`` has what they have given."""

    def __init__(self, db, seed, *, is_tame, has_virtual_tables):
        super().__init__(seed, is_tame=is_tame)
        self.db = db
        self.has_virtual_tables = has_virtual_tables
        self.seen = []
        self.cursors = []
        self.buffer = bytearray(b"ab")
        self.depth = 0

    def __call__(self):
        for _ in range(self.random.randint(1, 12)):
            self.try_action()

    def try_action(self):
        try:
            self.action()
        except Exception as error:
            self.seen.append(type(error))
            if self.chance(0.03):
                raise

    def action(self):
        weights = {self.write: 8, self.write_returning: 3, self.write_many: 4, self.read: 3, self.fetch: 2}
        weights[self.script] = 1
        if not (self.depth and self.is_tame):
            weights |= {self.transaction: 3, self.change_schema: 1, self.oddity: 1}
        [action] = self.random.choices(list(weights), list(weights.values()))
        action()

    def virtual(self, *choices):
        return choices if self.has_virtual_tables else ()

    # ------------------------------------------------------------------------------------ values

    def value(self):
        if self.chance(0.6):
            return self.small()
        if self.chance(0.06):
            refused = (
                2**63,
                -(2**63) - 1,
                "\ud800",
                object(),
                decimal.Decimal(1),
                [1],
                Adapted(object),
                memoryview(b"abcd")[::2],
            )
            return self.pick(*refused, *self.wild(Adapted(lambda: 1 / 0), Conforming(self.note)))
        self.buffer[0] = self.random.randrange(256)
        own = Random(self.random.random())  # The checksum of an unrecorded run calls an adapter once more.
        return self.pick(
            *(None, True, self.random.random(), float("nan"), float("inf"), -0.0, 2**63 - 2, -(2**63)),
            *("", "a\0b", "é\U0001f600", str(self.random.random()), b"", self.random.randbytes(3)),
            *(self.buffer, memoryview(self.buffer), array.array("h", [1, self.small()])),
            *(Colour.RED, Loud("loud"), Odd(4), Conforming(own.random)),
            Adapted(lambda: own.choice([None, own.random(), self.buffer, True])),
        )

    def note(self):
        """Write in the middle of something else."""
        return self.db.execute("insert into log (what) values (noise())").lastrowid

    def parameters(self, sql):
        values = [self.value(), self.value()]
        if self.chance(0.04):
            return self.pick({"one": 1}, set()) if ":one" in sql else self.pick(values[:1], {1, 2})
        if ":one" in sql:
            named = {"one": values[0], "two": values[1], "unused": object()}
            return self.pick(named, named, collections.defaultdict(Random(self.random.random()).random))
        return self.pick(values, values, tuple(values), tuple(values), Indexed(values), Pair(*values))

    def rows(self, sql):
        for _ in range(self.random.randrange(5)):
            if self.chance(0.3) and self.depth < 2:
                self.depth += 1
                try:
                    self.pick(self.action, self.action, self.try_action)()
                finally:
                    self.depth -= 1
            if self.chance(0.04):
                raise KeyError
            yield self.parameters(sql)

    # ------------------------------------------------------------------------------------ SQL

    def expression(self):
        if self.chance(0.03):
            return self.pick("abs(-9223372036854775807 - 1)", "date('now', 'localtime')", "missing()")
        return self.pick(
            *[str(self.small())] * 4,
            *("noise() % 12", "flaky()", "twice(3)", "peek()", "note()", "null"),
            *("last_insert_rowid()", "datetime('now')", "strftime('%f')", "(select count(*) from t1)"),
            "(select mix(a) from t0)",
            "(select max(w) from (select slide(1) over (rows 1 preceding) w from t1))",
            *self.wild("random() % 12", "randomblob(2)", "changes()"),
        )

    def statement(self):
        """A write with two question marks."""
        table = self.pick(*TABLES)
        number = self.small()
        one = self.expression()
        how = "or rollback" if self.chance(0.02) else self.pick(*[""] * 6, "or replace", "or ignore", *["or fail"] * 2)
        order = self.pick("", "order by noise()", "where a > 3")
        return self.pick(
            f"insert {how} into {table} (a, b) values (?, ?)",
            f"insert {how} into {table} (id, a, b, p) values ({number}, ?, ?, {one})",
            f"insert {how} into {table} (id, a, b) values (null, {one}, ?), (3, ?, {self.expression()})",
            f"insert {how} into {table} (a, b, c) select {one}, ?, ? from {self.pick(*TABLES)} {order} limit 3",
            f"insert into {table} (id, a, b) values ({number}, ?, ?) on conflict do update set b = {one}",
            f"/* :c */ WITH x(n) as (values (?), (?)) insert {how} into {table} (a, b) select n, {one} from x",
            f"with x as (select ? n) replace into {table} (a, b) select n, ? from x",
            f"update {how} {table} set a = {one}, b = ? where a > ?",
            f"update {how} {table} set id = {number}, c = ? where a = ?",
            f"with x as (select ?) delete from {table} where a in x or b = ? or {one} = 3",
            "insert into v values (?, ?)",
            f"insert into log (what, more) values (coalesce(?, {one}, ':text'), ?)",
            *self.virtual(
                f"insert {how} into f (rowid, x) values ({self.pick('null', number)}, quote(?) || ' w ' || quote(?))",
                "delete from f where rowid in (?, ?)",
                "insert into f4 values (quote(?) || quote(?))",
                f"insert {how} into box values ({number}, min(3, ?), ?)",
            ),
        )

    def statement_with_parameters(self):
        sql = self.statement()
        return sql.replace("?", ":one", 1).replace("?", self.pick("@two", "$two"), 1) if self.chance(0.25) else sql

    # ------------------------------------------------------------------------------------ actions

    def write(self):
        sql = self.statement_with_parameters() + self.pick("", "", "", " returning 1")
        for _ in range(self.pick(1, 1, 1, 3)):  # The record joins equal statements.
            cursor = self.db.execute(sql, self.parameters(sql))
            self.seen.append((cursor.fetchall(), cursor.lastrowid, cursor.rowcount))

    def write_returning(self):
        columns = self.pick("*", "*", "noise()", *self.wild("cast(x'ff' as text)"))
        sql = f"{self.statement_with_parameters()} returning {columns}"
        fetches_all = self.chance(0.5)  # Drawn first: SQLite 3.37 reports a violated key only after the rows.
        cursor = self.db.execute(sql, self.parameters(sql))
        if not self.is_tame:
            self.cursors.append(cursor)
        elif fetches_all:
            self.seen.append(cursor.fetchall())
        else:
            self.seen.append([cursor.fetchone(), cursor.fetchmany(2), *cursor])

    def write_many(self):
        sql = self.statement_with_parameters() + self.pick("", "", "", *self.wild(" returning 1"))
        if self.chance(0.5):
            rows = self.rows(sql)
        else:
            rows = [self.parameters(sql) for _ in range(self.random.randrange(6))]
        self.seen.append(self.db.executemany(sql, rows).rowcount)

    def read(self):
        sql = self.pick(
            f"select {self.expression()}, a from {self.pick(*TABLES)}",
            "with x as (select 'insert') select replace(a, 1, 2) from t0, x",
            *("pragma table_info(t0)", "pragma user_version", "select note() from t1 limit 2", "values (1), (2)"),
            *self.virtual("select rowid from f where f match 'w' order by rank", "select * from words"),
            *self.virtual("select * from box", "select * from f4", "select optimize(f4) from f4 limit 1"),
        )
        cursor = self.db.execute(sql)
        if self.is_tame or self.chance(0.5):
            self.seen.append(cursor.fetchall())
        else:
            self.cursors.append(cursor)

    def fetch(self):
        if self.cursors:
            cursor = self.pick(*self.cursors)
            self.pick(cursor.fetchone, cursor.fetchall, cursor.close)()

    def script(self):
        statements = [self.statement().replace("?", str(self.small())) for _ in range(3)]
        self.db.executescript("; ".join([*statements, "select 1", "-- end"]))

    def transaction(self):
        name = self.pick("s", "S")
        if self.chance(0.2):
            with self.db:
                self.action()
        elif self.chance(0.25):
            self.pick(self.db.commit, self.db.rollback)()
        else:
            savepoints = [f"savepoint {name}", f"rollback to {name}"] * 2
            self.db.execute(self.pick("begin", "end", f"release {name}", *savepoints))

    def change_schema(self):
        name, other = self.random.sample(["x0", "x1"], 2)
        table = self.pick(*TABLES)
        sql = self.pick(
            f"create table {name} as select a, {self.expression()} e from {table}",
            f"create table if not exists {name} (k integer primary key autoincrement, a)",
            *(f"drop table {name}", f"drop table if exists {name}", f"insert into {name} (a) values (noise())"),
            *(f"alter table {table} add column {name} default 3", f"alter table {table} drop column {name}"),
            *(f"alter table {name} rename to {other}", f"create unique index u{name} on {table} (b)"),
            *(f"drop index u{name}", "analyze", f"reindex {table}", "delete from log", f"delete from {table}"),
            *("create virtual table y using fts5 (x)", "drop table y", "insert into y values (noise())"),
        )
        self.db.execute(sql)

    def oddity(self):
        sql = self.pick(
            *(f"pragma user_version = {self.small()}", f"pragma main.application_id({self.small()})"),
            *("pragma defer_foreign_keys = on", "pragma defer_foreign_keys = off"),
            *("explain pragma defer_foreign_keys = 1", "explain insert into log default values"),
            *("create temp table z (a)", "update sqlite_sequence set seq = seq + 3", "vacuum", "nonsense", ""),
            "insert into log default values",
            *self.virtual("insert into f (f) values ('optimize')", "insert into f (f) values ('rebuild')"),
            *self.wild("pragma defer_foreign_keys = on; select 1"),
        )
        is_bare = not self.is_tame and self.chance(0.2)
        (sqlite3.Cursor(self.db) if is_bare else self.db).execute(sql).close()
