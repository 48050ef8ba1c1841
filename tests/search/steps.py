"""A cluster, and everything that can happen to it next.

There is no clock and no network.  Any timer may fire at any moment, and a request arrives at once or never; so does its
reply.  A partition, a pause or a dead server is an execution in which some steps are not taken.
"""

from functools import partial
from typing import NamedTuple

from tests.search.memo import memoized
from tests.search.server import Follower, Running, Server, Slot, server_with
from trio_raft import ConfigurationChangeInProgress, MembershipRefused
from trio_raft._rules import membership, reads, request_vote
from trio_raft._rules.state import Role
from trio_raft._types.configuration import Configuration, encode_configuration


class Bounds(NamedTuple):
    """What makes a search finite."""

    voters: int
    learners: int
    terms: int
    """The highest term.  The search begins in term 1."""
    entries: int
    """A leader appends commands and configurations up to this index.  It always appends its no-op."""
    commands: int = 0
    changes: int = 0
    """Changes that an operator asks for.  The steps that a leader takes by itself are free."""
    restarts: int = 0
    wipes: int = 0
    reads: int = 0
    """1: a request for a read index may be delayed.  Those that arrive at once are checked in every search."""


class Read(NamedTuple):
    """A request for a read index.  It may reach any server, at any later time, and any number of times."""

    asker: reads.Asker
    needs: int
    """The highest index that was committed when the read began."""


class Cluster(NamedTuple):
    """One state of the search."""

    servers: tuple[Server, ...]
    committed: tuple[Slot, ...]
    """The longest log that any server has ever known to be committed."""
    left: Bounds
    """The bounds, less the commands, changes, restarts and wipes so far."""
    delayed: Read | None = None

    def read_on(self, server):
        return Read(_as_asker(server), len(self.committed))

    def after(self, changed, cost=""):
        """The cluster with these servers in place of their earlier selves."""
        servers, committed = list(self.servers), self.committed
        for server in changed:
            servers[_place(server.id)] = server
            if server.commit_index > len(committed):
                committed += server.log[len(committed) : server.commit_index]
        return Cluster(tuple(servers), committed, _spend(self.left, cost) if cost else self.left, self.delayed)


def first_cluster(bounds):
    """n1 leads term 1.  All servers know that the first entry, which names them, is committed."""
    ids = tuple(f"n{number + 1}" for number in range(bounds.voters + bounds.learners))
    disks = dict.fromkeys(ids, "first disk")
    members = Configuration(ids[: bounds.voters], ids[bounds.voters :], index=1, incarnations=disks)
    log = (Slot(term=1, configuration=encode_configuration(members)),)
    in_term_1 = partial(server_with, term=1, voted_for="n1", log=log, commit_index=1)
    followers = tuple(Follower(name, disks[name], next_index=2, match_index=1) for name in ids[1:])
    leader = in_term_1("n1", role=Role.LEADER, followers=followers)
    return Cluster((leader, *map(in_term_1, ids[1:])), log, bounds)


def steps(cluster):
    """Each (what happens, the cluster afterwards)."""
    for server in cluster.servers:
        if cluster.left.reads and not cluster.delayed and server.role is Role.FOLLOWER:
            yield f"{server.id} asks for a read index", cluster._replace(delayed=cluster.read_on(server))
        for what, changed, cost in _steps_alone(server, cluster.left):
            yield what, cluster.after([changed], cost)
        for other in cluster.servers:
            for what, *changed in _steps_between(server, other, cluster.left.entries):
                yield what, cluster.after(changed)


# ---------------------------------------------------------------------------------------------- one server


@memoized
def _steps_alone(server, left):
    """Each (what happens, the server afterwards, the bound that pays for it)."""
    found = []
    if server.role is not Role.LEADER and server.term < left.terms and server.may_campaign:
        found.append((f"{server.id} campaigns in term {server.term + 1}", _after(server, Running.campaign), ""))
    if server.role is Role.LEADER and len(server.log) < left.entries:
        found.append((f"{server.id} appends a command", _after(server, Running.append), "commands"))
        for what, plan, cost in _plans(server):
            if changed := _reconfigured(server, plan):
                found.append((f"{server.id} {what}", changed, cost))
    found.append((f"{server.id} restarts", server.restarted(), "restarts"))
    if server.incarnation != server.wiped().incarnation:
        found.append((f"{server.id} loses its disk", server.wiped(), "wipes"))
    return [(what, changed, cost) for what, changed, cost in found if not cost or getattr(left, cost)]


