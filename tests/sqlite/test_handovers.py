"""Nothing cascades in a switch, so its trial refuses to hand rows to another parent, and explains an orphan."""

import sqlite3

import pytest

import trio_raft
from tests.sqlite.drawn_migrations import after_first_migration, database
from tests.sqlite.machines import Sql, with_migrations
from trio_raft._sqlite.migrations.handovers import Handover
from trio_raft._sqlite.migrations.migrations import MigrationFailed
from trio_raft.abc import Committed

ACTIONS = ["cascade", "set null", "set default", "restrict", "no action"]
GRANTS = "select person, name from grants left join roles on id = role order by person"
BEFORE = [("ada", "editor"), ("bob", "trial")]


def roles(action="cascade", options=""):
    return f"""
        pragma foreign_keys = on;
        create table Roles (id integer primary key, name text unique);
        create table grants (
            person text primary key, role integer references roles on delete {action} on update {action}
        ) {options};
        insert into roles values (1, 'editor'), (2, 'trial');
        insert into grants values ('ada', 1), ('bob', 2);
    """


def rebuild(rows, columns="id, name"):
    return f"""
        create table new_roles (id integer primary key, name text not null, added default 1);
        insert into new_roles ({columns}) {rows};
        drop table roles;
        alter table new_roles rename to roles;
    """


DELETE = "delete from roles where name = 'trial';"
ADMIN = "insert into roles (name) values ('admin');"
SWAP = "update roles set id = -id; update roles set id = 3 + id;"
REFILL = "delete from roles; insert into roles values (1, 'author'), (2, 'guest');"
REBUILD_GRANTS = """
    create table new_grants (person text, role references roles on delete cascade);
    insert into new_grants select * from grants; drop table grants; alter table new_grants rename to grants;
"""

HANDOVERS = [
    DELETE + ADMIN,
    f"{DELETE} {ADMIN} insert into grants values ('root', last_insert_rowid())",
    f"{DELETE} alter table roles rename to ranks; insert into ranks (name) values ('admin')",
    f"{DELETE} {ADMIN} alter table roles rename id to number; alter table grants rename role to rank",
    f"{ADMIN} {DELETE} update roles set id = 2 where id = 3",
    f"{ADMIN} update or replace roles set rowid = 2 where id = 3",
    f"replace into roles values (1, 'trial'); {ADMIN}",
    "update roles set id = 9 where id = 2; insert into roles values (2, 'admin')",
    SWAP,
    f"{SWAP} savepoint s; update grants set role = 3 - role; rollback to s; release s",
    f"{SWAP} update grants set role = 2 where person = 'ada'",
    "delete from roles; insert into roles values (1, 'trial'), (2, 'editor')",
    f"create trigger t after delete on roles begin {ADMIN} end; {DELETE}",
    rebuild("select name from roles order by name desc", "name"),
    rebuild("select 3 - id, name from roles"),
    rebuild("select * from roles where id = 1") + ADMIN,
    DELETE + ADMIN + rebuild("select * from roles"),
    f"drop table roles; create table roles (id integer primary key, name); {ADMIN} {ADMIN}",
]

HANDOVERS_UNLESS_NO_ACTION = [
    REFILL,
    "replace into roles values (1, 'author'), (2, 'guest')",
    rebuild("values (1, 'author'), (2, 'guest')"),
]

