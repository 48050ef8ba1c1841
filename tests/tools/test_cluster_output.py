"""What `status` and `verify` say about the versions of the members."""

import platform

import attrs
import pytest

from tests.replicated.deploys import OLD
from trio_raft._cli.cluster.output import status_lines, verification_lines

DATABASE = {"python_version": "3.11.2", "sqlite_version": "3.40.1", "state_version": 2}


@pytest.fixture
async def status(raft_cluster):
    async with raft_cluster(OLD) as cluster:
        leader = await cluster.wait_leader()
        return attrs.asdict(await leader.status())


def runtimes(status):
    return [line for line in status_lines(status) if line.startswith("Python")]


async def test_equal_members_share_a_line(status):
    assert runtimes(status) == [f"Python {platform.python_version()}, state_version 1: n1, n2, n3"]


async def test_members_that_differ_have_their_own_lines(status):
    for member, change in zip(status["members"], [{}, {"sqlite_version": "3.46.1"}, {}], strict=True):
        member.update(DATABASE | change)
    assert runtimes(status) == [
        "Python 3.11.2, SQLite 3.40.1, state_version 2: n1, n3",
        "Python 3.11.2, SQLite 3.46.1, state_version 2: n2",
    ]


async def test_an_unreachable_member_has_no_line(status):
    status["members"][2].update(python_version="", state_version=None)
    assert runtimes(status) == [f"Python {platform.python_version()}, state_version 1: n1, n2"]


@pytest.mark.parametrize(("version", "migrations"), [(2, "1 migration"), (3, "2 migrations")])
async def test_a_databases_version_is_explained_by_its_migrations(status, version, migrations):
    status["members"][0].update(DATABASE)
    lines = status_lines(status | {"state_version": version})
    assert f"The database has run {migrations}, so the cluster is at state_version {version}." in lines


def test_digests_of_another_release_are_not_called_equal_or_diverged():
    found = {"index": 5, "digests": {"n1": "0/p1:aa", "n2": "0/p1:aa", "n3": "0:bb"}, "diverged": [], "missing": ["n3"]}
    *_, sentence = verification_lines(found | {"problems": []})
    assert "their release were not compared" in sentence
