"""A healthy database always gives a snapshot and an equal digest.  A damaged one gives no snapshot."""

import sqlite3
from contextlib import suppress

import pytest

import trio_raft
from tests.sqlite.machines import Sql, plain_rows

pytestmark = pytest.mark.real_clock


class Custom(Sql):
    direction = 1

    def connection_opened(self, db):
        db.create_function("inverse", 1, lambda number: 1 / number, deterministic=True)
        db.create_collation("mine", lambda one, other: self.direction * ((one > other) - (one < other)))


NUMBERS = "with recursive numbers (n) as (select 1 union all select n + 1 from numbers limit 400)"

LINKS = f"""
    create table t (post integer, tag text, primary key (tag, post)) without rowid;
    {NUMBERS} insert into t select n, 'tag ' || n from numbers;
"""

FAILING_COLUMN = f"""
    create table t (n, tag);
    {NUMBERS} insert into t select n - 1, 'tag ' || n from numbers;
    alter table t add column x text as (inverse(n));
"""

HEALTHY = {
    "a key in another order than the columns": LINKS,
    "a generated column that fails": FAILING_COLUMN,
    "a generated column that is no JSON": """
        create table t (a); insert into t values ('{'); alter table t add column b text as (json_extract(a, '$.b'))
    """,
    "a default of another type": """
        create table t (a integer) strict;
        savepoint s; alter table t add column b text default 5; release s;
        insert into t (a) values (1);
        create table u (a); insert into u values (1);
        alter table u add column b text default 5; alter table u add column c integer default '5';
    """,
    "a check of the time": "create table t (at check (at = current_date)); insert into t values (current_date)",
    "a collation": "create table t (a collate mine primary key) without rowid; insert into t values ('a'), ('b')",
    "another collation in the key": """
        create table t (a collate mine, primary key (a collate binary desc)) without rowid;
        insert into t values ('a'), (cast(x'ff' as text));
    """,
    "text that is not UTF-8": """
        create table t (a text collate mine primary key) without rowid; insert into t values (cast(x'ff' as text))
    """,
    "odd names": '''
        create table "2024 ""sales""" ("a b", "", "order"); insert into "2024 ""sales""" values (1, 2, 3);
        create table "7" (a, b, primary key (b, a)) without rowid; insert into "7" values (1, 2);
        create table "" (_rowid_, rowid, oid); insert into "" values (1, 1, 1), (1, 1, 1);
        create virtual table "using fts5 ""é" using "RTREE" (rowid, "a b", c);
        insert into "using fts5 ""é" values (1, 2, 3);
    ''',
    "the most columns": f"""
        create table t ({", ".join(f"c{number}" for number in range(2000))}); insert into t (c1999) values (1)
    """,
    "a stale full-text index": """
        create table "1 text" (body); insert into "1 text" values ('not indexed');
        create virtual table words using fts5 (body);
        insert into words values ('a'); update words_content set c0 = 'b';
    """,
}


@pytest.mark.parametrize("name", HEALTHY)
async def test_what_sql_has_stored_gives_a_snapshot_and_a_digest(one_node, path, name):
    async with one_node(Custom(path)) as node:
        await node.propose(Custom.script(HEALTHY[name]))
        await node.snapshot()
        assert not (await node.verify()).missing


@pytest.mark.slow
@pytest.mark.parametrize("later", [Sql, type("Custom", (Custom,), {"direction": -1})])
async def test_a_function_or_collation_that_has_changed_is_no_damage(one_node, path, later):
    async with one_node(Custom(path)) as node:
        await node.propose(Custom.script(FAILING_COLUMN + "create index by_tag on t (tag collate mine)"))
        if later is not Sql:
            await node.propose(Custom.script(HEALTHY["a collation"].replace(" t ", " u ")))
    async with one_node(later(path)) as node:
        await node.snapshot()
        assert not (await node.verify()).missing


def overwrite_page_header(data):
    start = data.rindex(b"tag 399") // 4096 * 4096
    data[start + 3 : start + 5] = b"\x00\x01"  # The number of cells.


def overwrite_record_header(data):
    start = data.rindex(b"tag 399")
    place = data.rindex(bytes([13 + 2 * len("tag 399")]), 0, start)
    data[place] = 127  # The text is longer than its record.


