"""The script language: steps separated by semicolons, each a verb with at most one argument.

``parse`` checks the whole script before any node is started. ``run_script`` runs the steps one after the other.
"""

import math
from collections.abc import Sequence

import attrs
import trio

from . import changes
from .cluster import Cluster, NotPossibleNow
from .verdict import Verdict, collect_dumps, compare
from .writes import Writes

LANGUAGE = """\
write N                       write until N new keys are acknowledged; every attempt uses a new key, so an attempt
                              with an unknown outcome is never repeated
kill leader|follower|NAME     end a node with SIGKILL
pause leader|follower|NAME    stop a node with SIGSTOP
resume leader|follower|NAME   continue a node with SIGCONT; leader is the node that led when it was paused
restart                       start every killed node; a paused node needs resume
add                           start a new node, n4 after n3 and so on, and add it to the cluster
remove leader|follower|NAME   remove a node from the cluster, for good
replace leader|follower|NAME  start a new node, and let it replace this one
wipe leader|follower|NAME     kill a node, empty its directory, and start it again
rolling-restart               stop and start every node, one after the other, the leader last
snapshot                      let the leader take a snapshot
transfer [follower|NAME]      let the leader hand over to another node, as before a planned restart
sleep S                       wait S seconds
verify                        compare all running nodes with the acknowledged writes; a script that does not end
                              with this step gets it at its end"""

ARGUMENTS = {
    "write": "N",
    "sleep": "S",
    "kill": "leader|follower|NAME",
    "pause": "leader|follower|NAME",
    "resume": "leader|follower|NAME",
    "restart": "",
    "add": "",
    "remove": "leader|follower|NAME",
    "replace": "leader|follower|NAME",
    "wipe": "leader|follower|NAME",
    "rolling-restart": "",
    "snapshot": "",
    "transfer": "[follower|NAME]",
    "verify": "",
}
"""The argument of each verb; empty if it has none, in brackets if it may be left out."""

MAX_WRITES = 10_000_000
MAX_SLEEP_SECONDS = 3600.0


class ScriptError(Exception):
    """A step that is wrong or not possible. The text names it and its position."""

    def __init__(self, position: int, text: str, problem: str) -> None:
        super().__init__(f"verb {position}, {text!r}: {problem}")


@attrs.frozen
class Step:
    """One step of a script."""

    position: int
    """Counts from 1."""
    text: str
    """As the user wrote it."""
    verb: str
    count: int = 0
    """The argument of write."""
    seconds: float = 0.0
    """The argument of sleep."""
    target: str = ""
    """The argument of kill, pause, resume, transfer, remove, replace and wipe: leader, follower or a node's name."""


def parse(script: str, *, names: Sequence[str]) -> list[Step]:
    """Parse a script for a cluster with these nodes. Raises ScriptError."""
    texts = [text.strip() for text in script.split(";")]
    while texts and not texts[-1]:
        texts.pop()  # a semicolon at the end is allowed
    if not texts:
        raise ScriptError(1, script, "the script is empty; it needs at least one verb, for example verify")
    known, steps = list(names), list[Step]()
    for position, text in enumerate(texts, start=1):
        steps.append(_parse_step(position, text, known))
        if steps[-1].verb in ("add", "replace"):
            known.append(f"n{len(known) + 1}")
    return steps


async def run_script(steps: Sequence[Step], cluster: Cluster, writes: Writes) -> Verdict:
    """Run the steps. Returns the last verdict; a bad verdict ends the script at once.

    Raises ScriptError for a step that is not possible when its turn comes, TimedOut, DidNotStart.
    """
    verdict = None
    for step in steps:
        cluster.feed.say(f"▸ {step.text}")
        verdict = None
        try:
            if step.verb == "verify":
                verdict = await verify(cluster, writes)
                if not verdict.good:
                    return verdict
            elif step.target:
                await _act_on_node(step, cluster)
            else:
                await _act(step, cluster, writes)
        except NotPossibleNow as error:
            raise ScriptError(step.position, step.text, str(error)) from error
    return verdict or await verify(cluster, writes)


