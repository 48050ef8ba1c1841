"""An import compares the file's constraints with those of the migrations that it counts as run."""

import pytest

from tests.sqlite.machines import with_migrations
from tests.sqlite.test_moving_data import application, assert_refused, import_file, make, shared_parser, source

__all__ = ["application", "shared_parser", "source"]

PARENTS = "pragma foreign_keys = on; create table p (id integer primary key, code unique, unique (id, code));"


def schema(columns):
    """The parents, and the table ``t`` with these columns.  A semicolon begins further statements."""
    columns, _, more = columns.partition(";")
    return f"{PARENTS} create table t ({columns}); {more}"


@pytest.mark.parametrize(
    ("declared", "found", "lacking"),
    [
        ("a unique", "a", "the unique key (a)"),
        ("a unique, b", "a, b, unique (a, b)", "the unique key (a)"),
        ("a, b, primary key (a, b)", "a, b", "the unique key (a, b)"),
        ("a; create unique index i on t (a)", "a; create index i on t (a)", "the unique key (a)"),
        ("a unique", "a; create unique index i on t (a) where a > 0", "the unique key (a)"),
        ("a; create unique index i on t (lower(a))", "a; create unique index i on t (trim(a))", "the unique key (lo"),
        ("a, unique (a collate nocase)", "a unique", "the unique key (a collate nocase)"),
        ("a integer primary key", "a int primary key not null", "the integer primary key a"),
        ("a integer primary key autoincrement", "a integer primary key", "autoincrement on a"),
        ("a references p", "a references p (code)", "the foreign key (a) to p (id)"),
        ("a references p on delete cascade", "a references p", "the foreign key (a) to p (id), on delete cascade"),
        ("a references p", "a references p on update set null", "the foreign key (a)"),
        ("a, b, foreign key (a, b) references p (id, code)", "a references p, b references p (code)", "the foreign"),
        ("a references p deferrable initially deferred", "a references p", "initially deferred"),
        ("a not null", "a default 'not null'", "not null on a"),
        ("a check (a >= 0)", "a check (a > 0)", 'check ("a" >= 0)'),
        ("a check (a between 1 and 9)", "a check (a >= 1 or a <= 9)", 'check ("a" >= 1)'),
        ("a check (a in ('x', 'y'))", "a check (a in ('X', 'y'))", "check (\"a\" in ('x', 'y'))"),
        ("a check (a not in (1, 2))", "a check (a in (1, 2))", "check"),
        ("a, b check ((a + b) * 2 < 9)", "a, b check (a + b * 2 < 9)", "check"),
        ("a, b check (a < b)", "a, b check (b < a)", "check"),
        ("a collate nocase", "a check (a collate nocase > '')", "the collation nocase on a"),
        ("a", "a collate nocase", "the collation binary on a"),
    ],
)
def test_a_missing_constraint_is_named(capsys, application, source, declared, found, lacking):
    make(source, schema(found))
    application.App = with_migrations(schema(declared))
    assert_refused(capsys, source, f"the table t lacks {lacking}")


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("a, b, unique (a, b)", '"B", [a]; create unique index i on t (b desc, A)'),
        ("a text primary key", "a text constraint one unique"),
        ("a integer primary key autoincrement", "'a' INTEGER NOT NULL, PRIMARY KEY (a AUTOINCREMENT)"),
        (
            "a, b; create unique index i on t (lower(a) collate nocase desc) where b = 1",
            'a, b; CREATE UNIQUE INDEX j ON t(LOWER("a") COLLATE NOCASE) WHERE (t.b == TRUE)',
        ),
        ("a references p on delete cascade", 'a, foreign key (A) references "P" (ID) ON DELETE CASCADE'),
        (
            "a, b, foreign key (a, b) references p (id, code) deferrable initially deferred",
            "a, b, foreign key (b, a) references p (code, id) on update no action deferrable initially deferred",
        ),
        ("a not null", "a check (a notnull)"),
        ("a check (not a < 0)", "a check (NOT (0 > a))"),
        ("a check (a >= 0)", 'a, /* Why, (not)? */ CONSTRAINT "positive" CHECK ((0<=`A`))'),
        ("a check (a between 1 and 9)", "a check (a <= 9) check (1 <= (t.a))"),
        ("a check (a in ('x', 'y') or a is null)", """a check (("a" isnull) OR (a IN ("y",'x')))"""),
        ("a check (length(a) != 0 and a <> ',')", "a check (',' != a), check (LENGTH ( a ) <> 0)"),
        ("a collate nocase, b", "a default '' COLLATE \"NOCASE\", b collate binary"),
    ],
)
@pytest.mark.parametrize("is_swapped", [False, True])
def test_the_wording_may_differ(application, source, one, other, is_swapped):
    declared, found = (other, one) if is_swapped else (one, other)
    make(source, schema(found))
    application.App = with_migrations(schema(declared))
    assert import_file(source) == 0


def test_the_file_may_have_more_and_a_later_migration_may_add_the_rest(application, source):
    make(
        source, schema("a int not null references p, b check (length(b)), length unique; create unique index j on t(a)")
    )
    declared = schema("a, b check (length(b)); create index j on t (a)")
    application.App = with_migrations(declared, "create unique index i on t (b)")
    assert import_file(source) == 0


@pytest.mark.parametrize(
    ("later", "is_refused"),
    [
        ([], True),
        (["insert into p (id) values (404)"], True),
        (["update t set a = a"], True),
        (["alter table t add b; create index i on t(b); insert into p (id) values (404)"], True),
        (["delete from t where a not in (select id from p)"], False),
        (["pragma foreign_keys = off"], False),
    ],
)
def test_an_orphan_is_refused_unless_a_later_script_deals_with_it(capsys, application, source, later, is_refused):
    make(source, f"{schema('a references p')} pragma foreign_keys = off; insert into t values (404)")
    application.App = with_migrations(schema("a references p"), *later)
    if is_refused:
        assert_refused(capsys, source, "violates a foreign key")
    else:
        assert import_file(source) == 0