VALID = [
    (f"{DELETE} delete from grants where role = 2; {ADMIN}", BEFORE[:1]),
    (f"{DELETE} {ADMIN} delete from grants where role = 2", BEFORE[:1]),
    (f"{DELETE} {ADMIN} update grants set role = null where role = 2", [BEFORE[0], ("bob", None)]),
    (f"{DELETE} {ADMIN} update grants set role = 2 where role = 2", [BEFORE[0], ("bob", "admin")]),
    (f"{DELETE} {ADMIN} replace into grants values ('bob', 2)", [BEFORE[0], ("bob", "admin")]),
    (f"{DELETE} delete from grants; {ADMIN} insert into grants values ('x', last_insert_rowid())", [("x", "admin")]),
    (f"savepoint s; {DELETE} {ADMIN} rollback to s; release s; {ADMIN}", BEFORE),
    (f"{SWAP} update grants set role = 3 - role", BEFORE),
    (f"update grants set role = 3 - role; {SWAP}", BEFORE),
    (
        f"""{SWAP} update grants set role = 3 - role; alter table grants rename role to r;
        alter table grants add role; update grants set role = r""",
        BEFORE,
    ),
    ("update roles set id = -id; update roles set id = -id", BEFORE),
    ("replace into roles values (2, 'trial')", BEFORE),
    ("insert or ignore into roles values (2, 'admin')", BEFORE),
    ("insert into roles values (2, 'x') on conflict (id) do update set name = 'x'", [BEFORE[0], ("bob", "x")]),
    ("delete from roles; insert into roles (name) values ('editor'), ('trial')", BEFORE),
    (rebuild("select name from roles order by id", "name"), BEFORE),
    (rebuild("select id, upper(name) from roles") + REBUILD_GRANTS, [("ada", "EDITOR"), ("bob", "TRIAL")]),
    (rebuild("select 3 - id, name from roles") + "update grants set role = 3 - role", BEFORE),
    (
        """
        create table copy (id integer primary key, name text unique); insert into copy select * from roles;
        update copy set name = 'x' where id = 2; drop table roles; alter table copy rename to roles
        """,
        [BEFORE[0], ("bob", "x")],
    ),
    (
        """
        create table copy as select * from roles; drop table roles; create table roles (id integer primary key, name);
        insert into roles select id, upper(name) from copy
        """,
        [("ada", "EDITOR"), ("bob", "TRIAL")],
    ),
]


def deployed(kind, query=GRANTS):
    """The rows after the leader's trial and the switch."""
    entry = Committed(3, 1, None, version=kind.state_version)
    with after_first_migration(kind) as (host, db):
        host.rehearse(entry, checks_all_keys=False)
        assert db.run("select name from temp.sqlite_master") == []
        host.switch_version(entry)
        return db.run(query)


def in_script(first, sql):
    return database(first, sql)


def in_hook(first, sql):
    return database(first, "", hook=sql)


in_both = pytest.mark.parametrize("place", [in_script, in_hook])


@pytest.mark.gate_cases(18)
@in_both
@pytest.mark.parametrize("sql", HANDOVERS)
def test_a_handover_is_refused_whatever_the_action(place, sql):
    step = "migration 2" if place is in_script else "switch_version to version 3"
    for action in ACTIONS:
        with pytest.raises(Handover, match=f"^{step} hands rows of grants to another row of"):
            deployed(place(roles(action), sql))


@pytest.mark.parametrize("sql", HANDOVERS_UNLESS_NO_ACTION)
def test_a_parent_may_be_given_again_unless_its_key_would_have_acted(sql):
    refilled = [("ada", "author"), ("bob", "guest")]
    for action in ACTIONS[:-1]:
        with pytest.raises(Handover):
            deployed(database(roles(action), sql))
    assert refilled == deployed(database(roles("no action"), sql))
    assert refilled == deployed(database(roles(), f"pragma foreign_keys = off; {sql}; pragma foreign_keys = on"))


@pytest.mark.gate_cases(20)
@in_both
@pytest.mark.parametrize(("sql", "expected"), VALID)
def test_a_valid_change_passes(place, sql, expected):
    assert expected == deployed(place(roles(), sql))
    assert expected == deployed(place(roles("no action", "without rowid"), sql))


@pytest.mark.parametrize("seed", ["replace", "delete from roles; insert"])
def test_a_parent_that_keeps_another_unique_key_is_the_same(seed):
    first = f"{roles()} alter table roles add label;"
    assert deployed(database(first, f"{seed} into roles values (1, 'editor', 'a'), (2, 'trial', 'b')")) == BEFORE
    with pytest.raises(Handover):
        nameless = f"{first} update roles set name = null;"
        deployed(database(nameless, f"{seed} into roles values (1, null, 'a'), (2, null, 'b')"))


