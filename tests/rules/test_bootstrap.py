"""The first configuration: all members agree on one map id → incarnation before the first vote."""

from random import Random

import pytest

from tests.rules.building import N1, N2, N3, N4, servers
from tests.support.extent import seeds
from trio_raft._rules.bootstrap import Bootstrap
from trio_raft._types.messages import Incarnation, ServerId

A, B, C, OTHER = (Incarnation(name) for name in ("aa", "bb", "cc", "other"))
THREE = frozenset((N1, N2, N3))
COMPLETE = {N1: A, N2: B, N3: C}


def one() -> Bootstrap:
    """Member n1 of three, at its first start."""
    return Bootstrap(own_id=N1, own_incarnation=A, members=THREE)


def learn(
    bootstrap: Bootstrap,
    peer: ServerId,
    incarnation: Incarnation,
    stated: dict[ServerId, Incarnation],
    *,
    done: bool = False,
) -> bool:
    return bootstrap.learn(peer, incarnation, stated=stated, stated_done=done)


def knowing_all() -> Bootstrap:
    bootstrap = one()
    assert learn(bootstrap, N2, B, {N2: B})
    assert learn(bootstrap, N3, C, {N3: C})
    return bootstrap


def test_finish_single_member() -> None:
    """A cluster of one member is done at once (O1)."""
    alone = Bootstrap(own_id=N1, own_incarnation=A, members=frozenset((N1,)))
    assert (alone.finish(), alone.done, alone.incarnations) == (True, True, {N1: A})
    assert alone.finish() is False


def test_finish_needs_a_statement_of_every_member() -> None:
    """Bootstrap is done only after every member has stated the complete map (O1)."""
    bootstrap = knowing_all()
    assert bootstrap.incarnations == COMPLETE
    assert (bootstrap.missing, bootstrap.finish()) == ((N2, N3), False)
    assert learn(bootstrap, N2, B, COMPLETE) is False
    assert (bootstrap.missing, bootstrap.finish()) == ((N3,), False)
    assert learn(bootstrap, N3, C, COMPLETE) is False
    assert (bootstrap.missing, bootstrap.finish(), bootstrap.done) == ((), True, True)


def test_learn_another_map_withdraws_the_confirmation() -> None:
    """A peer's confirmation ends when it states another map (O1)."""
    bootstrap = knowing_all()
    learn(bootstrap, N2, B, COMPLETE)
    learn(bootstrap, N2, B, {**COMPLETE, N3: OTHER})
    assert bootstrap.missing == (N2, N3)


def test_learn_new_incarnation_restarts_the_confirmations() -> None:
    """If a member's directory is emptied during the first start, all members must confirm the new map (O1)."""
    bootstrap = knowing_all()
    learn(bootstrap, N2, B, COMPLETE)
    assert learn(bootstrap, N3, OTHER, {N3: OTHER})
    assert (bootstrap.incarnations, bootstrap.missing) == ({**COMPLETE, N3: OTHER}, (N2, N3))


def test_finish_after_a_refusal() -> None:
    """A server that was refused, and then agreed on the members with all others, is refused no longer (O1)."""
    bootstrap = knowing_all()
    learn(bootstrap, N2, B, {**COMPLETE, N1: OTHER}, done=True)
    refused = [bootstrap.replaced_for]
    # The directory of n2 is emptied, too: the cluster that refused n1 is gone.
    learn(bootstrap, N2, OTHER, {N2: OTHER})
    refused.append(bootstrap.replaced_for)
    assert refused == [OTHER, None]
    for peer, incarnation in ((N2, OTHER), (N3, C)):
        learn(bootstrap, peer, incarnation, {**COMPLETE, N2: OTHER})
    assert (bootstrap.finish(), bootstrap.done, bootstrap.replaced_for) == (True, True, None)


def test_learn_refusal_stays_while_one_member_refuses() -> None:
    """A statement of one member does not withdraw the refusal of another (O1)."""
    bootstrap = knowing_all()
    for peer, incarnation in ((N2, B), (N3, C)):
        learn(bootstrap, peer, incarnation, {**COMPLETE, N1: OTHER}, done=True)
    learn(bootstrap, N2, OTHER, {N2: OTHER})
    assert bootstrap.replaced_for == OTHER


