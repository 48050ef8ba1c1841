"""A no-break space does not turn a migration's keywords into a name in silence."""

import pytest

import trio_raft
from tests.sqlite.machines import Sql, with_migrations
from tests.support.formats import held_at
from trio_raft._sqlite.migrations.migrations import MigrationFailed

pytestmark = pytest.mark.real_clock

PASTED = "select 1;\ncreate table u (n text\xa0not null)"
KEEP = "-- keep odd spaces"
PROBLEM = rf'migration 2 failed: .*U\+00A0 \(no-break space\).*append the migration "{KEEP}" \(line 2\)'
IS_NOT_NULL = "select \"notnull\" from pragma_table_info('u')"


@pytest.mark.parametrize("first", ["", KEEP])
def test_a_unit_test_refuses_it(first):
    with pytest.raises(MigrationFailed, match=PROBLEM):
        with_migrations(first, PASTED)(":memory:").rows("select 1")


async def test_a_new_cluster_stops_until_the_script_is_corrected(one_node, path):
    with pytest.raises(trio_raft.StateMachineError, match=PROBLEM):
        async with one_node(with_migrations("", PASTED)(path)) as node:
            await node.query(Sql.rows(IS_NOT_NULL))
    async with one_node(with_migrations("", PASTED.replace("\xa0", " "))(path)) as node:
        assert await node.query(Sql.rows(IS_NOT_NULL)) == [(1,)]


async def test_a_deploy_is_refused_at_the_start(one_node, path):
    async with one_node(with_migrations("create table t (n)")(path)) as node:
        await node.query(Sql.rows("select * from t"))
    with pytest.raises(trio_raft.ConfigurationError, match=PROBLEM):
        async with one_node(with_migrations("create table t (n)", PASTED)(path)):
            pytest.fail("it has started")


@pytest.mark.slow
@pytest.mark.parametrize("is_rebuilt", [False, True])
async def test_a_script_that_ran_in_an_earlier_format_needs_no_step(one_node, path, is_rebuilt):
    with held_at(4):
        async with one_node(with_migrations(PASTED)(path)) as node:
            assert await node.query(Sql.rows(IS_NOT_NULL)) == [(0,)]
    if is_rebuilt:
        for each in path.parent.glob(f"{path.name}*"):
            each.unlink()
    for _ in range(2):  # The first start switches to the fifth format.
        async with one_node(with_migrations(PASTED, "create table t (n)")(path)) as node:
            await node.migrate()
            assert await node.query(Sql.rows(IS_NOT_NULL)) == [(0,)]


@pytest.mark.parametrize(
    "scripts",
    [
        ["""create table u ("a\xa0b" default '\xa0' /* \xa0 */); -- \xa0\n\xa0"""],
        ["-- +goose Up\ncreate table u (n);\n-- +goose Down\ndrop\xa0table u;"],
        [PASTED, KEEP],
    ],
)
async def test_it_may_be_quoted_or_kept(one_node, path, scripts):
    async with one_node(with_migrations(*scripts)(path)) as node:
        assert await node.query(Sql.rows("select count(*) from u")) == [(0,)]
