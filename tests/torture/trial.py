"""One trial: a new cluster on new file systems, load, faults one after the other, and a comparison after each."""

import random
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path

import attrs
import trio

from cluster_demo.child import Condition
from cluster_demo.cluster import Feed
from tests.torture.faults import Fault, Machines
from tests.torture.file_systems import file_systems
from tests.torture.injection import CannotTrace
from tests.torture.subject import NODES, Subject
from tests.torture.tally import Row

EVENTS = "events.log"
"""The file in the trial's directory that says what happened. Beside it are the logs of the nodes."""

MIN_SECONDS_BEFORE, MAX_SECONDS_BEFORE, SECONDS_AFTER = 0.3, 1.3, 0.5
"""How long there are only writes before and after each fault."""


@attrs.frozen
class Consequence:
    """What the comparison after a fault found."""

    row: Row
    counts: Counter[str] = attrs.field(factory=Counter)
    """What the load has done since the last comparison."""
    problem: str = ""
    """Which promise was broken, with examples; empty if none."""
    skipped: str = ""
    """Why the fault was not possible; empty if it happened."""


async def run_trial(
    kind: type[Subject],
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
            subject = kind(children, feed, directory)
            machines = Machines(subject.cluster, disks, chance)
            await subject.cluster.start()
            await subject.cluster.leader_in_time("first election")
            async with subject.in_use():
                for name, fault in faults:
                    feed.say(f"▸ {name}")
                    consequence = await suffer(fault, machines, subject)
                    report(name, consequence)
                    if (problem := consequence.problem) or subject.is_used_up():
                        break
            problem = problem or "; ".join(await subject.last_problems())
            children.cancel_scope.cancel()
    return problem


async def suffer(fault: Fault, machines: Machines, subject: Subject) -> Consequence:
    """Write, let the fault happen meanwhile, and compare all nodes with the acknowledged writes."""
    crashes_before = count_crashes(machines)
    expected_crashes = fault.ends_nodes
    skipped = ""
    async with subject.under_load():
        await trio.sleep(machines.chance.uniform(MIN_SECONDS_BEFORE, MAX_SECONDS_BEFORE))
        try:
            await fault.happen(machines)
        except CannotTrace as error:
            skipped = str(error)
        if fault.fills_disks:
            expected_crashes += await subject.restart_after_full_disk()
        await trio.sleep(SECONDS_AFTER)
    if skipped:
        return Consequence(Row(), skipped=skipped)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(kill_contradicted, machines)
        found = await subject.compare()
        nursery.cancel_scope.cancel()
    problems = list(found.problems)
    if stopped := [node.name for node in machines.cluster.stopped()]:
        problems.append(f"{', '.join(stopped)} did not run at the end")
    if count_crashes(machines) - crashes_before != expected_crashes:
        problems.append(f"a node ended by itself; {EVENTS} says which one")
    return Consequence(Row(1, found.acknowledged, found.lost), found.counts, problem="; ".join(problems))


async def kill_contradicted(machines: Machines) -> None:
    """Kill each node that refuses its leader because the others have lost what was committed.

    It would never agree with them. The comparison then counts what they have lost, and says that this node is missing.
    """
    while True:
        for line in list(machines.cluster.feed.lines):
            name, _, text = line.text.partition(": ")
            # The leader reports a contradiction, too, and must go on.
            refuses = "contradicts what this node knows for certain" in text and "from the leader's" not in text
            if refuses or text.startswith(f"{name} is quarantined"):
                node = machines.cluster.children[name]
                if node.condition is Condition.RUNNING:
                    await machines.cluster.kill(node)
        await machines.cluster.wait_change()


def count_crashes(machines: Machines) -> int:
    """How many processes have ended by themselves so far."""
    return sum(child.crashes for child in machines.all())
