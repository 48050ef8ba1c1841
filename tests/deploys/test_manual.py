"""The guide's table of changes says what the generator sees, and each exception is documented."""

import pytest

from tests.deploys import trial
from tests.deploys.changes import CHANGES
from tests.deploys.drawing import CLIENT, MEMBERS
from tests.deploys.exceptions import EXCEPTIONS
from tests.deploys.model import PARAMETER, RESULT, STATE, Deploy, Mark, Slot, Step, Type
from tests.deploys.source import NEW, case_of
from tests.support.manual import DOCS, section

DATE = Type("date")
RECORD = Type("dataclass", (DATE,), "Order", ("field1",))

WORKS = None
CALLS_WAIT = "a call is refused"
REFUSED = "the new class is refused"

ROWS = {
    "change what a command does": [("change a command in a new version", DATE, (STATE,), WORKS)],
    "convert the state": [("convert the state in a new version", DATE, (STATE,), WORKS)],
    "add a command, or a parameter with a default": [
        ("add a command", DATE, (PARAMETER,), CALLS_WAIT),
        ("add a parameter", DATE, (PARAMETER,), CALLS_WAIT),
    ],
    "make a parameter, or a field of an argument, optional": [("make optional", DATE, (PARAMETER,), CALLS_WAIT)],
    "add a query": [("add a query", DATE, (STATE,), WORKS)],
    "add a field to an argument's class": [("add a field", RECORD, (PARAMETER,), CALLS_WAIT)],
    "add an attribute, or a field in the state or a result": [
        ("add an attribute", DATE, (STATE,), WORKS),
        ("add a field", RECORD, (STATE, RESULT), WORKS),
    ],
    "add a field that is computed from others": [
        ("add a computed field", RECORD, (STATE,), trial.Fault.COMPUTED_DIFFERS)
    ],
    "widen an attribute's type, as to a union": [("widen to a union", DATE, (STATE,), WORKS)],
    "rename, remove or retype a command, parameter or attribute": [
        ("rename a command", DATE, (PARAMETER,), REFUSED),
        ("rename a parameter", DATE, (PARAMETER,), REFUSED),
        ("rename an attribute", DATE, (STATE,), REFUSED),
        ("retype", RECORD, (STATE,), REFUSED),
        ("turn a TypedDict into a dataclass", RECORD._replace(kind="TypedDict"), (STATE,), WORKS),
    ],
}
"""For each row: a change, the type and the places that get it, and the first trouble of its deploy."""


def steps(*, has_snapshot):
    yield Step("write", ("n1", "put", "orders", 1))
    if has_snapshot:
        yield Step("snapshot")
    yield Step("restart", ("n1", NEW, "close"))
    yield Step("write", ("n1", "put", "orders", 3))
    yield Step("write", ("n2", "edit", "orders", 2))
    yield Step("restart", ("n2", NEW, "close"))
    yield Step("restart", ("n3", NEW, "kill"))
    yield Step("write", ("n1", "put", "orders", 3))
    yield Step("write", (CLIENT, "put", "orders", 4))


def test_each_row_of_the_guide_has_its_changes():
    lines = section("deploying-versions", "What you may change").splitlines()
    _, *rows = [line.split(" | ")[0].removeprefix("| ") for line in lines if line.startswith("| ")]
    assert sorted(ROWS) == sorted(rows)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("change", "kind", "places", "expected"),
    [pytest.param(*each, id=f"{each[0]} ({each[2][0]})") for row in ROWS.values() for each in row],
)
def test_a_change_goes_as_the_guide_says(change, kind, places, expected):
    mark = Mark(change, Type("str"), 2)
    slot = Slot("orders", kind, places, is_keyed=True)
    slot = slot._replace(type=kind._replace(mark=mark)) if CHANGES[change].apply else slot._replace(mark=mark)
    case = case_of(Deploy((slot,), False, (), tuple(steps(has_snapshot=STATE in places))))
    _, outcome = trial.run(case)
    troubles = [*outcome.faults, *(each.partition(":")[0] for each in outcome.setbacks)]
    assert expected == next(iter(troubles), WORKS), outcome
    assert case.is_allowed == (expected in (WORKS, CALLS_WAIT))


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(("has_writes", "faults"), [(False, []), (True, [trial.Fault.ORDER_DIFFERS])])
def test_a_set_becomes_a_list_safely_only_without_writes(has_writes, faults):
    kind = Type("set", (Type("int"),), mark=Mark("change a collection", DATE, 0))
    write = Step("write", ("n1", "put", "orders", 3))
    *first, last = (Step("restart", (name, NEW, "close")) for name in MEMBERS)
    rolling = (write, *first, write, last) if has_writes else (write, *first, last, write)
    _, outcome = trial.run(case_of(Deploy((Slot("orders", kind, (STATE,)),), False, (), rolling)))
    assert (list(outcome.faults), outcome.setbacks) == (faults, [])


def test_each_exception_is_documented():
    files = [DOCS / "deploying-versions.md", DOCS / "limits.md", *(DOCS.parent / "trio_raft").glob("_*/**/*.py")]
    text = " ".join(" ".join(file.read_text(encoding="utf-8") for file in files).replace("``", "`").split())
    assert [known.name for known in EXCEPTIONS if known.reference not in text] == []
