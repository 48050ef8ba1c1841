"""Who takes the place of a member: its replacement, or a spare.  Each member is one letter."""

import pytest

from trio_raft._errors import ConfigurationChangeInProgress, MembershipRefused
from trio_raft._rules import membership
from trio_raft._types.configuration import Configuration


def cluster(voters="abc", learners="", *, planned="", spares="", old=""):
    members = voters + learners + old
    return Configuration(
        voters,
        learners,
        old_voters=old,
        planned_voters=planned,
        spares=tuple(spares),
        incarnations=dict.fromkeys(members, "disk"),
        addresses={member: f"{member}:1" for member in members},
    )


def replace(before, old, new):
    return membership.replace(before, old, new, "disk", f"{new}:1")


def test_a_replacement_gets_the_role_of_its_predecessor_and_can_be_repeated():
    for before, old, after in [
        (cluster(), "c", cluster("abc", "x", planned="abx")),
        (cluster("abc", "x", spares="x"), "c", cluster("abc", "x", planned="abx")),
        (cluster("abc", "d", planned="abd"), "b", cluster("abc", "dx", planned="adx")),
        (cluster("abc", "d"), "d", cluster("abc", "x")),
        (cluster("abc", "d", spares="d"), "d", cluster("abc", "x", spares="x")),
        (cluster("abc", "d", planned="abd"), "d", cluster("abc", "x", planned="abx")),
        (cluster("abc", "d", planned="abcd", spares="d"), "d", cluster("abc", "x", planned="abcx")),
    ]:
        assert replace(before, old, "x") == after
        assert replace(after, old, "x") == after


def test_a_replacement_that_would_change_the_number_of_voters_is_refused():
    for old, new, problem in [
        ("z", "x", "z is no member"),
        ("c", "x", "c is leaving already, and that change waits for d\\."),
        ("a", "b", "b is a voter already"),
        ("e", "b", "b is a voter already"),
        ("a", "d", "d is becoming a voter already"),
    ]:
        with pytest.raises(MembershipRefused, match=problem):
            replace(cluster("abc", "de", planned="abd"), old, new)
    with pytest.raises(MembershipRefused, match="becoming a voter"):
        replace(cluster("a", "b", planned="ab"), "a", "b")


def test_a_demoted_member_stays_a_learner():
    for before in cluster(), cluster("ab", "c"), cluster("ab", "c", spares="c"), cluster("ab", "c", planned="ac"):
        assert membership.demote(before, "c") == cluster("ab", "c")


def test_a_spare_that_the_operator_promotes_is_no_spare_any_more():
    after = membership.admit(cluster("ab", "c", spares="c"), "c", "disk", "c:1", voter=True)
    assert after == cluster("ab", "c", planned="abc")


def test_the_first_spare_that_has_caught_up_fills_a_vacancy():
    before = cluster("ab", "cde", spares="de")
    assert membership.refill(before, "cde", 3) == cluster("abd", "ce", spares="e")
    assert membership.refill(before, "ce", 3) == cluster("abe", "cd", spares="d")
    for caught_up, wanted in ("c", 3), ("cde", 2), ("cde", 1):
        assert membership.refill(before, caught_up, wanted) is None
    assert membership.refill(cluster("ab", "cd", planned="abc", spares="d"), "d", 3) is None


def test_only_an_absent_spare_is_passed_over():
    before = cluster("ab", "cdef", planned="abd", spares="cdef")
    assert membership.pass_over(before, caught_up="ef", absent="cd") == cluster("abe", "cdf", spares="cdf")
    assert membership.pass_over(before, caught_up="ef", absent="c") is None
    assert membership.pass_over(before, caught_up="", absent="d") is None
    assert membership.pass_over(cluster("ab", "de", planned="abd", spares="e"), caught_up="e", absent="d") is None


def test_a_new_plan_that_waits_for_no_learner_needs_the_quorum_of_its_first_step():
    shrinking = cluster(planned="a")
    assert membership.first_to_decide(cluster(), shrinking) == cluster("a", old="abc")
    for before, after in [
        (cluster(), cluster("abc", "d", planned="abd")),
        (shrinking, cluster("abc", "d", planned="a")),
        (cluster("abcd"), shrinking),
    ]:
        assert membership.first_to_decide(before, after) == after


def test_an_invalid_address_or_id_is_refused():
    for change in [
        lambda: membership.check_newcomer("", "x:1"),
        lambda: membership.check_newcomer("x", "no port"),
        lambda: membership.admit(cluster(), "x", "disk", "no port", voter=False),
        lambda: membership.readmit(cluster(), "a", "new disk", "no port"),
        lambda: membership.move(cluster(), "a", "no port"),
    ]:
        with pytest.raises(MembershipRefused, match=r"the (id|address) of"):
            change()


def test_a_learner_is_not_readmitted_during_joint_consensus():
    with pytest.raises(ConfigurationChangeInProgress):
        membership.readmit(cluster("abd", "e", old="abc"), "e", "new disk", "e:1")
