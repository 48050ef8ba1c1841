"""The harness finds each kind of difference, and the list excuses only what it names."""

import collections
import dataclasses
import datetime
import http
import zoneinfo

import pytest

import trio_raft
from tests.corpus import wrong_programs
from tests.corpus.comparisons import Difference, compare, complaint
from tests.corpus.descriptions import describe


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("program", "comparison", "actual"),
    [
        ("SeesItsIndex", "plain", "index() -> "),
        ("SeesItsConnection", "plain", "is_plain() -> False"),
        ("FollowsIndexes", "plain", "the feed -> "),
        ("PublishesIndexes", "plain", "a subscriber -> "),
        ("KeepsStateAside", "close", "add_unsaved() -> 1"),
        ("KeepsStateAside", "snapshot", "add_unsaved() -> 3"),
        ("KeepsStateAside", "new member", "add_unsaved() -> 1"),
        ("DivergesUnseen", "kill", "the run ends with"),
        ("DivergesUnseen", "new member", "these members differ"),
        ("ChangesThePast", "deploy", "add() -> 8"),
        ("ChangesThePast", "deploy", "would change what was acknowledged"),
        ("DiffersDuringTheDeploy", "deploy", "a node logs the error"),
    ],
)
def test_a_wrong_program_differs(program, comparison, actual):
    differences = compare(getattr(wrong_programs, program), comparison)
    assert any(actual in difference.actual for difference in differences), differences


def test_a_kill_leaves_no_snapshot():
    """So the replay brings back even what a snapshot would lose."""
    assert compare(wrong_programs.KeepsStateAside, "kill") == []


def test_uuids_make_no_difference():
    assert compare(wrong_programs.DrawsUuids, "plain") == []


@dataclasses.dataclass
class Secretive:
    value: object = dataclasses.field(repr=False, compare=False)


class SoldOut(trio_raft.Rejected):
    def __init__(self, left):
        super().__init__("sold out")
        self.left = left


NOON = datetime.datetime(2027, 1, 1, 12, tzinfo=zoneinfo.ZoneInfo("UTC"))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (1, True),
        (1, 1.0),
        (200, http.HTTPStatus.OK),
        ([1], (1,)),
        ({1}, frozenset({1})),
        ({1: 1, 2: 2}, {2: 2, 1: 1}),
        ({1: 1}, collections.Counter([1])),
        (NOON, NOON.astimezone(datetime.UTC)),
        (Secretive(1), Secretive(2)),
        (SoldOut(1), SoldOut(2)),
        (trio_raft.MethodFailed("take", "KeyError", "1"), trio_raft.MethodFailed("take", "IndexError", "1")),
    ],
)
def test_similar_values_have_different_descriptions(one, other):
    assert describe([one]) != describe([other])


FAULT = {"kind": "fault", "program": "jobs", "comparisons": ["close"]}
MEANT = FAULT | {"kind": "meant", "observations": [2]}


@pytest.mark.parametrize(
    ("entries", "numbers", "expected"),
    [
        ([], [], None),
        ([], [2], "does not list observation 2"),
        ([FAULT], [2, 3], None),
        ([FAULT], [], "has gone"),
        ([FAULT | {"program": "other"}], [2], "does not list"),
        ([FAULT | {"comparisons": ["kill"]}], [2], "does not list"),
        ([MEANT], [2], None),
        ([MEANT], [2, 3], "does not list observation 3"),
        ([MEANT], [], "has gone"),
        ([MEANT, FAULT], [2, 3], None),
        ([MEANT, FAULT], [2], "has gone"),
    ],
)
def test_the_list_must_name_exactly_the_differences(entries, numbers, expected):
    found = complaint("jobs", "close", [Difference(number, "a", "b") for number in numbers], entries)
    assert expected in found if expected else not found
