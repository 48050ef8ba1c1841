"""A server with an empty directory begins no cluster beside one that exists, and may join that one."""

import hashlib
from itertools import product

from tests.rules.building import N1, N2, N3, N4
from trio_raft._errors import NO_INCARNATION
from trio_raft._rules.bootstrap import MAX_WITNESSES, Bootstrap, incarnation_in, working_directories_differ


def founder(name=N1, **fields):
    return Bootstrap(name, "new", frozenset({N1, N2}), **fields)


def test_only_a_founder_that_has_listened_in_vain_states_its_map():
    for name, is_listening, has_witness in product((N1, N3), (False, True), (False, True)):
        server = founder(name, is_listening=is_listening)
        server.note_outsider(N4, is_established=True)
        server.note_outsider(N4, is_established=has_witness)
        agreed = {N1: "new", N2: "b"}
        server.learn(N2, "b", stated=agreed, stated_done=False)
        may_found = (name, is_listening, has_witness) == (N1, False, False)
        assert server.statement == (agreed if may_found else {})
        assert server.finish() is may_found
        assert bool(server.origin) is may_found
        assert (server.lineage is not None) is may_found


def test_witnesses_are_bounded():
    server = founder()
    for number in range(MAX_WITNESSES + 2):
        server.note_outsider(f"outsider{number}", is_established=True)
    assert len(server.witnesses) == MAX_WITNESSES


def test_a_refusal_counts_until_its_member_has_lost_its_data_too():
    server = founder()
    server.refused(N4)
    assert (server.may_found, server.replaced_for) == (True, None)
    server.refused(N2)
    assert (server.may_found, server.replaced_for) == (False, NO_INCARNATION)
    server.learn(N2, "b", stated={}, stated_done=False)
    assert (server.may_found, server.replaced_for) == (True, None)


def test_joining_adopts_the_first_configuration_for_good():
    for settled, has_returned in ({N1: "old", N2: "b", N3: "c"}, True), ({N2: "b", N3: "c"}, False):
        server = founder()
        server.refused(N2)
        assert not server.join({})
        assert server.join(settled)
        assert not server.join({N4: "d"})
        server.refused(N2)
        server.note_outsider(N4, is_established=True)
        assert (server.done, server.replaced_for, server.witnesses) == (True, None, set())
        assert (server.statement, server.members, server.has_returned) == (settled, set(settled), has_returned)
        assert (server.configuration.voters, server.configuration.incarnations) == (tuple(settled), settled)


def test_only_the_newest_process_of_a_member_counts_until_the_map_is_settled():
    server = founder()
    processes = [(N2, "first"), (N2, "second"), (N4, "first")]
    for process in processes:
        server.meet(*process)
    assert [server.is_newest(*process) for process in processes] == [False, True, False]
    server.join({N2: "b"})
    assert server.is_newest(N2, "third")


def test_incarnations_tell_working_directories_apart():
    here = incarnation_in(b"/here", "1")
    assert here == f"1-{hashlib.sha256(b'/here').hexdigest()[:8]}"
    for other, expected in (incarnation_in(b"/there", "1"), True), (incarnation_in(b"/here", "2"), False), ("2", False):
        assert working_directories_differ(here, other) is expected
        assert working_directories_differ(other, here) is expected
