"""All founders of a grown cluster lose their disks, and start again with their first settings.

House rule: they may talk to each other only after the cluster has reached one of them.  Otherwise no protocol could
keep them from beginning a second cluster.
"""

import math
from contextlib import suppress
from itertools import permutations

import trio

from trio_raft._errors import MembershipRefused, Removed
from trio_raft.testing._faults.members import NOT_DONE
from trio_raft.testing._faults.nemesis import FaultFunction, Nemesis
from trio_raft.testing._world.member import WIPED

STEP_SECONDS = 5.0
"""How long each step of the fault may take."""


async def wiped_founders(nemesis: Nemesis) -> None:
    """Two new servers and one founder become the voters.  Then all founders are wiped.  At most once in a run."""
    cluster, founders = nemesis.cluster, nemesis.plan.settings.ids
    kept = nemesis.random.choice(founders)
    if len(founders) < 2 or not _are_available(nemesis, founders) or not await _outgrow(nemesis, kept):
        return

    def may_wipe() -> bool:
        others_ended = all(isinstance(nemesis.member(each).failure, Removed) for each in founders if each != kept)
        return others_ended and _are_available(nemesis, founders) and cluster.can_lose(kept)

    if await nemesis.wait_until(may_wipe, within=STEP_SECONDS):
        with nemesis.reserve(*founders):
            nemesis.record("wiped founders", ", ".join(founders))
            await _wipe(nemesis, founders)


def _are_available(nemesis: Nemesis, founders: tuple[str, ...]) -> bool:
    """Do all have their first settings and disks, and does no other fault use them?"""
    return not any(
        member.joins or member.disk_damage or nemesis.is_reserved(member.id) for member in map(nemesis.member, founders)
    )


async def _outgrow(nemesis: Nemesis, kept: str) -> bool:
    cluster, size = nemesis.cluster, nemesis.plan.settings.size
    while len(cluster.ids) < size + 2:
        await cluster.start_new()
    voters = {each: f"{each}:1" for each in (kept, *cluster.ids[-2:])}
    leader = cluster.leader()
    if leader is None or any(each not in nemesis.free() or nemesis.member(each).disk_damage for each in voters):
        return False
    with nemesis.reserve(*voters), cluster.clock.move_on_after(STEP_SECONDS), suppress(MembershipRefused, *NOT_DONE):
        await leader.change_members(voters)
    return set(cluster.configuration.voters) == set(voters)


async def _wipe(nemesis: Nemesis, founders: tuple[str, ...]) -> None:
    def is_reached() -> bool:
        servers = filter(None, map(nemesis.server, founders))
        return any(server.bootstrap.witnesses or server.ready for server in servers)

    for member in map(nemesis.member, founders):
        # Before the first await, so that no other fault counts on their disks, or reuses their ids.
        member.disk_damage, member.failure = WIPED, None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(nemesis.cut_links, permutations(founders, 2), math.inf)
        await nemesis.cluster.restart(*founders, disk="wiped")
        # The operator corrects their settings for the next start.
        for founder in founders:
            nemesis.member(founder).joins = True
        if not await nemesis.wait_until(is_reached, within=STEP_SECONDS):
            await nemesis.cluster.restart(*founders)
        nursery.cancel_scope.cancel()


FOUNDER_FAULTS: dict[str, FaultFunction] = {"wiped founders": wiped_founders}