async def _act(step: Step, cluster: Cluster, writes: Writes) -> None:
    match step.verb:
        case "write":
            await writes.write(step.count)
        case "restart":
            await cluster.start()
        case "add":
            await changes.add(cluster, step.text)
        case "rolling-restart":
            await changes.restart_one_by_one(cluster, step.text)
        case "snapshot":
            await cluster.take_snapshot(step.text)
        case "transfer":
            await cluster.transfer(await cluster.leader_in_time(step.text), None)
        case "sleep":
            await trio.sleep(step.seconds)
        case verb:
            raise AssertionError(f"{verb} is in ARGUMENTS, but not here")


async def _act_on_node(step: Step, cluster: Cluster) -> None:
    if step.verb == "resume":
        cluster.resume(cluster.choose_paused(step.target))
        return
    node = await cluster.choose(step.target, step.text)
    match step.verb:
        case "kill":
            await cluster.kill(node)
        case "pause":
            await cluster.pause(node)
        case "remove":
            await changes.remove(cluster, node, step.text)
        case "replace":
            await changes.replace(cluster, node, step.text)
        case "wipe":
            await changes.wipe(cluster, node, step.text)
        case "transfer":
            await cluster.transfer(await cluster.leader_in_time(step.text), node.name)
        case verb:
            raise AssertionError(f"{verb} is in ARGUMENTS, but not here")


async def verify(cluster: Cluster, writes: Writes) -> Verdict:
    """Compare the running members with the acknowledged writes, and report the result. Raises TimedOut.

    Meanwhile nothing is written.
    """
    async with writes.paused():
        dumps = await collect_dumps(cluster)
    silent = [*cluster.stopped(), *cluster.paused()]
    not_compared = sorted(child.name for child in silent if child.name in cluster.members)
    verdict = compare(writes.ledger, dumps, not_compared=not_compared)
    same = "identical" if verdict.identical else "DIFFERENT"
    if verdict.applied_twice:
        same = f"{verdict.applied_twice} applied twice, {same}"
    cluster.feed.say(
        f"{', '.join(verdict.compared)} compared: {verdict.lost} lost, {verdict.phantom} phantom, {same}"
        + (f"; {', '.join(not_compared)} not compared" if not_compared else "")
    )
    for example in verdict.examples:
        cluster.feed.say(example)
    return verdict


def _parse_step(position: int, text: str, names: Sequence[str]) -> Step:
    words = text.split()
    if not words:
        raise ScriptError(position, text, "there is nothing between two semicolons")
    verb, arguments = words[0], words[1:]
    if verb not in ARGUMENTS:
        raise ScriptError(position, text, f"{verb!r} is not a verb; the verbs are {', '.join(ARGUMENTS)}")
    wanted = ARGUMENTS[verb]
    if wanted and not wanted.startswith("[") and not arguments:
        raise ScriptError(position, text, f"{verb} {wanted}: {wanted} is missing")
    if len(arguments) > bool(wanted):
        raise ScriptError(position, text, f"{verb} takes {f'one argument, {wanted}' if wanted else 'no arguments'}")
    if verb == "write":
        return Step(position, text, verb, count=_parse_count(position, text, arguments[0]))
    if verb == "sleep":
        return Step(position, text, verb, seconds=_parse_seconds(position, text, arguments[0]))
    if arguments:
        known = [role for role in ("leader", "follower") if role in wanted] + list(names)
        if arguments[0] not in known:
            raise ScriptError(position, text, f"{arguments[0]!r} is not one of {', '.join(known)}")
        return Step(position, text, verb, target=arguments[0])
    return Step(position, text, verb)


def _parse_count(position: int, text: str, word: str) -> int:
    if not (word.isascii() and word.isdigit() and 1 <= int(word) <= MAX_WRITES):
        raise ScriptError(position, text, f"{word!r} is not a number of writes from 1 to {MAX_WRITES}")
    return int(word)


def _parse_seconds(position: int, text: str, word: str) -> float:
    try:
        seconds = float(word)
    except ValueError:
        seconds = math.nan
    if not 0 <= seconds <= MAX_SLEEP_SECONDS:
        raise ScriptError(position, text, f"{word!r} is not a number of seconds from 0 to {MAX_SLEEP_SECONDS:g}")
    return seconds