@pytest.mark.parametrize("script", [LINKS, FAILING_COLUMN], ids=["links", "failing column"])
@pytest.mark.parametrize("overwrite", [overwrite_page_header, overwrite_record_header])
async def test_a_false_alarm_hides_no_damage(one_node, path, script, overwrite):
    async with one_node(Custom(path)) as node:
        await node.propose(Custom.script(script))
    data = bytearray(path.read_bytes())
    overwrite(data)
    path.write_bytes(data)
    with suppress(sqlite3.Error):
        if plain_rows(path, "pragma quick_check") == [("ok",)]:
            pytest.skip("the check of this SQLite decodes no row of that table, so it raises no alarm")
    async with one_node(Custom(path)) as node:
        with pytest.raises(trio_raft.SnapshotUnavailable, match=r"damaged|malformed"):
            await node.snapshot()


@pytest.mark.slow
@pytest.mark.parametrize("finder", ["snapshot", "verify"])
async def test_the_remedy_of_the_status_repairs_a_damaged_database(one_node, path, finder):
    async with one_node(Custom(path)) as node:
        await node.propose(Custom.script(LINKS))
    data = bytearray(path.read_bytes())
    overwrite_record_header(data)
    path.write_bytes(data)
    async with one_node(Custom(path)) as node:
        with suppress(trio_raft.RaftError):
            await getattr(node, finder)()
        problems = [each for each in (await node.status()).problems if each.code.endswith("_failed")]
        assert "its database is damaged" in problems[0].text
        assert all(f"move {path} away together with its -wal and -shm" in each.remedy for each in problems)
    for file in path.parent.glob(f"{path.name}*"):
        file.rename(file.with_name(f"damaged-{file.name}"))
    async with one_node(Custom(path)) as node:
        assert await node.query(Sql.rows("select count(*), max(tag) from t")) == [(400, "tag 99")]
        await node.snapshot()
        assert not [each for each in (await node.status()).problems if each.code.endswith("_failed")]


async def digest_after(raft_cluster, *scripts):
    async with raft_cluster(Sql, trio_raft.testing.ClusterSettings(size=1)) as cluster:
        node = await cluster.wait_leader()
        for script in scripts:
            await node.propose(Sql.script(script))
        [digest] = (await node.verify()).digests.values()
        return digest


SQUARE = "json_array(json_array(n, 0), json_array(n + 1, 0), json_array(n + 1, 1), json_array(n, 0))"


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "columns", "values", "change"),
    [
        ("rtree (id, low, high, +note)", "id, low, high, note", "n, n % 37, n % 37 + 1, n", "note = 0"),
        pytest.param(
            "rtree_i32 (id, low, high)", "id, low, high", "n, n % 37, n % 37 + 1", "high = 99", marks=pytest.mark.soak
        ),
        ("geopoly (note)", "rowid, _shape, note", f"n, {SQUARE}, n", "note = 0"),
        pytest.param("fts3 (text)", "rowid, text", "n, 'word ' || n", "text = 'word 0'", marks=pytest.mark.soak),
        ("fts4 (text)", "rowid, text", "n, 'word ' || n", "text = 'word 0'"),
        ("fts5 (text)", "rowid, text", "n, 'word ' || n", "text = 'word 0'"),
    ],
)
async def test_the_digest_has_the_rows_of_a_virtual_table_and_not_its_index(
    raft_cluster, module, columns, values, change
):
    if (module.split()[0],) not in plain_rows(":memory:", "pragma module_list"):
        pytest.skip("this SQLite lacks the module")
    create = f"create virtual table v using {module}"
    insert = f"{NUMBERS} insert into v ({columns}) select {values} from numbers order by n"
    digest = await digest_after(raft_cluster, create, insert)
    assert await digest_after(raft_cluster, create, f"{insert} desc") == digest
    assert await digest_after(raft_cluster, create, insert, f"update v set {change} where rowid = 7") != digest


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "change"),
    [
        ("create table t (_rowid_); insert into t values (1)", "update t set rowid = 2"),
        ("create table t (_rowid_, rowid, oid); insert into t values (1, 1, 1)", "update t set oid = 2"),
        ("create virtual table t using fts4 (a); create table t_data (n)", "insert into t_data values (1)"),
        (HEALTHY["the most columns"], "update t set c1999 = 2"),
    ],
    ids=range(4),
)
async def test_a_name_hides_nothing_from_the_digest(raft_cluster, script, change):
    assert await digest_after(raft_cluster, script) != await digest_after(raft_cluster, script, change)


@pytest.mark.slow
async def test_the_digest_of_a_database_changes_only_with_its_rules(raft_cluster):
    """Members compare only digests with one text before the colon.  Release 0.6.0 has no slash there."""
    assert await digest_after(raft_cluster, LINKS, HEALTHY["odd names"]) == "0/3:77268bff645991e0b9de1b8810ea6dcd"
