"""What must hold in every cluster that the search reaches.

The two main properties look one election ahead: who *could* win, if the living servers held an election now, in a term
beyond all others?  That finds a lost entry several steps before any server overwrites it, and it turns liveness into a
property of a single state.
"""

from itertools import combinations

from tests.search.memo import memoized
from tests.search.server import Running, configurations_in, server_with
from tests.search.steps import ask_for_pre_vote
from trio_raft._rules.state import Role

LATE_TERM = 1000


class Violation(AssertionError):
    """A property does not hold."""


def check(cluster):
    """Raise Violation if this cluster breaks a property."""
    servers, committed = cluster.servers, cluster.committed
    led_terms = [server.term for server in servers if server.role is Role.LEADER]
    if len(led_terms) != len({*led_terms}):
        raise Violation("two servers lead one term")
    _check_next_election(tuple(map(_before_next_election, servers)), committed)
    for server in servers:
        if server.role is Role.LEADER and server.commit_index < len(committed):
            _check_reads(cluster, server)


def _check_reads(cluster, leader):
    """This leader lacks a commit, so it must answer no read that began after it (Q1, Q4)."""
    for read in filter(None, [cluster.delayed, *map(cluster.read_on, cluster.servers)]):
        if leader.commit_index < read.needs and _answers_at_once(leader, read.asker):
            raise Violation(f"{leader.id} would give {read.asker.id} a stale read index")


@memoized
def _answers_at_once(leader, asker):
    return Running(leader).answers_at_once(asker)


@memoized
def _before_next_election(server):
    """Only what decides that election: the log, and whether the server may campaign."""
    return server_with(
        server.id,
        server.incarnation,
        term=LATE_TERM,
        log=server.log,
        commit_index=server.commit_index,
        refused_candidate=server.refused_candidate,
    )


@memoized
def _check_next_election(servers, committed):
    for server in servers:
        if server.log[: server.commit_index] != committed[: server.commit_index]:
            raise Violation(f"{server.id} has committed another entry than a server before it")
    for winner in _possible_winners(servers):
        if not _holds(winner, committed):
            raise Violation(f"{winner.id} could win, but lacks a committed entry")
    for size in range(1, len(servers) + 1):
        for living in combinations(servers, size):
            if _is_majority(living, committed) and not _possible_winners(living):
                raise Violation(f"{', '.join(each.id for each in living)} are a majority, but none of them could win")


def _holds(server, committed):
    return server.log[: len(committed)] == committed


def _is_majority(living, committed):
    """Are they a quorum of the committed configuration, and of each later one that one of them has?

    No Raft can do with less: a server obeys the last configuration in its log, and cannot take it back (M2).
    """
    later = [server.configuration for server in living if _holds(server, committed)]
    return all(
        configuration.is_quorum([server.id for server in living if configuration.names(server.id, server.incarnation)])
        for configuration in (configurations_in(committed)[-1], *later)
    )


@memoized
def _possible_winners(living):
    """Each server that may campaign asks its voters.  If a refusal wakes a learner, that one asks too."""
    winners = []
    for candidate in (server for server in living if server.may_campaign):
        configuration, votes = candidate.configuration, [candidate.id]
        for voter in living:
            if voter is not candidate and configuration.is_voter(voter.id) and candidate.knows(voter):
                answered, reply = ask_for_pre_vote(candidate, voter)
                if answered is not voter:
                    return _possible_winners(tuple(answered if each is voter else each for each in living))
                if reply.granted:
                    votes.append(voter.id)
        if configuration.is_quorum(votes):
            winners.append(candidate)
    return winners
