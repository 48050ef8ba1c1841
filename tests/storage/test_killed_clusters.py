"""A cluster of each stored format that was killed under writes starts whole (``tests/golden/killed_clusters.py``)."""

import random
from contextlib import AsyncExitStack

import pytest
import trio

from tests.golden.killed_clusters import CLUSTERS, KINDS, config_of
from tests.releases.member import until
from tests.support.releases import COMMITS
from tests.support.samples import ARCHIVES, unpack
from tests.tasks.conftest import without_syncs
from trio_raft import testing
from trio_raft._formats import LATEST_FORMAT
from trio_raft._runtime.environment import Environment
from trio_raft.testing._world.environment import VirtualClock, VirtualWorkers

__all__ = ["without_syncs"]

KILLED = ARCHIVES.with_name("killed")

FORMATS = {
    # The kind: {a release: the format that it has stored}.
    "machine": {"0.2.0": 1, "0.3.0": 2, "0.18.0": 2},
    "store": {"0.3.0": 1, "0.4.0": 2, "0.5.0": 3, "0.6.0": 4, "0.18.0": 4},
    "class": {"0.6.0": 1, "0.7.0": 2, "0.8.0": 3, "0.18.0": 4, "0.19.0": 5, "0.20.0": 6},
    "database": {"0.6.0": 1, "0.7.0": 2, "0.8.0": 3, "0.18.0": 4, "0.19.0": 5, "0.20.0": 6},
}
NEWEST = {"machine": 2, "store": 4, "class": LATEST_FORMAT, "database": LATEST_FORMAT}


@pytest.mark.gate_cases
@pytest.mark.parametrize("cluster", CLUSTERS)
@pytest.mark.parametrize(("kind", "release"), [(kind, release) for kind in FORMATS for release in FORMATS[kind]])
def test_starts_whole(kind, release, cluster, tmp_path):
    """A majority serves alone, although its notes say that the absent member is old.  Then all start, and again."""
    facts = unpack(f"{COMMITS[release]}_{kind}", tmp_path, KILLED)[cluster]
    assert facts["format"] == FORMATS[kind][release]
    if cluster == "three" and kind in ("machine", "store") and release != "0.2.0":
        assert len([*tmp_path.glob("three/*/features.notes")]) == 3
    testing.run(check_starts, KINDS[kind], tmp_path / cluster, facts, NEWEST[kind], seed=0)


async def check_starts(kind, root, facts, newest):
    everyone = list(facts["members"])
    known, acknowledged = facts["lines"], facts["acknowledged"]
    for start, names in enumerate([everyone[:2], everyone, everyone]):
        with trio.fail_after(120):
            async with AsyncExitStack() as stack:
                programs = await start_members(stack, kind, root, facts["members"], names)
                for program in programs:
                    acknowledged.append(f"start {start} of {program.node.node_id}")
                    await program.write(acknowledged[-1])
                lines, *others = [await program.lines() for program in programs]
                assert others == [lines] * len(others)
                assert set(known) <= set(lines)
                assert [text for text in acknowledged if sum(text in line for line in lines) != 1] == []
                known = lines
                if names == everyone:
                    await programs[0].prepare()
                    await until(lambda programs=programs: all(each.format() == newest for each in programs))
                    assert (await programs[0].node.verify()).diverged == ()


async def start_members(stack, kind, root, members, names):
    """On virtual time, and without sockets, since the stored addresses are not ours any more."""
    network, programs = testing.MemoryNetwork(), []
    for name in names:
        workers = VirtualWorkers(latency=0.0)
        environment = Environment(clock=VirtualClock(), random=random.Random(name), run_blocking=workers)
        opening = kind.open(config_of(root, name, members), transport=network.transport(name), environment=environment)
        programs.append(await stack.enter_async_context(opening))
    for program in programs:
        await program.node.wait_leader()
    return programs
