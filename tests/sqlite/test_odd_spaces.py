"""A no-break space does not turn a migration's keywords into a name in silence."""

import pytest

import trio_raft
from tests.sqlite.machines import Sql, with_migrations

PASTED = "select 1;\ncreate table u (n text\xa0not null)"
KEEP = "-- keep odd spaces"


@pytest.mark.parametrize("first", ["", KEEP])
async def test_it_is_refused_before_any_file_is_made(config, path, first):
    problem = rf'line 2 of migration 2 .*U\+00A0 \(no-break space\).*append the migration "{KEEP}"'
    with pytest.raises(trio_raft.ConfigurationError, match=problem):
        async with trio_raft.open_node(config, with_migrations(first, PASTED)(path)):
            pytest.fail("it has started")
    assert list(path.parent.iterdir()) == []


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
