"""The first step of the final check: while a minority stays dead, the others must serve a write and a read.

Starting the dead members would hide a deadlock that lasts as long as they are missing.  So this check only heals the
network and ends pauses, stalls and disk errors.  It starts no server, and replaces no disk.

The cluster *owes progress* if the servers that run with intact data are a majority of every configuration that may be
in force: the newest committed one, and each later one in the log of a running server.  Earlier configurations do not
matter, because such a majority includes a server that has the committed one, and the others cannot win against it.
Fenced servers count, but one voter must be able to serve, and to catch up from their logs.

House rule: whether progress is owed is decided again at each poll.  A message that was held up may bring a later
configuration, and a disk error from before may stop its node only now.
"""

import math
from contextlib import suppress
from typing import Any

from trio_raft._node import Node
from trio_raft._rules.state import Role
from trio_raft._server.raft.core.server import Server
from trio_raft._server.requests.forwarding import wait_until_current
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import EntryKind
from trio_raft._types.messages import ServerId
from trio_raft.testing._checks.majorities import is_majority
from trio_raft.testing._client import NOT_TAKEN
from trio_raft.testing._cluster import POLL_SECONDS, Cluster
from trio_raft.testing._world.errors import TooSlow
from trio_raft.testing._world.member import WIPED

LIVING_MAJORITY = "A living majority serves (E7, E9)"

PROGRESS_SECONDS = 120.0
"""Virtual seconds within which the running members must serve a write and a read.  One may need a snapshot first."""

PROGRESS_ELECTIONS = 30
"""How many election timeouts the running members get to serve again, if that is longer than ``PROGRESS_SECONDS``."""


async def check_progress(cluster: Cluster[Any]) -> bool:
    """If members are dead, check that the others serve without them.  Raises TooSlow.

    Returns whether they have served: False if no member is dead, or if the others cannot be expected to serve.
    """
    if not _dead_members(cluster) or not _owes_progress(cluster):
        return False
    cluster.repair()
    cluster.trace.note("sim", f"asks for progress without {', '.join(_dead_members(cluster))}")
    seconds = max(PROGRESS_SECONDS, PROGRESS_ELECTIONS * cluster.settings.timeouts.election_timeout)
    # The check does not count against ``time_limit``, which the test's block may have almost used up.
    began, limit = cluster.clock.now(), cluster.scope.deadline
    cluster.clock.set_deadline(cluster.scope, math.inf)
    try:
        with cluster.clock.move_on_after(seconds):
            while _owes_progress(cluster):
                if (leader := cluster.leader()) is not None and await _serves(cluster, leader):
                    return True
                await cluster.clock.sleep(POLL_SECONDS)
        if _owes_progress(cluster):
            raise await _failure(cluster, seconds)
        return False
    finally:
        cluster.clock.set_deadline(cluster.scope, limit + (cluster.clock.now() - began))


def dead_voters(cluster: Cluster[Any]) -> list[str]:
    """The servers that are down, and vote in a configuration that may be in force."""
    configurations = _configurations(cluster)
    return [dead for dead in _dead_members(cluster) if any(each.is_voter(dead) for each in configurations)]


def _dead_members(cluster: Cluster[Any]) -> list[ServerId]:
    members = {member for each in _configurations(cluster) for member in each.members}
    return sorted(members - {server.node_id for server in cluster.servers()})


def _configurations(cluster: Cluster[Any]) -> list[Configuration]:
    """The configurations that may be in force: the committed one, then any later ones that running servers use."""
    found = [cluster.configuration]
    for server in cluster.servers():
        if server.state.configuration.index > found[0].index and server.state.configuration not in found:
            found.append(server.state.configuration)
    return found


def _owes_progress(cluster: Cluster[Any]) -> bool:
    intact = [server for server in cluster.servers() if _is_intact(cluster, server)]
    able = [server for server in intact if server.trust.may.lead]
    fenced = [server for server in intact if server not in able]
    able = [server for server in able if all(_is_within_reach(server, each) for each in fenced)]
    identities = [(server.node_id, server.state.incarnation) for server in intact]
    return all(
        is_majority(configuration, identities) and any(configuration.is_voter(server.node_id) for server in able)
        for configuration in _configurations(cluster)
    )


def _is_within_reach(server: Server, fenced: Server) -> bool:
    """Whether ``server`` could catch up from the log of the member ``fenced`` without a snapshot.

    A fenced member, whose state is in doubt, may win the election.  It then sends its log, but no snapshot.
    """
    return server.state.commit_index >= fenced.state.log.base_index


def _is_intact(cluster: Cluster[Any], server: Server) -> bool:
    """Whether ``server`` still has all the data that it ever acknowledged.

    After its disk was wiped, it counts as intact again once its readmission is committed.
    """
    return (
        server.standing.may_vote
        and cluster.members[server.node_id].disk_damage in ("", WIPED)
        and cluster.invariants.truth.was_member((server.node_id, server.state.incarnation))
    )


async def _serves(cluster: Cluster[Any], leader: Node[Any]) -> bool:
    """Whether this leader applies a new entry and answers a read.  State machines do not see the entry."""
    server = next(server for server in cluster.servers() if server.node_id == leader.node_id)
    leadership = server.require_leadership()
    if leadership.transfer is not None or server.journal.full is not None:
        return False
    entry = server.append(leadership, EntryKind.NO_OP, b"")
    while server.leadership is leadership and server.state.last_applied < entry.index:
        await cluster.clock.sleep(POLL_SECONDS)
    if server.leadership is leadership:
        with suppress(*NOT_TAKEN):
            await (wait_until_current(server) if server.trust.is_tied else leader.barrier())
            return True
    return False


async def _failure(cluster: Cluster[Any], seconds: float) -> TooSlow:
    """Build the error for a stuck majority.  It lists the dead members, the configurations and the refused votes."""
    lines = [
        f"a majority runs with intact data, but served no write and read within {seconds:g} virtual seconds",
        f"  dead: {', '.join(_dead_members(cluster))}",
    ]
    for configuration in _configurations(cluster):
        state = "committed" if configuration.index == cluster.configuration.index else "not committed"
        lines.append(f"  configuration of entry {configuration.index}, {state}: {_roles(configuration)}")
    reports = await _watch_campaigns(cluster)
    for server in cluster.servers():
        name, own = server.node_id, server.state.configuration
        role = "a voter" if own.is_voter(name) else "a learner" if name in own.members else "no member"
        doing = "leads" if server.leadership else "does not campaign"
        doing = f"campaigns: {reports[name]}" if name in reports else doing
        lines.append(f"  {name}, {role} by entry {own.index}, {doing}")
    return cluster.too_slow("\n".join(lines), check=LIVING_MAJORITY)


def _roles(configuration: Configuration) -> str:
    roles = {"voters": configuration.voters, "old voters": configuration.old_voters, "learners": configuration.learners}
    return "; ".join(f"{role} {' '.join(servers)}" for role, servers in roles.items() if servers)


async def _watch_campaigns(cluster: Cluster[Any]) -> dict[str, str]:
    """Watch the elections for a while, and return each candidate's longest report on its campaign.

    A report grows during each round of voting, which takes up to two election timeouts.
    """
    reports: dict[str, str] = {}
    with cluster.clock.move_on_after(4 * cluster.settings.timeouts.election_timeout):
        while True:
            for server in cluster.servers():
                if server.state.role is Role.CANDIDATE:
                    reports[server.node_id] = max(reports.get(server.node_id, ""), server.candidacy.report, key=len)
            await cluster.clock.sleep(POLL_SECONDS)
    return reports
