"""The queries behind ``trio-raft usage`` and ``list --sizes``."""

from collections import Counter

import pytest

from trio_raft import Committed
from trio_raft.store import InvalidArgument, StoreMachine
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3


def commit(machine, kind, changes):
    for first in range(0, len(changes), 1000):
        machine.apply(Committed(1, 1, kind(changes[first : first + 1000], {}, "", ""), 1.0))


@pytest.mark.parametrize("kind", [v1.StoreCommitV1, v2.StoreCommitV2])
def test_bounded_pages_add_up_to_the_size_and_keep_the_format(kind):
    machine = StoreMachine()
    commit(machine, v1.StoreCommitV1, [v1.PutV1("old", b"\xa1x", None, ""), v1.PushV1("a", b"\0")])
    commit(machine, kind, [v1.PutV1(f"k/{n}", b"\0", 1.0 if n % 2 else None, "") for n in range(5100)])
    commit(machine, kind, [v1.PushV1("b", b"\0")] * 5100 + [v1.PushV1("c", b"\0")])
    machine.expire(5.0, 1)  # Removes 1,000 keys, and hides the other expired ones.
    commit(machine, kind, [v1.PutV1(f"z/{n}", b"\0", None, "") for n in range(1000)])
    version, counts, total = machine.state_version, Counter(), 0
    for of_jobs in (False, True):
        start = job = ""
        for is_last in (False, True):
            start, job, *parts = machine.query(v3.StoreSharesV3(of_jobs, "", start, job))
            assert (sum(parts[1::3]) <= 5000, not start) == (True, is_last)
            counts.update(dict(zip(parts[::3], parts[1::3], strict=True)))
            total += sum(parts[2::3])
    assert counts == {"k/": 4100, "old": 1, "z/": 1000, "a": 1, "b": 5100, "c": 1}
    assert total == machine.query(v1.StoreUsageV1())[3]
    for prefix in ("k/", "old"):
        sizes, values = (machine.query(each(prefix, "", 1000)) for each in (v3.StoreSizesV3, v1.StoreListV1))
        assert (sizes[:2], sizes[2::3]) == (values[:2], values[2::2])
        assert sizes[4::3] == [len(record) - v1.STAMP.size for record in values[3::2]]
    assert machine.state_version == version


@pytest.mark.parametrize("job", ["x", "nan 00", "1 zz"])
def test_a_wrong_place_is_refused(job):
    with pytest.raises(InvalidArgument):
        StoreMachine().query(v3.StoreSharesV3(True, "", "a", job))
