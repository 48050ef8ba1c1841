"""A refused replay advises to start the earlier code, so the refused start must leave nothing that forbids it."""

import logging

import pytest
import trio

from tests.deploys import trial
from tests.deploys.changes import WRONG
from tests.deploys.drawing import MEMBERS
from tests.deploys.members import open_members
from tests.deploys.model import STATE, Deploy, Mark, Slot, Step, Type
from tests.deploys.oracle import loaded
from tests.deploys.source import NEW, OLD, case_of
from trio_raft import testing

INT = Type("int")
FURTHER_CHANGES = {
    "a higher version": Slot("rooms", INT, (STATE,), mark=Mark("change a command in a new version", INT, 1)),
    "a default that only the new class reads": Slot(
        "rooms", Type("date", mark=Mark("declare as Any", INT, 1, is_reversed=True)), (STATE,)
    ),
    "a factory that the noted lambda passes for": Slot(
        "rooms",
        Type("defaultdict", (Type("str"), INT), mark=Mark("write a factory as a lambda", INT, 1, is_reversed=True)),
        (STATE,),
    ),
    "an inner defaultdict that goes": Slot(
        "rooms",
        Type("pair", (Type("defaultdict", (Type("str"), INT), mark=Mark("change a mapping", INT, 2)), INT)),
        (STATE,),
    ),
    "a new field in a default that the first format cannot hold": Slot(
        "rooms",
        Type("dataclass", (Type("deque", (INT,)),), "Room", ("seats",), mark=Mark("add a computed field", INT, 1)),
        (STATE,),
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


def test_the_earlier_commands_start_with_the_successor_of_an_inner_defaultdict():
    counts = Type("defaultdict", (Type("str"), INT), mark=Mark("change a mapping", INT, 2))
    rooms = Slot("rooms", Type("pair", (counts, INT)), (STATE,))
    orders = Slot("orders", INT, (STATE,))
    case = case_of(Deploy((rooms, orders._replace(mark=Mark(WRONG, INT, 1))), False, (), ()))
    case.sources["mended"] = case_of(Deploy((rooms, orders), False, (), ())).sources[NEW]

    async def deploy(programs):
        async with open_members(programs, ["n1"]) as members:
            await members.start("n1", OLD)
            await members.nodes["n1"].propose(programs[OLD].App.put_rooms(2))
            await members.nodes["n1"].propose(programs[OLD].App.put_orders(3))
            await members.kill("n1")
            await members.start("n1", NEW)
            assert trial.REFUSED_REPLAY in str(members.errors["n1"])
            await members.start("n1", "mended")
            return await members.nodes["n1"].read(lambda app: (app.orders, dict(app.rooms[0])))

    with loaded(case) as programs:
        assert testing.run(deploy, programs, seed=0) == (3, {"xx": 2, "": 0})


@pytest.mark.soak
def test_a_class_that_has_got_over_its_refusal_binds_the_next_one():
    """It has run, so the default of its new parameter is what the older calls mean."""
    orders = Slot("orders", INT, (STATE,), mark=Mark(WRONG, INT, 1))
    rooms = Slot("rooms", INT, (STATE,), mark=Mark("add a parameter", INT, 2))
    case = case_of(Deploy((orders, rooms), False, (), ()))
    case.sources["next"] = case.sources[NEW].replace("urgent: bool = False", "urgent: bool = True")

    async def deploy(programs):
        async with open_members(programs, MEMBERS) as members:
            for name in MEMBERS:
                await members.start(name, OLD)
            await members.nodes["n1"].wait_leader()
            await members.nodes["n1"].propose(programs[OLD].App.put_orders(3))
            await members.kill("n1")
            await members.start("n1", NEW)
            await trio.sleep(30)
            assert await members.nodes["n1"].read(lambda app: app.orders) == 3
            assert any(trial.REFUSED_REPLAY in each for each in members.log.messages(logging.ERROR))
            await members.close("n1")
            await members.start("n1", "next")
            return str(members.errors["n1"])

    with loaded(case) as programs:
        assert "got urgent with the default False" in testing.run(deploy, programs, seed=0)