def test_learn_map_of_a_done_member_is_adopted() -> None:
    """The map of a member that is done replaces the recorded one (O1)."""
    bootstrap = knowing_all()
    settled = {**COMPLETE, N3: OTHER}
    assert learn(bootstrap, N2, B, settled, done=True)
    assert (bootstrap.done, bootstrap.incarnations, bootstrap.missing) == (True, settled, ())


@pytest.mark.parametrize(
    ("settled", "known"), [({**COMPLETE, N1: OTHER}, OTHER), ({N2: B, N3: C}, Incarnation("none"))]
)
def test_learn_own_directory_was_replaced(settled: dict[ServerId, Incarnation], known: Incarnation) -> None:
    """A server that the cluster knows by another incarnation is never done, and learns that incarnation (O1)."""
    bootstrap = one()
    assert learn(bootstrap, N2, B, settled, done=True) is False
    assert (bootstrap.done, bootstrap.replaced_for, bootstrap.incarnations) == (False, known, {N1: A})


def test_learn_changes_nothing_once_done() -> None:
    """A member that is done never changes its map, and statements of non-members are ignored (O1)."""
    bootstrap = one()
    assert learn(bootstrap, N4, OTHER, {N4: OTHER}, done=True) is False
    learn(bootstrap, N2, B, COMPLETE, done=True)
    assert learn(bootstrap, N3, OTHER, {**COMPLETE, N3: OTHER}, done=True) is False
    assert (bootstrap.done, bootstrap.incarnations) == (True, COMPLETE)


class Member:
    """A member with a data directory that can be emptied."""

    def __init__(self, name: ServerId, members: frozenset[ServerId]) -> None:
        self.name, self.members, self.lives = name, members, 0
        self.wipe()

    def wipe(self) -> None:
        self.lives += 1
        self.incarnation = Incarnation(f"{self.name}.{self.lives}")
        self.durable: tuple[dict[ServerId, Incarnation], bool] = ({}, False)
        self.restart()

    def restart(self) -> None:
        incarnations, done = self.durable
        self.bootstrap = Bootstrap(
            own_id=self.name,
            own_incarnation=self.incarnation,
            members=self.members,
            incarnations=dict(incarnations),
            done=done,
        )
        self.save()

    def save(self) -> None:
        self.durable = (dict(self.bootstrap.incarnations), self.bootstrap.done)

    def hear(self, peer: "Member") -> None:
        stated, done = peer.durable
        self.bootstrap.learn(peer.name, peer.incarnation, stated=stated, stated_done=done)
        self.save()
        self.bootstrap.finish()
        self.save()


@pytest.mark.parametrize("seed", seeds(30, 100))
def test_done_members_have_the_same_map(seed: int) -> None:
    """With restarts and emptied directories, all members that are done have the same map (O1).

    If a member's directory is emptied after it stated the complete map, the others may finish with its old
    incarnation.  The new one is then refused and learns the old one.
    """
    random = Random(seed)
    names = frozenset(servers("n1", "n2", "n3", "n4")[: random.randint(2, 4)])
    members = [Member(name, names) for name in sorted(names)]
    held_to_it: set[ServerId] = set()
    for step in range(300):
        member, peer = random.sample(members, 2)
        fate = random.random() if step < 200 else 1.0  # no more faults at the end
        if fate < 0.02 and not any(each.bootstrap.done for each in members):
            if member.durable[0].keys() == names:
                held_to_it.add(member.name)
            member.wipe()
        elif fate < 0.1:
            member.restart()
        else:
            member.hear(peer)
        maps = [each.bootstrap.incarnations for each in members if each.bootstrap.done]
        assert all(each == maps[0] for each in maps)
    settled = next(each.bootstrap.incarnations for each in members if each.bootstrap.done)
    for member in members:
        assert member.bootstrap.done is (settled[member.name] == member.incarnation)
        if not member.bootstrap.done:
            assert member.name in held_to_it
            assert member.bootstrap.replaced_for == settled[member.name]
