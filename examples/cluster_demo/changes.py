"""Changes of the cluster: members are added, removed, replaced and wiped, and all are restarted one after the other.

The leader does the work: ``Node.add_member``, ``remove_member`` and ``replace_member``. If it fails meanwhile, the next
leader is asked the same again, which does no harm.

Each function returns when the change is complete. Each raises NotPossibleNow, DidNotStart, and TimedOut, which begins
with ``purpose``.
"""

import shutil

import trio

from .child import Child, Condition, NoAnswer
from .cluster import Cluster, NotPossibleNow

RETRY_SECONDS = 0.05
"""The pause before the next leader is asked, unless something changes earlier."""


async def add(cluster: Cluster, purpose: str) -> None:
    """Start a new node, and add it. Returns when it votes."""
    new = cluster.new_node()
    await cluster.start(new)
    await _ask_leader(cluster, purpose, do="add", member=new.name, address=cluster.addresses[new.name])


async def remove(cluster: Cluster, child: Child, purpose: str) -> None:
    """Remove a member. Returns when its process has ended; a paused one ends when it is resumed."""
    _require_member(cluster, child)
    led = child is cluster.leader()
    await _ask_leader(cluster, purpose, do="remove", member=child.name)
    await _see_off(cluster, child, purpose, led=led)


async def replace(cluster: Cluster, child: Child, purpose: str) -> None:
    """Start a new node, and let it replace a member, which leaves as with ``remove``."""
    _require_member(cluster, child)
    new = cluster.new_node()
    await cluster.start(new)
    led = child is cluster.leader()
    address = cluster.addresses[new.name]
    await _ask_leader(cluster, purpose, do="replace", old=child.name, member=new.name, address=address)
    await _see_off(cluster, child, purpose, led=led)


async def wipe(cluster: Cluster, child: Child, purpose: str) -> None:
    """Kill a member, empty its directory, and start it again. Returns when it votes again."""
    _require_member(cluster, child)
    keep_data = [voter.name for voter in cluster.running_voters() if voter is not child]
    if 2 * len(keep_data) <= len(cluster.voters()):
        left = f"only {', '.join(keep_data)} would have" if keep_data else "no running node would have"
        raise NotPossibleNow(f"{left} the data then, and a majority must")
    if child.condition is not Condition.STOPPED:
        await cluster.kill(child)
    await trio.to_thread.run_sync(shutil.rmtree, cluster.directory_of(child.name))
    cluster.feed.say(f"{child.name} has an empty directory now")
    before = (await _ask_leader(cluster, purpose, do="barrier"))["last_index"]
    await cluster.start(child)
    with trio.move_on_after(cluster.timeout_seconds):
        # Until it is readmitted, the leader still names it as a voter, with the directory that is lost.
        while cluster.members.get(child.name) != "voter" or _stored(cluster, child) <= before:
            await cluster.wait_change()
        return
    raise cluster.timed_out(f"{purpose}: {child.name} does not vote again")


async def restart_one_by_one(cluster: Cluster, purpose: str) -> None:
    """Stop and start every member, the leader last. Each must have caught up before the next one is stopped."""
    leader = await cluster.leader_in_time(purpose)
    if missing := [name for name in cluster.members if cluster.children[name] not in cluster.running()]:
        raise NotPossibleNow(f"{', '.join(missing)} must run first")
    for child in [*(child for child in cluster.running() if child is not leader), leader]:
        await cluster.stop(child)
        await cluster.start(child)
        reached = await _ask_leader(cluster, purpose, do="barrier")
        try:
            wait_applied = {"do": "wait_applied", "index": reached["applied"]}
            await child.ask(wait_applied, timeout_seconds=cluster.timeout_seconds)
        except NoAnswer as error:
            raise cluster.timed_out(f"{purpose}: {error}") from error


async def _ask_leader(cluster: Cluster, purpose: str, **request: str) -> dict[str, int]:
    """Ask one leader after the other until one has done it."""
    problem = "no leader"
    with trio.move_on_after(cluster.timeout_seconds):
        while True:
            leader = await cluster.wait_leader()
            try:
                answer, _ = await leader.ask(request, timeout_seconds=cluster.timeout_seconds)
            except NoAnswer as error:
                problem = str(error)
            else:
                if "refused" in answer:
                    raise NotPossibleNow(answer["refused"])
                if "members" in answer:
                    cluster.note_members(answer["members"])
                if "error" not in answer:
                    return answer
                problem = answer["error"]
            with trio.move_on_after(RETRY_SECONDS):
                await cluster.wait_change()
    raise cluster.timed_out(f"{purpose}: not done ({problem})")


async def _see_off(cluster: Cluster, child: Child, purpose: str, *, led: bool) -> None:
    """The node is no member any more: wait until it has noticed that and ended."""
    if led:
        cluster.on_leader_stopped(child, "removed")
    child.note_removed()
    with trio.move_on_after(cluster.timeout_seconds):
        while child.condition is Condition.RUNNING:
            await cluster.wait_change()
        return
    raise cluster.timed_out(f"{purpose}: {child.name} is no member any more, but it did not end")


def _require_member(cluster: Cluster, child: Child) -> None:
    if child.name not in cluster.members:
        raise NotPossibleNow(f"{child.name} is no member of the cluster")


def _stored(cluster: Cluster, child: Child) -> int:
    """The last log index that the leader knows this follower to have; 0 if there is no leader."""
    leader = cluster.leader()
    if leader is None or leader.status is None or child.name not in leader.status.lags:
        return 0
    return leader.status.last_index - leader.status.lags[child.name]
