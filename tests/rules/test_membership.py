"""Plans of membership changes, and the steps that lead to them."""

import functools
from collections.abc import Callable, Sequence
from itertools import pairwise

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.rules.building import N1, N2, N3, N4, N5, THREE, follower, log_of, servers
from tests.rules.test_configuration import majorities
from trio_raft._errors import ConfigurationChangeInProgress, MembershipRefused
from trio_raft._rules.membership import (
    admit,
    check_may_change,
    move,
    next_step,
    outcome,
    plan_voters,
    readmit,
    remove,
)
from trio_raft._settings import names
from trio_raft._transport.frames import encode_message
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import Incarnation, JoinReply, ServerId

NAMES = servers(*(f"s{number}" for number in range(1, 8)))
FIRST, SECOND = Incarnation("first"), Incarnation("second")


def at(member: ServerId) -> str:
    return f"{member}:1"


def known(configuration: Configuration) -> Configuration:
    """The same configuration, with a data directory and an address for each member."""
    members = configuration.members
    return attrs.evolve(
        configuration, incarnations=dict.fromkeys(members, FIRST), addresses={member: at(member) for member in members}
    )


def add(configuration: Configuration, member: ServerId, *, voter: bool = True) -> Configuration:
    return admit(configuration, member, FIRST, at(member), voter=voter)


def in_words(configuration: Configuration) -> str:
    """``n1 n2 + n3 -> n1 n2 n3`` has two voters, a learner and three planned voters; in brackets the old voters."""
    parts = [
        " ".join(configuration.voters),
        f"[{' '.join(configuration.old_voters)}]" if configuration.old_voters else "",
        f"+ {' '.join(configuration.learners)}" if configuration.learners else "",
        f"-> {' '.join(configuration.planned_voters)}" if configuration.planned_voters else "",
    ]
    return " ".join(part for part in parts if part)


def steps_from(configuration: Configuration, *caught_up: ServerId) -> list[str]:
    """All steps that follow while these learners have caught up."""
    found = []
    while (following := next_step(configuration, caught_up)) is not None:
        found.append(in_words(following))
        configuration = following
    return found


CLUSTER = known(THREE)
FIVE = known(Configuration((N1, N2, N3, N4, N5)))

# ---------------------------------------------------------------------------------------------- plans and their steps


def test_add_a_voter() -> None:
    """A new voter is a learner until it has caught up, and is then added by one direct change (M4, M5)."""
    plan = add(CLUSTER, N4)
    assert in_words(plan) == "n1 n2 n3 + n4 -> n1 n2 n3 n4"
    assert (plan.incarnations[N4], plan.addresses[N4]) == (FIRST, "n4:1")
    assert steps_from(plan) == []
    assert steps_from(plan, N4) == ["n1 n2 n3 n4"]


def test_add_two_voters() -> None:
    """Each newcomer joins when it can; if both are ready, one joint change adds them (M5)."""
    plan = add(add(CLUSTER, N4), N5)
    assert steps_from(plan, N5) == ["n1 n2 n3 n5 + n4 -> n1 n2 n3 n4 n5"]
    assert steps_from(plan, N4, N5) == ["n1 n2 n3 n4 n5 [n1 n2 n3]", "n1 n2 n3 n4 n5"]


def test_add_a_learner_and_promote_it() -> None:
    """A learner stays one, whatever it has, until it is added as a voter."""
    plan = add(CLUSTER, N4, voter=False)
    assert in_words(plan) == "n1 n2 n3 + n4"
    assert steps_from(plan, N4) == []
    assert steps_from(add(plan, N4), N4) == ["n1 n2 n3 n4"]


def test_replace_a_voter() -> None:
    """The old voter stays until its successor has caught up; then a joint change swaps them (M5)."""
    plan = plan_voters(add(CLUSTER, N4, voter=False), [N1, N2, N4])
    assert in_words(plan) == "n1 n2 n3 + n4 -> n1 n2 n4"
    assert steps_from(plan) == []
    assert steps_from(plan, N4) == ["n1 n2 n4 [n1 n2 n3]", "n1 n2 n4"]
    assert N3 not in outcome(plan).incarnations
    assert N3 not in outcome(plan).addresses


def test_remove_voters() -> None:
    """One voter leaves by a direct change, several by a joint one; nobody has to catch up (M5)."""
    assert in_words(remove(CLUSTER, N3)) == "n1 n2"
    assert steps_from(plan_voters(FIVE, [N1, N2, N3, N4])) == ["n1 n2 n3 n4"]
    assert steps_from(plan_voters(FIVE, [N1, N2, N3])) == ["n1 n2 n3 [n1 n2 n3 n4 n5]", "n1 n2 n3"]


def test_remove_the_successor() -> None:
    """If the server is removed that was to replace a voter, that voter stays."""
    plan = plan_voters(add(CLUSTER, N4, voter=False), [N1, N2, N4])
    assert remove(plan, N4) == CLUSTER


