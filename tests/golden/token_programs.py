"""Make and check the directory of a node that has switched to format 5, and has run all calls of ``tokens.py``.

    PYTHONPATH=. python tests/golden/token_programs.py tests/golden/format_5/NAME.tar.xz

NAME begins with "class" or "database".  If it ends in "_killed", the files are those of the running node.  The calls
run in format 4, and in format 5 before and after a snapshot.  Never make an existing archive again.
"""

import json

import trio

from tests.golden.busy_programs import make_archive, running
from tests.golden.habit_programs import call_all
from tests.golden.program_checks import check_refused_rebuild, remove
from tests.golden.sample import config_of, held_address
from tests.golden.tokens import Vault, Wallet
from tests.support.formats import held_at
from tests.support.samples import opened

SOURCES = ("all files", "snapshot and log", "log")


def new_machine(name, root):
    return Vault(root / "n1.db") if name.startswith("database") else Wallet()


async def fill(root, target):
    """Returns the directory with the files to store."""
    live = root / "live"
    live.mkdir()
    config = config_of(live, "n1", members={"n1": held_address()})
    with held_at(4):
        async with running(config, new_machine(target.name, live)) as node:
            parts = [await call_all(node)]
    async with running(config, new_machine(target.name, live)) as node:
        parts.append(await call_all(node))
        secret = (await node.snapshot()).meta.secret
        parts.append(await call_all(node))
        (live / "facts.json").write_text(json.dumps({"parts": parts, "secret": secret}))
        if target.name.endswith("_killed.tar.xz"):
            await trio.sleep(3)  # Each second, the node records what a replay must match.
            await trio.run_process(["cp", "-a", live, root / "killed"])
            return root / "killed"
    return live


async def check_outcomes(name, source, root, facts):
    if source != "all files":
        for path in [*root.glob("n1.db*"), *root.glob("n1/closing*")]:
            path.unlink()
    if source == "log":
        remove(root, "n1/*.snapshot")
        remove(root, "n1/*.notes")
    accepted = 0 if source == "all files" else await check_refused_rebuild(root, new_machine(name, root))
    async with opened(root, new_machine(name, root), accept_replay=accepted) as node:
        for part in facts["parts"]:
            found = await call_all(node, part["keys"])
            assert found["outcomes"] == part["outcomes"]
        assert found["contents"] == part["contents"]
        assert (await node.snapshot()).meta.secret == facts["secret"]


if __name__ == "__main__":
    make_archive(fill)