@in_both
@pytest.mark.parametrize("holders", ["", "insert into grants values ('eve', 0);"])
def test_a_rebuild_may_rename_one_of_two_parents_that_look_alike(place, holders):
    """The other is still found, but it has not moved."""
    first = roles().replace("text unique", "text") + f"insert into roles values (0, 'trial'); {holders}"
    sql = rebuild("select * from roles") + "update roles set name = 'trial 2' where id = 2"
    assert ("bob", "trial 2") in deployed(place(first, sql))


def test_values_that_pass_to_another_parent_need_an_update_after_the_rebuild():
    shifted = "iif(id = 1, 'chief', 'editor')"
    with pytest.raises(Handover):
        deployed(database(roles(), rebuild(f"select id, {shifted} from roles")))
    steps = [rebuild("select * from roles"), f"update roles set name = {shifted}"]
    for scripts in (steps, ["".join(steps)]):
        assert deployed(database(roles(), *scripts)) == [("ada", "chief"), ("bob", "editor")]


PLANS = """
    pragma foreign_keys = on;
    create table plans (code text primary key, price);
    create table users (plan references plans);
    insert into plans values ('basic', 10), ('pro', 20);
    insert into users values ('basic'), ('pro');
"""
COPY_PLANS = """
    create table new (code text primary key, price check (price > 0)); insert into new select * from plans;
    drop table plans; alter table new rename to plans;
"""


@pytest.mark.parametrize(
    "edit",
    [
        "update plans set price = 30 where code = 'pro'; update plans set price = 20 where code = 'basic'",
        "update plans set price = price + 5; update plans set price = price + 5",
        "alter table plans rename price to cents; update plans set cents = cents + 10",
        "insert into plans select code, price + 10 from plans where true on conflict do update set price = price + 10",
    ],
)
def test_an_unchanged_copy_may_be_updated(edit):
    earlier = "update plans set price = price + 5; update plans set price = price - 5;"
    refill = "delete from plans; insert into plans values ('basic', 10), ('pro', 20);"
    for copy in (COPY_PLANS, earlier + COPY_PLANS, earlier + refill):
        for kind in (in_script(PLANS, copy + edit), in_hook(PLANS, copy + edit), database(PLANS, copy, hook=edit)):
            assert deployed(kind, "select * from plans order by code") == [("basic", 20), ("pro", 30)]


@pytest.mark.parametrize(
    "sql",
    [
        DELETE + ADMIN,
        SWAP,
        rebuild("select name from roles order by name desc", "name"),
        rebuild("select 3 - id, name from roles"),
    ],
)
def test_an_update_hides_no_handover(sql):
    with pytest.raises(Handover):
        deployed(database(roles(), f"{sql} update roles set name = upper(name) where id = 2"))


@pytest.mark.parametrize("unique", ["", "unique"])
@pytest.mark.parametrize(
    ("old", "new"),
    [
        *((f"printf('%.{size}c', 'x') || 1", f"printf('%.{size}c', 'x') || 2") for size in (32, 63, 64, 1_000_000)),
        ("cast(zeroblob(1000) || 1 as blob)", "cast(zeroblob(1000) || 2 as blob)"),
        ("cast(x'ff00' || zeroblob(99) || 1 as text)", "cast(x'ff00' || zeroblob(99) || 2 as text)"),
        ("null", "''"),
    ],
)
def test_parents_are_compared_by_their_whole_values(old, new, unique):
    first = roles().replace("text unique", unique).replace("'trial'", old)
    again = "delete from roles where id = 2; insert into roles (name) values ({})"
    with pytest.raises(Handover):
        deployed(database(first, again.format(new)))
    assert deployed(database(first, again.format(old)), "select count(*) from roles") == [(2,)]