def test_remove_another_during_a_replacement() -> None:
    """A removal during a replacement does not end it."""
    plan = plan_voters(add(add(CLUSTER, N4, voter=False), N5, voter=False), [N1, N2, N4])
    assert in_words(remove(plan, N5)) == "n1 n2 n3 + n4 -> n1 n2 n4"
    assert in_words(remove(plan, N2)) == "n1 n3 + n4 n5 -> n1 n4"


def test_readmit_a_voter() -> None:
    """The old data directory leaves the voters at once, and the new one is a learner until it has caught up (M6)."""
    plan = readmit(CLUSTER, N3, SECOND, "n3:2")
    assert in_words(plan) == "n1 n2 + n3 -> n1 n2 n3"
    assert (plan.incarnations[N3], plan.addresses[N3]) == (SECOND, "n3:2")
    assert not plan.names(N3, FIRST)
    assert steps_from(plan, N3) == ["n1 n2 n3"]


def test_readmit_a_learner() -> None:
    """A learner with another data directory stays a learner, and is promoted if that was planned (M6)."""
    for voter in (False, True):
        plan = readmit(add(CLUSTER, N4, voter=voter), N4, SECOND, "n4:1")
        assert plan.incarnations[N4] == SECOND
        assert steps_from(plan, N4) == (["n1 n2 n3 n4"] if voter else [])


def test_readmit_a_voter_that_is_leaving() -> None:
    """A voter that is being replaced does not come back in between."""
    plan = plan_voters(add(CLUSTER, N4, voter=False), [N1, N2, N4])
    with pytest.raises(MembershipRefused, match="n3 is leaving the cluster"):
        readmit(plan, N3, SECOND, "n3:1")


