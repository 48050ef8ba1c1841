"""Make and check the directories of clusters with members in doubt, with the imported version of trio_raft.

    PYTHONPATH=RELEASE:. python tests/golden/doubting_programs.py tests/golden/doubts/NAME_class.tar.xz
    PYTHONPATH=RELEASE:. python tests/golden/doubting_programs.py tests/golden/doubts/NAME_database.tar.xz

An archive has a cluster for each scene, in which n3 runs a wrong deploy.  All of it happens on virtual time.
If the name ends in "_killed", the files are those of the running nodes.
Add archives for each release.  Never make an existing one again: users have data like it.
"""

import json
from contextlib import asynccontextmanager, suppress
from functools import partial
from unittest import mock

import attrs
import trio

from tests.corpus.members import Members
from tests.corpus.on_nodes import RECORDING_SECONDS, RUN_SECONDS
from tests.golden.busy_programs import make_archive
from tests.golden.programs import Basket, OddBasket, OddShelf, Shelf
from trio_raft import NoLeader, Snapshots, testing
from trio_raft._rules.trust import Trust, permissions

NAMES = ("n1", "n2", "n3")

SCENES = {
    "tie": {"n1": "disputed", "n2": "copy", "n3": "disputed"},
    "replaced": {"n1": "trusted", "n2": "trusted", "n3": "replaced"},
    "chosen": {"n1": "trusted", "n2": "trusted", "n3": "chosen"},
}
"""Each member's trust at the end.  ``fenced_programs.py`` has the remaining value."""


async def fill(root, target):
    """Returns the directory with the files to store."""
    facts = {}
    for scene, trusts in SCENES.items():
        (root / scene).mkdir()
        async with open_cluster(target.name, root / scene) as cluster:
            await play(scene, cluster)
            facts[scene] = await cluster.compare()
            await trio.sleep(RECORDING_SECONDS)
            assert cluster.trusts() == trusts, cluster.trusts()
            stop = cluster.kill if target.name.endswith("_killed.tar.xz") else cluster.close
            for name in reversed(NAMES):
                await stop(name)
    (root / "facts.json").write_text(json.dumps(facts))
    return root


async def play(scene, cluster):
    program = cluster.program
    leader = cluster.nodes["n1"]
    await leader.wait_for(lambda node: node.machine.state_version == program.state_version)
    if await leader.verify_leader() != "n1":
        await leader.transfer_leadership("n1")

    async def diverge():
        await leader.propose(program.register("ann"))
        assert "n3" in (await leader.verify()).diverged
        await trio.sleep(RECORDING_SECONDS)

    async def return_by_snapshot(name):
        with suppress(NoLeader):  # In a tie, it has missed the entries of ``diverge``.
            await leader.propose(program.add("ann", "in doubt"))
        await leader.snapshot()
        await cluster.start(name)
        await cluster.nodes[name].wait_applied(leader.last_applied)

    if scene == "tie":
        await cluster.close("n2")
        await diverge()
        await return_by_snapshot("n2")
    elif scene == "replaced":
        await diverge()
        await cluster.close("n3")
        await return_by_snapshot("n3")
    else:
        await diverge()
        await cluster.nodes["n3"].unfence()


async def check_scene(name, scene, root, facts):
    """Each member has its trust before it meets the others, and keeps it afterwards.  No state has changed."""
    async with open_cluster(name, root / scene) as cluster:
        assert cluster.trusts() == SCENES[scene], cluster.trusts()
        assert [each._server.trust.is_tied for each in cluster.nodes.values()] == [scene == "tie"] * 3
        found = await cluster.compare()
        assert found == facts[scene], (found, facts[scene])
        await trio.sleep(RECORDING_SECONDS)
        assert cluster.trusts() == SCENES[scene], cluster.trusts()


@asynccontextmanager
async def open_cluster(archive_name, directory):
    programs = (Shelf, OddShelf) if "_database" in archive_name else (Basket, OddBasket)
    with trio.fail_after(RUN_SECONDS):
        async with trio.open_nursery() as nursery:
            cluster = Cluster(nursery, directory, *programs)
            for name in NAMES:
                await cluster.start(name)
            yield cluster
            nursery.cancel_scope.cancel()


class Cluster(Members):
    def __init__(self, nursery, directory, program, odd_program):
        super().__init__(nursery, directory, program, NAMES)
        self.program = program
        self._odd_program = odd_program

    async def start(self, name):
        self.machine_class = self._odd_program if name == "n3" else self.program
        await super().start(name)

    def trusts(self):
        return {name: node._server.trust.value.value for name, node in self.nodes.items()}

    async def compare(self):
        """Who differs, what each member holds, and the files in which members keep earlier states."""
        await self.nodes["n1"].wait_leader()
        verification = await self.nodes["n1"].verify()
        serving = [name for name, trust in self.trusts().items() if trust != "replaced"]
        return {
            "compared": sorted(verification.digests),
            "diverged": sorted(verification.diverged),
            "contents": {name: await self.contents(self.nodes[name]) for name in serving},
            "kept": {name: sorted(path.name for path in self.home_of(name).glob("data/fenced-*")) for name in NAMES},
        }

    async def contents(self, node):
        """A member in a tie answers no read, so this lifts its stop for one."""
        trust = node._server.trust
        # The read's own round of heartbeats would update the permissions.
        with mock.patch.multiple(trust, may=permissions(Trust.TRUSTED), _update=lambda: None):
            return await node.read(self.program.contents)

    def _config(self, name, home):
        return attrs.evolve(super()._config(name, home), snapshots=Snapshots(trailing_entries=0, pinned_entries=0))


if __name__ == "__main__":
    make_archive(fill, partial(testing.run, seed=0))
