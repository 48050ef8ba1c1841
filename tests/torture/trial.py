"""One trial: a new cluster on new file systems, load, faults one after the other, and a comparison after each."""

import random
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import attrs
import trio

from cluster_demo.child import Condition
from cluster_demo.cluster import Cluster, Feed
from cluster_demo.script import verify
from cluster_demo.writes import Outcome, Writes
from tests.torture.faults import Fault, Machines
from tests.torture.file_systems import file_systems
from tests.torture.injection import CannotTrace
from tests.torture.tally import Row

NODES = ("n1", "n2", "n3")

WRITES_PER_SECOND = 400.0

WRITERS = 16

TIMEOUT_SECONDS = 60.0
"""The timeout of every wait for the cluster."""

NODE_OPTIONS = (
    "--heartbeat-timeout=0.5",
    # Small, so that log files begin and end all the time, and snapshots are taken.
    "--segment-bytes=131072",
    "--snapshot-threshold=1500",
    "--trailing=500",
)

EVENTS = "events.log"
"""The file in the trial's directory that says what happened. Beside it are the logs of the nodes."""

MIN_SECONDS_BEFORE, MAX_SECONDS_BEFORE, SECONDS_AFTER = 0.3, 1.3, 0.5
"""How long there are only writes before and after each fault."""


@attrs.frozen
class Consequence:
    """What the comparison after a fault found."""

    row: Row
    problem: str = ""
    """Which promise was broken, with examples; empty if none."""
    skipped: str = ""
    """Why the fault was not possible; empty if it happened."""


async def run_trial(
    directory: Path,
    faults: Iterable[tuple[str, Fault]],
    chance: random.Random,
    report: Callable[[str, Consequence], None],
    *,
    on_disks: bool,
) -> str:
    """Let these faults happen, and report each when all nodes were compared. The first broken promise ends the trial.

    With ``on_disks``, each node has a file system of its own, whose power can be cut.

    Returns the problem, or an empty text. Raises CannotMount, and TimedOut and DidNotStart if nodes did not come back;
    each may be in an exception group.
    """
    directory.mkdir()
    problem = ""
    names = NODES if on_disks else ()
    with file_systems(directory, names) as disks, (directory / EVENTS).open("w", buffering=1) as events:
        feed = Feed(show=lambda line: print(f"{line.at:8.2f} s  {line.text}", file=events))
        async with trio.open_nursery() as children:
            cluster = Cluster(
                children,
                feed,
                directory,
                size=len(NODES),
                node_options=list(NODE_OPTIONS),
                timeout_seconds=TIMEOUT_SECONDS,
            )
            machines = Machines(cluster, disks, chance)
            writes = Writes(cluster, writers=WRITERS)
            await cluster.start()
            await cluster.leader_in_time("first election")
            for name, fault in faults:
                feed.say(f"▸ {name}")
                consequence = await suffer(fault, machines, writes)
                report(name, consequence)
                if problem := consequence.problem:
                    break
            children.cancel_scope.cancel()
    return problem


async def suffer(fault: Fault, machines: Machines, writes: Writes) -> Consequence:
    """Write, let the fault happen meanwhile, and compare all nodes with the acknowledged writes."""
    acknowledged_before = writes.ledger.count(Outcome.ACKNOWLEDGED)
    crashes_before = count_crashes(machines)
    skipped = ""
    async with trio.open_nursery() as load:
        load.start_soon(partial(writes.write_steadily, per_second=WRITES_PER_SECOND))
        await trio.sleep(machines.chance.uniform(MIN_SECONDS_BEFORE, MAX_SECONDS_BEFORE))
        try:
            await fault.happen(machines)
        except CannotTrace as error:
            skipped = str(error)
        await trio.sleep(SECONDS_AFTER)
        writes.finish()
    if skipped:
        return Consequence(Row(), skipped=skipped)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(kill_contradicted, machines)
        verdict = await verify(machines.cluster, writes)
        nursery.cancel_scope.cancel()
    acknowledged = writes.ledger.count(Outcome.ACKNOWLEDGED) - acknowledged_before
    problems = list(verdict.examples)
    if not verdict.identical:
        problems.append("the nodes have different contents")
    if verdict.not_compared:
        problems.append(f"{', '.join(verdict.not_compared)} did not run at the end")
    if count_crashes(machines) - crashes_before != fault.ends_nodes:
        problems.append(f"a node ended by itself; {EVENTS} says which one")
    return Consequence(Row(times=1, acknowledged=acknowledged, lost=verdict.lost), problem="; ".join(problems))


async def kill_contradicted(machines: Machines) -> None:
    """Kill each node that refuses its leader because the others have lost what was committed.

    It would never agree with them. The comparison then counts what they have lost, and says that this node is missing.
    """
    while True:
        for line in list(machines.cluster.feed.lines):
            name, _, text = line.text.partition(": ")
            # The leader reports a contradiction, too, and must go on.
            refuses = "contradicts what this server knows for certain" in text and "from the leader's" not in text
            if refuses or text.startswith(f"{name} is quarantined"):
                node = machines.cluster.children[name]
                if node.condition is Condition.RUNNING:
                    await machines.cluster.kill(node)
        await machines.cluster.wait_change()


def count_crashes(machines: Machines) -> int:
    """How many processes have ended by themselves so far."""
    return sum(child.crashes for child in machines.all())