@pytest.mark.slow
@pytest.mark.parametrize("length", [10, 900])
def test_members_are_bounded(length: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Servers that are admitted are refused before a message that names all members has no room for them (A2)."""
    # Each new address is compared with hundreds of others.
    monkeypatch.setattr(names, "canonical_address", functools.cache(names.canonical_address))
    configuration = Configuration(voters=(N1,))
    with pytest.raises(MembershipRefused, match="exceed the size limit of a configuration"):
        for number in range(1000):
            configuration = admit(configuration, ServerId(f"{number:0{length}}"), FIRST, f"{number}:1", voter=False)
    encode_message(JoinReply(configuration.incarnations, N1, configuration.addresses, "no room" * 100))
    with pytest.raises(MembershipRefused):
        move(configuration, N1, f"{40_000 * 'x'}:1")


def test_move() -> None:
    """A member gets its new address, also that of a member that has moved, too (M6)."""
    moved = move(CLUSTER, N1, "n2:1")
    assert moved.addresses == {N1: "n2:1", N3: "n3:1"}
    assert move(moved, N2, "n1:1").addresses == {N1: "n2:1", N2: "n1:1", N3: "n3:1"}


@pytest.mark.parametrize(
    "again",
    [
        lambda plan: add(plan, N4),
        lambda plan: add(plan, N4, voter=False),
        lambda plan: remove(plan, N5),
        lambda plan: plan_voters(plan, [N1, N2, N3, N4]),
        lambda plan: move(plan, N4, "n4:1"),
    ],
)
def test_plan_again(again: Callable[[Configuration], Configuration]) -> None:
    """A change that is planned or complete already changes nothing."""
    plan = add(CLUSTER, N4)
    assert again(plan) == plan
    assert again(outcome(plan)) == outcome(plan)


ALONE = known(Configuration((N1,)))
JOINT = attrs.evolve(CLUSTER, voters=(N1, N2, N4), old_voters=(N1, N2, N3))


@pytest.mark.parametrize(
    ("plan", "reason"),
    [
        (lambda: remove(ALONE, N1), "n1 is the only voter"),
        (lambda: remove(add(ALONE, N2), N1), "n1 is the only voter"),
        (lambda: plan_voters(CLUSTER, []), "at least one voter"),
        (lambda: plan_voters(CLUSTER, [N1, N4, N5]), "n4, n5 must be added first"),
        (lambda: admit(CLUSTER, N3, SECOND, "n3:1", voter=True), "n3 is a member already, with another data directory"),
        (lambda: admit(CLUSTER, N4, FIRST, "n3:1", voter=True), "n3:1 is the address of n3"),
        (lambda: admit(CLUSTER, N4, FIRST, "nowhere", voter=True), "the address of n4 must be host:port"),
        (lambda: readmit(CLUSTER, N3, SECOND, "n1:1"), "n1:1 is the address of n1"),
        (lambda: move(CLUSTER, N3, ""), "the address of n3 must be host:port"),
    ],
)
def test_refused_plan(plan: Callable[[], Configuration], reason: str) -> None:
    """A change that makes no sense raises MembershipRefused with the reason."""
    with pytest.raises(MembershipRefused, match=reason):
        plan()


@pytest.mark.parametrize(
    "plan",
    [
        lambda: add(JOINT, N5),
        lambda: remove(JOINT, N1),
        lambda: plan_voters(JOINT, [N1]),
        lambda: readmit(JOINT, N3, SECOND, "n3:1"),
    ],
)
def test_no_plan_while_joint(plan: Callable[[], Configuration]) -> None:
    """During joint consensus no other change begins (M5)."""
    with pytest.raises(ConfigurationChangeInProgress, match="from n1, n2, n3 to n1, n2, n4"):
        plan()


@pytest.mark.parametrize(
    ("commit_index", "no_op_index", "changed_at", "allowed"),
    [(4, 4, 0, True), (3, 4, 0, False), (4, 4, 4, True), (4, 4, 5, False), (5, 4, 5, True)],
)
def test_when_a_change_may_begin(commit_index: int, no_op_index: int, changed_at: int, allowed: bool) -> None:
    """A leader needs a committed entry of its own term, and the change before must be committed (M1)."""
    state = follower(log_of(1, 1, 1, 2, 2), term=2, configuration=attrs.evolve(THREE, index=LogIndex(changed_at)))
    state.raise_commit(LogIndex(commit_index))
    if allowed:
        check_may_change(state, no_op_index=LogIndex(no_op_index))
    else:
        with pytest.raises(ConfigurationChangeInProgress):
            check_may_change(state, no_op_index=LogIndex(no_op_index))


# ---------------------------------------------------------------------------------------------- any sequence of changes

Change = Callable[[Configuration], Configuration]


def changes() -> st.SearchStrategy[Change]:
    """One call of an administrator, one server that asks for something, or one step of the leader."""
    member = st.sampled_from(NAMES)
    return st.one_of(
        st.builds(lambda name, voter: lambda now: add(now, name, voter=voter), member, st.booleans()),
        st.builds(lambda name: lambda now: remove(now, name), member),
        st.builds(lambda names: lambda now: plan_voters(now, names), st.sets(member)),
        st.builds(
            lambda name, disk: lambda now: readmit(now, name, disk, at(name)) if name in now.members else now,
            member,
            st.sampled_from([FIRST, SECOND]),
        ),
        st.builds(
            lambda name, other: lambda now: move(now, name, at(other)) if name in now.members else now, *[member] * 2
        ),
        st.builds(lambda ready: lambda now: next_step(now, ready) or now, st.sets(member)),
    )


def history(voters: set[ServerId], sequence: Sequence[Change]) -> list[Configuration]:
    """The configurations that these changes append, one after the other.  Those that are refused append none."""
    found = [known(Configuration(tuple(voters)))]
    for change in sequence:
        try:
            found.append(change(found[-1]))
        except (MembershipRefused, ConfigurationChangeInProgress):
            continue
    return found


SEQUENCES = {"voters": st.sets(st.sampled_from(NAMES), min_size=1), "sequence": st.lists(changes(), max_size=12)}


def quorums(configuration: Configuration) -> list[set[ServerId]]:
    """All smallest sets that contain a majority of each set of voters."""
    found: list[set[ServerId]] = [set()]
    for voters in configuration.voter_sets:
        smallest = [each for each in majorities(voters) if len(each) == len(voters) // 2 + 1]
        found = [one | other for one in found for other in smallest]
    return found


@pytest.mark.slow
@given(**SEQUENCES)
def test_quorums_of_successive_configurations_meet(voters: set[ServerId], sequence: list[Change]) -> None:
    """Every quorum of a configuration shares a server with every quorum of the next one (M5)."""
    configurations = history(voters, sequence)
    for before, after in pairwise(configurations):
        if before.voter_sets != after.voter_sets:
            theirs = quorums(after)
            assert all(one & other for one in quorums(before) for other in theirs)


@given(**SEQUENCES)
def test_direct_changes_are_small(voters: set[ServerId], sequence: list[Change]) -> None:
    """Without joint consensus at most one data directory joins or leaves the voters in one step (M5, M6)."""
    configurations = history(voters, sequence)
    for before, after in pairwise(configurations):
        if not (before.is_joint or after.is_joint):
            changed = {(each, before.incarnations[each]) for each in before.voters} ^ {
                (each, after.incarnations[each]) for each in after.voters
            }
            assert len(changed) <= 1


@pytest.mark.slow
@given(**SEQUENCES)
def test_every_plan_is_reached(voters: set[ServerId], sequence: list[Change]) -> None:
    """Once all learners have caught up, the steps end at the planned voters, and never without a voter (M5)."""
    for now in history(voters, sequence):
        end = outcome(now)
        assert end.voters == (now.planned_voters or now.voters)
        assert (end.old_voters, end.planned_voters) == ((), ())
        assert set(end.incarnations) == set(end.members)
        assert set(end.addresses) <= set(end.members)
        assert now.voters


@given(**SEQUENCES, ready=st.sets(st.sampled_from(NAMES)))
def test_a_step_waits_for_learners(voters: set[ServerId], sequence: list[Change], ready: set[ServerId]) -> None:
    """No step makes a voter of a learner that has not caught up, and none shrinks the cluster meanwhile (M4)."""
    for now in history(voters, sequence):
        following = next_step(now, ready)
        if following is not None and not now.is_joint:
            assert set(following.voters) - set(now.voters) <= ready
            assert len(following.voters) >= min(len(now.voters), len(now.planned_voters))
