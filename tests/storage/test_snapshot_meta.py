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