def test_parents_are_compared_by_all_their_columns():
    first = roles().replace("name text unique", "".join(f"c{n}, " for n in range(150)) + "name")
    first = first.replace("roles values", "roles (id, name) values")
    with pytest.raises(Handover):
        deployed(database(first, DELETE + ADMIN))
    assert deployed(database(first, DELETE + ADMIN.replace("admin", "trial"))) == BEFORE


@pytest.mark.parametrize("then", ["", rebuild("select * from roles")])
def test_a_deleted_parent_has_moved_only_if_its_like_is_new(then):
    first = roles("no action").replace("text unique", "text")
    refill = "delete from roles where id = 2; insert into roles values (2, 'guest');"
    assert ("bob", "guest") in deployed(database(f"{first} insert into roles values (0, 'trial')", refill + then))
    with pytest.raises(Handover):
        deployed(database(first, f"{refill} insert into roles values (0, 'trial'); {then}"))


def test_a_new_column_may_refer_to_a_key_that_was_used_again():
    script = (
        f"delete from grants where role = 2; {DELETE} {ADMIN} alter table grants add boss references roles default 2"
    )
    assert deployed(database(roles(), script), "select name from grants join roles on id = boss") == [("admin",)]


@pytest.mark.parametrize("other", ["", "create table tags (name unique on conflict replace);"])
def test_the_work_for_one_deleted_parent_does_not_grow_with_the_table(other):
    def steps_with(count):
        steps = []
        numbers = f"with n (i) as (select 3 union select i + 1 from n where i < {count}) select i, i from n"
        kind = database(
            f"{roles()} {other} insert into roles {numbers}", f"delete from grants where role = 2; {DELETE}"
        )
        with after_first_migration(kind) as (host, db):
            sqlite3.Connection.set_progress_handler(db, lambda: steps.append(1), 100)
            host.rehearse(Committed(3, 1, None, version=3), checks_all_keys=False)
        return len(steps)

    assert 0 < steps_with(3000) < 2 * steps_with(3)


def test_a_change_of_the_schema_reads_no_other_table_again():
    first = roles() + "".join(f"create table t{n} (id integer primary key, role references roles);" for n in range(20))

    def reads_with(count):
        kind = database(first, "".join(f"alter table t0 add x{n}; update t0 set role = 1;" for n in range(count)))
        statements = []
        with after_first_migration(kind) as (host, db):
            sqlite3.Connection.set_trace_callback(db, statements.append)
            host.rehearse(Committed(3, 1, None, version=3), checks_all_keys=False)
        return sum("pragma_" in each and "'t19'" in each for each in statements)

    assert 0 < reads_with(5) == reads_with(1)


def test_turning_keys_off_for_a_script_allows_no_handover():
    with pytest.raises(Handover):
        deployed(database(roles(), f"pragma foreign_keys = off; {DELETE} {ADMIN} pragma foreign_keys = on"))
    assert ("bob", "admin") in deployed(database(roles().replace("= on", "= off"), DELETE + ADMIN))


@pytest.mark.parametrize(
    ("scripts", "hook", "culprit"),
    [
        ([DELETE, ADMIN], "", 2),
        ([DELETE, ""], ADMIN.replace("insert", "insert or ignore"), 2),
        (["delete from roles where false", DELETE + ADMIN, ""], "", 3),
        ([DELETE + ADMIN, REBUILD_GRANTS], "", 2),
    ],
)
def test_a_handover_names_the_script_that_removed_the_parent(scripts, hook, culprit):
    with pytest.raises(Handover, match=f"^migration {culprit} hands"):
        deployed(database(roles(), *scripts, hook=hook))


def test_a_later_step_may_complete_or_edit_what_an_earlier_one_did():
    assert deployed(database(roles(), SWAP, hook="update grants set role = 3 - role")) == BEFORE
    assert BEFORE[:1] == deployed(database(roles(), DELETE, "delete from grants where role = 2", ADMIN))
    back_by_a_detour = rebuild("select name from roles order by name desc", "name") + SWAP
    assert deployed(database(roles(), "update roles set id = 3 where id = 1", back_by_a_detour)) == BEFORE
    restate = "replace into roles select * from roles"
    scripts = [restate, "update roles set name = 'x' where id = 2", restate]
    assert [BEFORE[0], ("bob", "x")] == deployed(database(roles(), *scripts))


