"""A refused replay advises to start the earlier code, so the refused start must leave nothing that forbids it."""

import pytest

from tests.deploys import trial
from tests.deploys.changes import WRONG
from tests.deploys.model import STATE, Deploy, Mark, Slot, Step, Type
from tests.deploys.source import NEW, case_of

INT = Type("int")
FURTHER_CHANGES = {
    "a higher version": Slot("rooms", INT, (STATE,), mark=Mark("change a command in a new version", INT, 1)),
    "a default that only the new class reads": Slot(
        "rooms", Type("date", mark=Mark("declare as Any", INT, 1, is_reversed=True)), (STATE,)
    ),
}


@pytest.mark.parametrize("change", FURTHER_CHANGES)
def test_the_earlier_class_starts_after_a_refused_replay(change):
    wrong = Slot("orders", INT, (STATE,), mark=Mark(WRONG, INT, 2))
    steps = Step("write", ("n1", "put", "orders", 1)), Step("restart", ("n1", NEW, "kill"))
    outcome, _ = trial.run(case_of(Deploy((wrong, FURTHER_CHANGES[change]), False, steps, ())))
    assert outcome.faults == {}
    [refusal] = outcome.setbacks
    assert trial.REFUSED_REPLAY in refusal
