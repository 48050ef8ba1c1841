"""Each error has an ``http_status`` that somebody has chosen for it."""

import importlib
import re
from dataclasses import dataclass
from pathlib import Path

import pytest

import trio_raft
from tests.support.manual import section
from trio_raft import store

PACKAGE = Path(trio_raft.__file__).parent

PRIVATE = {
    409: "RejectedByOperator",
    503: "MemberFenced NotDecoded NotMigrated TimedOutUnsent",
    504: "ClosedInDoubt NoLeaderDuringChange NotLeaderDuringChange RefusedDuringChange",
    500: """
        CannotApply Contradiction EffectsDiffer NoTemporaryFile NotASnapshot OtherProtocol RefusedByPeer ReplayDiffers
        _SeemsDamaged _SeemsFull _Unreadable
        Failure NoQuorum NotFound NotPermitted Refused SqlFailed Stopped Unanswered Unavailable UnknownMember
    """,
}
"""The errors that the manual's tables lack.  Those of the last line never reach a web request."""


def documented():
    """The status of each public error, from the manual."""
    text = section("clients", "Errors") + section("store", "Errors")
    rows = re.findall(r"^\| (`.*?) \| (\d+) \|", text, flags=re.MULTILINE)
    return {name: int(status) for names, status in rows for name in re.findall(r"`(\w+)`", names)}


def error_classes():
    """All subclasses of RaftError in the package.  Only the modules that may define one are imported."""
    bases_in = {}
    for path in PACKAGE.rglob("*.py"):
        headers = re.findall(r"^ *class \w+\(.*\):", path.read_text(encoding="utf-8"), flags=re.MULTILINE)
        bases_in[path] = {word for header in headers for word in re.findall(r"\w+", header.partition("(")[2])}
    found = {trio_raft.RaftError}
    while True:
        names = {kind.__name__ for kind in found}
        for path in [path for path, bases in bases_in.items() if bases & names]:
            importlib.import_module(".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts))
        more = {each for kind in found for each in kind.__subclasses__() if each.__module__.startswith("trio_raft")}
        if more <= found:
            return found - {trio_raft.RaftError}
        found |= more


def test_each_error_has_the_status_that_was_chosen_for_it():
    """A new error fails here until it has a row in the manual, or a place in PRIVATE."""
    chosen = documented() | {name: status for status, names in PRIVATE.items() for name in names.split()}
    assert {kind.__name__: kind.http_status for kind in error_classes()} == chosen


def test_an_error_that_is_also_an_unknown_outcome_promises_no_safe_retry():
    assert {kind.http_status for kind in error_classes() if issubclass(kind, trio_raft.OutcomeUnknown)} == {504}


def test_outside_a_request_an_instance_has_the_status_of_its_class():
    assert trio_raft.NoLeader(1, "why").http_status == 503
    assert store.Conflict("why").http_status == 409


@pytest.mark.parametrize("slots", [False, True])
def test_a_field_named_http_status_inherits_no_default(slots):
    @dataclass(slots=slots)
    class Refusal(trio_raft.Rejected):
        http_status: int
        text: str

    assert Refusal(402, "pay first").http_status == 402
