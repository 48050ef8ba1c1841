"""Make the directories of three members, of which n3 is fenced, with the imported version of trio_raft.

    PYTHONPATH=RELEASE:. python tests/golden/fenced_programs.py tests/golden/fenced/NAME_class.tar.xz
    PYTHONPATH=RELEASE:. python tests/golden/fenced_programs.py tests/golden/fenced/NAME_database.tar.xz

If the name ends in "_killed", the files are those of the running nodes.
Add archives for each release.  Never make an existing one again: users have data like it.
"""

import json
from contextlib import AsyncExitStack

import trio

import trio_raft
from tests.golden.busy_programs import make_archive
from tests.golden.programs import Basket, OddBasket, OddShelf, Shelf
from tests.golden.sample import config_of
from trio_raft.testing._world.network import MemoryNetwork

MEMBERS = {name: f"{name}:7000" for name in ("n1", "n2", "n3")}

ODD_CODE = {Shelf: "edit-450443f7", Basket: "edit-3e5b9fb6"}
"""The values of ``accept_code`` without which the members refuse the wrong deploy on n3."""


async def fill(root, target):
    """Returns the directory with the files to store."""
    live = root / "live"
    live.mkdir()
    if "_database" in target.name:
        machines = [Shelf(live / "n1.db"), Shelf(live / "n2.db"), OddShelf(live / "n3.db")]
    else:
        machines = [Basket(), Basket(), OddBasket()]
    program = type(machines[0])
    network = MemoryNetwork()
    async with AsyncExitStack() as stack:
        nodes = []
        for name, machine in zip(MEMBERS, machines, strict=True):
            config = config_of(live, name, members=MEMBERS, accept_code=ODD_CODE[program])
            opening = trio_raft.open_node(config, machine, transport=network.transport(name))
            nodes.append(await stack.enter_async_context(opening))
        sound, _, odd = nodes
        await sound.wait_leader()
        while (await sound.status()).state_version != program.state_version:  # noqa: ASYNC110
            await trio.sleep(0.05)
        if await sound.verify_leader() != "n1":
            await sound.transfer_leadership("n1")
        await sound.propose(program.register("ann"))
        assert (await sound.verify()).diverged == ("n3",)
        await sound.propose(program.add("ann", "after the fence"))
        await trio.sleep(3)  # Each second, a node records what a replay must match.
        assert ("fenced", "n3") in [(each.code, each.member) for each in (await odd.status()).problems]
        contents = await sound.read(program.contents)
        (live / "facts.json").write_text(json.dumps({"contents": contents, "applied": odd.last_applied}))
        if target.name.endswith("_killed.tar.xz"):
            await trio.run_process(["cp", "-a", live, root / "killed"])
            return root / "killed"
    return live


if __name__ == "__main__":
    make_archive(fill)
