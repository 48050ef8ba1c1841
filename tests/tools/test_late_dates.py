"""Dates after 2038, which the C library of a system with 32 bits cannot convert."""

import ast
from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

import trio_raft
from trio_raft._cli.store.output import date_cell
from trio_raft._runtime.environment import date_of
from trio_raft._types.dates import utc_of

NEED_TIME_T = {"fromtimestamp", "utcfromtimestamp", "gmtime", "localtime", "mktime", "ctime"}


def test_the_package_leaves_no_date_to_the_c_library():
    """Only the stand-ins for the standard library's own functions do, and a look-up of the local offset."""
    package = Path(trio_raft.__file__).parent
    users = set()
    for path in package.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        if any(f".{name}" in text for name in NEED_TIME_T):
            names = {node.attr for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Attribute)}
            if names & NEED_TIME_T:
                users.add(path.relative_to(package).as_posix())
    assert users == {"_cli/store/period.py", "testing/_world/surroundings.py"}


def test_a_date_after_2038_is_printed():
    assert date_of(1 << 32) == "2106-02-07T06:28+00:00"
    assert date_cell(1 << 32) == "2106-02-07T06:28:16Z"


@pytest.mark.parametrize("seconds", [-1.5, 0, 1_700_000_000.1234565, 1_698_539_400, 1_698_543_000, (1 << 31) - 1])
@pytest.mark.parametrize("zone", [UTC, ZoneInfo("Europe/Berlin")])
def test_an_earlier_date_is_the_same_as_that_of_the_c_library(seconds, zone):
    """The samples include both halves of an hour that Berlin repeats."""
    assert utc_of(seconds).astimezone(zone).isoformat() == datetime.fromtimestamp(seconds, zone).isoformat()
