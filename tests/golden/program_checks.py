"""Checks what ``busy_programs.py`` has stored.  The last release runs these checks too."""

import re
import sqlite3
import sys

import pytest

from tests.golden.programs import Basket, Chest, Crate, Hamper, Rack, Shelf
from tests.support.samples import opened
from trio_raft import CommandKey, ConfigurationError, MethodFailed, Rejected, recovery

CLASS_SOURCES = ("snapshot and log", "log")
DATABASE_SOURCES = ("file", *CLASS_SOURCES)

EARLIER_FORMATS = {"70008683": 1, "ef95b71f": 2, "9445ab2f": 3, "cca961dd": 3}

RUNNING_VERSIONS = f"SQLite {sqlite3.sqlite_version} and Python {sys.version_info.major}.{sys.version_info.minor}"


async def check_class(name, source, root, facts):
    recovery.inspect_log(root / "n1", verify=True)
    if source == "log":
        remove(root, "n1/*.snapshot")
    program = {1: Basket, 2: Hamper, 3: Crate, 4: Chest}[format_of(name)]
    await check_two_starts(root, facts, program)
    async with opened(root, program()) as node:
        assert node.machine.items[0] is node.machine.owners["snapshot"][0]


async def check_database(name, source, root, facts):
    recovery.inspect_log(root / "n1", verify=True)
    if source != "file":
        remove(root, "n1.db*")
    if source == "log":
        remove(root, "n1/*.snapshot")
    program = Rack if format_of(name) >= 3 else Shelf
    misfit = TypeError if format_of(name) == 1 else MethodFailed
    accepted = 0 if source == "file" else await check_refused_rebuild(root, program(root / "n1.db"))
    await check_two_starts(root, facts, lambda: program(root / "n1.db"), misfit=misfit, accept_replay=accepted)


async def check_refused_rebuild(root, machine):
    """Require the refusal to rebuild a lost database, if other versions of SQLite or Python have applied its log.

    Returns the ``accept_replay`` for the next start, which is 0 if the node must rebuild without it.
    """
    recorded = recorded_versions(root)
    if recorded in (None, RUNNING_VERSIONS):
        return 0
    last = recovery.inspect_log(root / "n1").last.index
    with pytest.raises(ConfigurationError) as refusal:
        async with opened(root, machine):
            pass
    assert f"applied with {recorded}, but {RUNNING_VERSIONS} may compute" in str(refusal.value)
    assert f"set accept_replay={last} " in str(refusal.value)
    return last


def recorded_versions(root):
    """The versions of SQLite and Python in the node's notes, or None without these.  0.6.0 has recorded none."""
    notes = root / "n1" / "runtimes.notes"
    if not notes.exists():
        return None
    [versions] = re.findall(rb"SQLite [\d.]+ and Python \d+\.\d+", notes.read_bytes())
    return versions.decode()


def format_of(name):
    return EARLIER_FORMATS.get(name.removesuffix("_killed"), 4)


def remove(root, pattern):
    paths = [*root.glob(pattern)]
    assert paths
    for path in paths:
        path.unlink()


async def check_contents(node, facts, misfit):
    """Each command key gets its first outcome, and applies nothing."""
    program = type(node.machine)
    async with node.session() as session:
        for part, known in facts["parts"].items():
            keys = {name: CommandKey.parse(key) for name, key in known["keys"].items()}
            assert await session.propose(program.add(part, "once"), key=keys["add"]) == tuple(known["result"])
            with pytest.raises(Rejected, match="refused"):
                await session.propose(program.refuse(part), key=keys["refuse"])
            with pytest.raises(misfit, match="does not have the declared type"):
                await session.propose(program.misfit(part), key=keys["misfit"])
            for key, result in known.get("padded", {}).items():
                assert await session.propose(program.pad(part, len(result)), key=CommandKey.parse(key)) == result
    assert await node.read(program.contents) == facts["contents"]


async def check_two_starts(root, facts, new_machine, *, misfit=TypeError, accept_replay=0):
    """The second one finds what this version has stored, and goes on."""
    async with opened(root, new_machine(), accept_replay=accept_replay) as node:
        await check_contents(node, facts, misfit)
        await node.snapshot()
    async with opened(root, new_machine()) as node:
        await check_contents(node, facts, misfit)
        added = await node.propose(type(node.machine).add("log", "new"))
        assert added == (len(facts["contents"]["items"]) + 1, "log")