def test_composite_text_and_self_referring_keys_are_followed():
    first = """
        pragma foreign_keys = on;
        create table "a ""b" (x, "y'" text, primary key (x, "y'")) without rowid;
        create table c (p, q, foreign key (q, p) references "A ""B" ("Y'", x) on update cascade);
        create table tree (id integer primary key, up references tree, name);
        insert into "a ""b" values (1, 'one'); insert into c values (1, 'one');
        insert into tree values (2, null, 'root'), (1, 2, 'leaf');
    """
    move = """update "a ""b" set "y'" = 'two'; insert into "a ""b" values (1, 'one');"""
    for sql in (move, "delete from tree where id = 2; insert into tree (name) values ('new')"):
        with pytest.raises(Handover):
            deployed(database(first, sql))
    assert deployed(database(first, f"{move} update c set q = 'two'"), "select * from c") == [(1, "two")]


def test_a_conversion_may_write_while_it_reads():
    class Converting(database(roles(), "")):
        def switch_version(self, entry):
            if entry.version > 2:
                for (role,) in self.db.execute("select id from roles union all select role from grants"):
                    self.db.execute("update grants set role = role where role = ?", [role])
                    self.db.executemany("delete from roles where id = ?", [(7,), (8,)])

    assert deployed(Converting) == BEFORE


@pytest.mark.skipif(sqlite3.sqlite_version_info < (3, 35), reason="this SQLite has no drop column")
def test_the_trial_keeps_no_column_from_being_dropped():
    script = "insert into grants values ('eve', 1); alter table grants drop role"
    assert len(deployed(database(roles(), script), "select * from grants")) == 3


@pytest.mark.parametrize("action", ACTIONS[:3])
@pytest.mark.parametrize("sql", [DELETE, "update roles set id = 7 where id = 2", "drop table roles"])
def test_an_orphan_names_the_script_in_which_nothing_cascaded(action, sql):
    kind = database(roles(action), "delete from roles where false", sql, "create table later (n)")
    with pytest.raises(MigrationFailed, match=r"^after migration 3, .* Keys do not cascade in migration 3, .* grants"):
        deployed(kind)
    with pytest.raises(MigrationFailed, match="Keys do not cascade in migration 3"):
        kind(":memory:").db  # noqa: B018


def test_a_constraint_that_fails_for_lack_of_a_cascade_says_so():
    with pytest.raises(MigrationFailed, match=r"^migration 3 failed: UNIQUE .* Keys do not cascade in migration 2"):
        deployed(database(roles(), DELETE, "insert into grants values ('bob', 1)"))


@pytest.mark.parametrize(("action", "sql"), [("no action", DELETE), ("cascade", "insert into grants values ('x', 7)")])
def test_other_orphans_are_not_blamed_on_cascades(action, sql):
    with pytest.raises(MigrationFailed, match=r"violates a foreign key: \('grants', 'roles'\)$"):
        deployed(database(roles(action), sql))


@pytest.mark.real_clock
async def test_a_node_keeps_the_old_version_until_the_advice_is_followed(one_node, path):
    async with one_node(with_migrations(roles())(path)) as node:
        await node.barrier()
    async with one_node(with_migrations(roles(), DELETE + ADMIN)(path)) as node:
        with pytest.raises(ValueError, match=r"migration 2 hands rows of grants .* delete those rows"):
            await node.migrate()
        assert await node.query(Sql.rows(GRANTS)) == BEFORE
    async with one_node(with_migrations(roles(), f"delete from grants where role = 2; {DELETE} {ADMIN}")(path)) as node:
        assert await node.migrate() == 3
        assert BEFORE[:1] == await node.query(Sql.rows(GRANTS))
        with pytest.raises(trio_raft.MethodFailed, match="FOREIGN KEY"):
            await node.propose(Sql.run("insert into grants values ('eve', 7)"))