@memoized
def _as_asker(server):
    return reads.Asker(server.id, server.incarnation, reads.term_to_state(Running(server).state, may_vote=True))


def _plans(leader):
    """Each (what the leader does, the function that makes the next configuration, the bound that pays for it)."""
    now = leader.configuration
    caught_up = [each.id for each in leader.followers if each.match_index >= now.index]

    def towards(voters):
        # The entry that only states the plan is skipped: it changes no quorum.
        return lambda: membership.next_step(membership.plan_voters(now, voters), caught_up)

    yield "continues the change", lambda: membership.next_step(now, caught_up), ""
    for member in now.members:
        yield f"removes {member}", lambda member=member: membership.remove(now, member), "changes"
    for voter in now.voters:
        yield f"demotes {voter}", lambda voter=voter: membership.demote(now, voter), "changes"
    for learner in now.learners:
        yield f"promotes {learner}", towards({*now.voters, learner}), "changes"
        for voter in now.voters:
            yield f"replaces {voter} by {learner}", towards({*now.voters, learner} - {voter}), "changes"


def _reconfigured(leader, plan):
    """The leader after it has appended the planned configuration.  None if it may not, or has nothing to do."""
    state = Running(leader).state
    try:
        membership.check_may_change(state, no_op_index=state.log.first_of_term(state.log.last_index))
        planned = plan()
    except (ConfigurationChangeInProgress, MembershipRefused):
        return None
    if planned is None or not state.configuration.is_voter(leader.id):
        return None
    return _after(leader, Running.append_configuration, planned)


# ---------------------------------------------------------------------------------------------- two servers


@memoized
def _steps_between(server, other, entries):
    """Each (what happens, the servers afterwards) in which ``server`` acts on ``other``."""
    if other is server or other.id not in server.configuration.members:
        return ()
    if not server.knows(other):
        return tuple(_readmission(server, other)) if server.role is Role.LEADER and len(server.log) < entries else ()
    exchanges = _replication(server, other) if server.role is Role.LEADER else _election(server, other)
    return tuple((what, *changed) for what, *changed in exchanges if not {*changed} <= {server, other})


def _election(server, voter):
    if not server.configuration.is_voter(voter.id) or not server.may_campaign:
        return
    yield f"{server.id} asks {voter.id} for a pre-vote", ask_for_pre_vote(server, voter)[0]
    if server.role is Role.CANDIDATE:
        answered, reply = _answer_vote(voter, _vote_request(server, pre_vote=False))
        what = f"{voter.id} {'votes for' if reply.granted else 'refuses'} {server.id}"
        yield what, answered, _after(server, Running.count_vote, voter, reply)
        yield f"{what}, but the reply is lost", answered


def ask_for_pre_vote(server, voter):
    """The voter afterwards, and its reply.  No election here waits for pre-votes, but a refusal may wake a learner."""
    return _answer_vote(voter, _vote_request(server, pre_vote=True))


@memoized
def _vote_request(server, *, pre_vote):
    state = Running(server).state
    state.enter(state.current_term, Role.CANDIDATE)
    return request_vote.make(state, pre_vote=pre_vote)


@memoized
def _answer_vote(voter, request):
    running = Running(voter)
    reply = running.answer_vote(request)
    return running.frozen(), reply


def _replication(leader, follower):
    sender, receiver = Running(leader), Running(follower)
    request = sender.append_request(follower)
    reply = receiver.answer_append(request)
    sender.note_append_reply(follower, request, reply)
    answered = receiver.frozen()
    sent = f"entry {request.entries[0].index}" if request.entries else "the commit index"
    what = f"{follower.id} {'accepts' if reply.success else 'rejects'} {sent} from {leader.id}"
    yield what, answered, sender.frozen()
    yield f"{what}, but the reply is lost", answered


def _readmission(leader, wiped):
    def plan():
        return membership.readmit(leader.configuration, wiped.id, wiped.incarnation, f"{wiped.id}:1")

    if changed := _reconfigured(leader, plan):
        yield f"{leader.id} readmits {wiped.id}", changed


# ---------------------------------------------------------------------------------------------- helpers


def _after(server, action, *arguments):
    """The server after it has called this method of ``Running``."""
    running = Running(server)
    action(running, *arguments)
    return running.frozen()


@memoized
def _spend(left, cost):
    return left._replace(**{cost: getattr(left, cost) - 1})


@memoized
def _place(name):
    return int(name.removeprefix("n")) - 1
