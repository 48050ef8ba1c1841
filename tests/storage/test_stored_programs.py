"""The replicated classes and databases of each release open whole (``tests/golden/busy_programs.py``)."""

import pytest

from tests.golden.programs import Basket, Shelf
from tests.support.samples import ARCHIVES, opened, unpack
from tests.tasks.conftest import without_syncs
from trio_raft import CommandKey, Rejected, recovery

__all__ = ["without_syncs"]

CLASSES = ARCHIVES.with_name("classes")
DATABASES = ARCHIVES.with_name("databases")


def names_in(archives):
    return sorted(path.name.removesuffix(".tar.xz") for path in archives.iterdir())


def remove(root, pattern):
    paths = [*root.glob(pattern)]
    assert paths
    for path in paths:
        path.unlink()


async def check_contents(node, facts):
    """Each command key gets its first outcome, and applies nothing."""
    program = type(node.machine)
    async with node.session() as session:
        for part, known in facts["parts"].items():
            keys = {name: CommandKey.parse(key) for name, key in known["keys"].items()}
            assert await session.propose(program.add(part, "once"), key=keys["add"]) == tuple(known["result"])
            with pytest.raises(Rejected, match="refused"):
                await session.propose(program.refuse(part), key=keys["refuse"])
            with pytest.raises(TypeError, match="does not have the declared type"):
                await session.propose(program.misfit(part), key=keys["misfit"])
    assert await node.read(program.contents) == facts["contents"]


async def check_two_starts(root, facts, new_machine):
    """The second one finds what this version has stored, and goes on."""
    async with opened(root, new_machine()) as node:
        await check_contents(node, facts)
        await node.snapshot()
    async with opened(root, new_machine()) as node:
        await check_contents(node, facts)
        added = await node.propose(type(node.machine).add("log", "new"))
        assert added == (len(facts["contents"]["items"]) + 1, "log")


@pytest.mark.parametrize("source", ["snapshot and log", "log"])
@pytest.mark.parametrize("name", names_in(CLASSES))
async def test_class_opens_whole(name, source, tmp_path):
    """Values, their times, expiries, the switch, shared objects and the outcomes of keys are there."""
    facts = unpack(name, tmp_path, CLASSES)
    recovery.inspect_log(tmp_path / "n1", verify=True)
    if source == "log":
        remove(tmp_path, "n1/*.snapshot")
    await check_two_starts(tmp_path, facts, Basket)
    async with opened(tmp_path, Basket()) as node:
        assert node.machine.items[0] is node.machine.owners["snapshot"][0]


@pytest.mark.parametrize("source", ["file", "snapshot and log", "log"])
@pytest.mark.parametrize("name", names_in(DATABASES))
async def test_database_opens_whole(name, source, tmp_path):
    """Each source gives the same rows, with their dates and random numbers, and the same outcomes of keys."""
    facts = unpack(name, tmp_path, DATABASES)
    recovery.inspect_log(tmp_path / "n1", verify=True)
    if source != "file":
        remove(tmp_path, "n1.db*")
    if source == "log":
        remove(tmp_path, "n1/*.snapshot")
    await check_two_starts(tmp_path, facts, lambda: Shelf(tmp_path / "n1.db"))


async def test_database_that_lost_its_wal_opens_whole(tmp_path):
    facts = unpack("70008683_killed", tmp_path, DATABASES)
    remove(tmp_path, "n1.db-*")
    await check_two_starts(tmp_path, facts, lambda: Shelf(tmp_path / "n1.db"))


def test_database_of_0_6_0_shows_the_rules_of_its_entries(tmp_path):
    """A switch ran all its scripts before one call of the hook.  A result that did not fit undid nothing."""
    contents = unpack("70008683", tmp_path, DATABASES)["contents"]
    assert contents["switches"] == [
        "(1, 3, 'items owners switches')",
        "(3, 5, 'items owners prices switches tags')",
    ]
    assert sum("'misfit'" in row for row in contents["items"]) == 2
