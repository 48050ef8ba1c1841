"""A released format keeps its rules, because its entries must replay with their old outcomes."""

import zlib

import attrs
import pytest

from trio_raft._formats import LATEST_RULES, FormatRules
from trio_raft.store._format.rules import StoreRules


def names_in_force(rules):
    return sorted(name for name, holds in attrs.asdict(rules).items() if holds is True)


@pytest.mark.parametrize(
    ("table", "checksums"),
    [
        (FormatRules, [0, 1657858046, 1713909964, 3430504995, 3953617949]),
        (StoreRules, [0, 1429661020, 663318245, 4133593877]),
    ],
)
def test_no_released_format_gains_or_loses_a_rule(table, checksums):
    """Only a rule's new name may change a checksum."""
    released = [table(number) for number in range(1, len(checksums) + 1)]
    assert [zlib.crc32(" ".join(names_in_force(each)).encode()) for each in released] == checksums


def test_the_latest_format_has_every_rule():
    assert all(attrs.astuple(LATEST_RULES))
