"""A program's own snapshot store may have serialised whole headers under an earlier release."""

import copy

import attrs
import pytest

from trio_raft._types.configuration import Configuration
from trio_raft.abc import LogPosition, SnapshotMeta, StoredSnapshot


@pytest.mark.parametrize(("has_second_format", "machine_format"), [(False, 1), (True, 2)])
def test_header_of_release_0_7_gets_its_format(has_second_format, machine_format):
    meta = SnapshotMeta("app", LogPosition(7, 1), Configuration(("n1",), (), 0, {}), 1)
    state = meta.__getstate__() | {"has_second_format": has_second_format}
    del state["machine_format"]
    loaded = object.__new__(SnapshotMeta)
    loaded.__setstate__(state)
    expected = attrs.evolve(meta, has_second_format=has_second_format, machine_format=machine_format)
    assert StoredSnapshot(loaded, 1, "digest", "name").meta == expected
    assert copy.deepcopy(loaded) == expected


def test_fields_that_an_earlier_release_has_packed_for_an_old_store_come_back():
    """Up to 0.18.0, a store that was written for 0.1.0 got addresses, log time and sessions in this item (M2, N6)."""
    packed = (
        "9385a5696e64657803a6766f7465727391a26e31a86c6561726e65727391a26e32ac696e6361726e6174696f6e7380a96164"
        "6472657373657381a26e32a3683a32cd1388c3"
    )
    known = Configuration(("n1",), ("n2",), 3, incarnations={"trio_raft-snapshot-meta-1": packed})
    meta = StoredSnapshot(SnapshotMeta("c", LogPosition(4, 1), known, 1), 0, "", "old").meta
    assert meta.configuration == Configuration(("n1",), ("n2",), 3, addresses={"n2": "h:2"})
    assert (meta.time, meta.has_sessions) == (5000, True)
