"""Make and check the directory of a killed node that has run all calls of ``habits.py``, with the imported version.

    PYTHONPATH=RELEASE:. python tests/golden/habit_programs.py tests/golden/refusals/NAME_class.tar.xz
    PYTHONPATH=RELEASE:. python tests/golden/habit_programs.py tests/golden/refusals/NAME_database.tar.xz

If the name ends in "_snapshot", a snapshot has the outcomes too.
Add archives for each release.  Never make an existing one again: users have data like it.
"""

import json

import trio

from tests.golden.busy_programs import make_archive, running
from tests.golden.habits import EVERYDAY_VALUES, Daybook, Notebook, outcome_of
from tests.golden.program_checks import check_refused_rebuild, remove
from tests.golden.sample import config_of, held_address
from tests.support.samples import opened
from trio_raft import CommandKey

SOURCES = ("all files", "log and notes", "log")
"""The notes make a node check its replay.  Without them, each outcome must come from that replay."""


def new_machine(name, root):
    return Daybook(root / "n1.db") if "_database" in name else Notebook()


async def fill(root, target):
    """Returns the directory with the files to store."""
    live = root / "live"
    live.mkdir()
    config = config_of(live, "n1", members={"n1": held_address()})
    async with running(config, new_machine(target.name, live)) as node:
        for value in EVERYDAY_VALUES.values():  # From format 4 on, the log has them as arguments.
            await outcome_of(node.propose(type(node.machine).take(value)))
        facts = await call_all(node)
        if target.name.endswith("_snapshot.tar.xz"):
            await node.snapshot()
        (live / "facts.json").write_text(json.dumps(facts))
        await trio.sleep(3)  # Each second, the node records what a replay must match.
        await trio.run_process(["cp", "-a", live, root / "killed"])
    return root / "killed"


async def call_all(node, keys=None):
    """With the keys of an earlier run, this gets its outcomes."""
    program = type(node.machine)
    calls = program.calls()
    async with node.session() as session:
        keys = keys or {name: str(await session.new_key(lifetime=1 << 31)) for name in calls}
        outcomes = {
            name: await outcome_of(session.propose(calls[name], key=CommandKey.parse(key)))
            for name, key in keys.items()
        }
    return {"keys": keys, "outcomes": outcomes, "contents": await node.read(program.contents)}


def keep_only(source, root):
    if source != "all files":
        for path in [*root.glob("n1.db*"), *root.glob("n1/*.snapshot")]:
            path.unlink()
    if source == "log":
        remove(root, "n1/*.notes")


async def check_outcomes(name, source, root, facts):
    keep_only(source, root)
    accepted = 0 if source == "all files" else await check_refused_rebuild(root, new_machine(name, root))
    async with opened(root, new_machine(name, root), accept_replay=accepted) as node:
        found = await call_all(node, facts["keys"])
    changed = {call: outcome for call, outcome in found["outcomes"].items() if outcome != facts["outcomes"][call]}
    assert not changed, changed
    assert found["contents"] == facts["contents"]


if __name__ == "__main__":
    make_archive(fill)
