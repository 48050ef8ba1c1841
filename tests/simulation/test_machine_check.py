"""``check_machine`` finds every classic mistake in a state machine, and accepts correct ones.  Many of the mistakes are
also found by the simulated cluster with its default settings.
"""

import subprocess
import sys
from array import array
from pathlib import Path
from typing import Any

import pytest

import trio_raft
from tests.simulation.faulty_machines import (
    FRUIT,
    MISTAKES,
    NUMBERS,
    Address,
    Measured,
    Mistake,
    SetInState,
    Shop,
    Unsaved,
    Words,
    make_shop,
)
from trio_raft.testing import MachineCheckFailed, SimulationFailed, check_machine, run, running_cluster
from trio_raft.testing._checks import value_comparison

SCREEN = (24, 1200)
"""Lines and characters that fit on a screen."""

ROOT = Path(__file__).parents[2]


def name(mistake: Mistake) -> str:
    return mistake.machine.__name__


@pytest.mark.real_clock
@pytest.mark.soak
def test_the_order_of_a_set_is_named_whatever_the_hashes() -> None:
    """Only a few sets of words show their order in no other way than in the run that found it."""
    for number in range(100):
        with pytest.raises(MachineCheckFailed, match="the order of a set"):
            check_machine(SetInState, [f"{word}{number}" for word in "abcbdeafghijk"])


@pytest.mark.gate_cases(4)
@pytest.mark.real_clock
@pytest.mark.parametrize("mistake", MISTAKES, ids=name)
def test_mistake_is_found(mistake: Mistake) -> None:
    """Each mistake is found; the message names the command and the mistake, and fits on a screen (X4, S8)."""
    with pytest.raises(MachineCheckFailed) as caught:
        check_machine(mistake.machine, mistake.commands)
    message = str(caught.value)
    assert mistake.message in message
    assert f"command {caught.value.number} of {len(mistake.commands)}, {caught.value.command!r}: " in message
    assert message.startswith(mistake.machine.__name__)
    assert len(message.splitlines()) <= SCREEN[0]
    assert len(message) <= SCREEN[1]


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
@pytest.mark.parametrize(
    ("machine", "commands"),
    [(Words, FRUIT), (Shop, FRUIT), (make_shop, FRUIT), (Measured, NUMBERS), (Unsaved, [b"one", b"three"])],
)
def test_correct_machine_passes(machine: Any, commands: Any) -> None:
    """A correct state machine passes, whatever it does beside its task."""
    check_machine(machine, commands)


@pytest.mark.real_clock
def test_command_of_a_wrong_type() -> None:
    """A command that cannot be encoded raises at the caller's own line, without lines of this package."""
    with pytest.raises(TypeError, match="expected str, got 5") as caught:
        check_machine(Words, [5])  # type: ignore[arg-type]
    assert [frame.name for frame in caught.traceback] == ["test_command_of_a_wrong_type", "check_machine"]


@pytest.mark.soak
@pytest.mark.parametrize("mistake", [each for each in MISTAKES if each.in_cluster is not None], ids=name)
def test_mistake_in_a_cluster(mistake: Mistake) -> None:
    """With its default settings, the simulated cluster finds the mistakes that one process can show."""

    async def write() -> None:
        async with running_cluster(mistake.machine) as cluster:
            client = cluster.client()
            for command in mistake.commands:
                await client.propose(command)
            await cluster.restart("n1", "n2")
            for command in mistake.commands:
                await client.propose(command)

    found = ""
    try:
        run(write, seed=0)
    except SimulationFailed as error:
        found = str(error)
    assert bool(found) is mistake.in_cluster, found


def test_most_mistakes_are_found_in_a_cluster() -> None:
    """The cluster finds more than half of the mistakes."""
    assert sum(mistake.in_cluster is True for mistake in MISTAKES) > len(MISTAKES) / 2


@pytest.mark.real_clock
def test_arguments_that_make_no_sense() -> None:
    """An instance, a function that always returns the same machine, and a list without commands are refused."""
    with pytest.raises(TypeError, match="pass the class Words, not an instance"):
        check_machine(Words(), FRUIT)  # type: ignore[arg-type]
    machine = Words()
    with pytest.raises(TypeError, match="the same one twice"):
        check_machine(lambda: machine, FRUIT)
    with pytest.raises(ValueError, match="needs commands"):
        check_machine(Words, [])
    with pytest.raises(TypeError):
        check_machine(Words, [1])  # type: ignore[arg-type]


@pytest.mark.soak
@pytest.mark.real_clock
def test_machine_in_a_function() -> None:
    """A class that is defined in a test is checked with other hash seeds, too: its test runs again up to the check."""

    class Local(Words):
        def apply(self, entry: trio_raft.Committed[str]) -> int:
            return hash(entry.command)

    with pytest.raises(MachineCheckFailed, match=r"two processes differ(.|\n)*hash\(\)"):
        check_machine(Local, FRUIT)


@pytest.mark.real_clock
@pytest.mark.parametrize("size", [3])
def test_machine_that_no_other_process_can_make(size: int) -> None:
    """Any other machine is checked in this process, and a warning says what is missing."""
    with pytest.warns(UserWarning, match=r"other hash seeds: another process cannot import .*<lambda>\. Define"):
        check_machine(lambda: Words(), FRUIT[:size])  # noqa: PLW0108  # a lambda is the point
    with pytest.raises(MachineCheckFailed, match=r"id\(\)"):
        check_machine(lambda: Address(), FRUIT[:size])  # noqa: PLW0108


PROGRAM = """
import trio_raft
from trio_raft.testing import check_machine

class Right(trio_raft.StateMachine[str, str]):
    def apply(self, entry):
        return entry.command

class Wrong(trio_raft.StateMachine[str, str]):
    def apply(self, entry):
        return " ".join({"a", "b", "c", "d", entry.command})

print("runs")
check_machine(Right, ["x"])
check_machine(Wrong, ["x", "y"])
"""


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.parametrize("guard", ["", "if __name__ == '__main__':\n    "])
def test_machine_in_the_program_itself(tmp_path: Path, guard: str) -> None:
    """A program may check the machines that it defines, with and without a guard against a second run."""
    before, _, calls = PROGRAM.partition('print("runs")\n')
    lines = ['print("runs")', *calls.splitlines()]
    program = tmp_path / "program.py"
    program.write_text(before + (guard + "\n    ".join(lines) if guard else "\n".join(lines)) + "\n")
    ended = subprocess.run(
        [sys.executable, program],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env={"PYTHONPATH": str(ROOT)},
    )
    assert ended.stdout == "runs\n"
    assert "Wrong, command 1 of 2, 'x': two processes differ" in ended.stderr
    assert "Warning" not in ended.stderr


def test_parts_of_cycles_arrays_and_compound_keys() -> None:
    """The description of a state ends at a cycle, and looks into arrays and compound keys."""
    cycle: list[object] = []
    cycle.append(cycle)
    assert value_comparison.parts(cycle)["[0]"] == "an object that contains itself"
    assert value_comparison.parts(array("i", [4, 5]))["[1]"] == "5"
    assert value_comparison.parts({(1, "a"): 2})["[(1, 'a')]"] == "2"
    # 0 and 8 collide, so these equal sets have different orders.
    one, same, other = (value_comparison.parts({frozenset(key): 1}) for key in ([0, 8], [8, 0], [0, 9]))
    assert one == same != other


def test_parts_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the first parts of a large state are described."""
    monkeypatch.setattr(value_comparison, "MAX_PARTS", 3)
    assert value_comparison.parts(list(range(10))) == {"": "10 items", "[0]": "0", "[1]": "1"}


class Timers(trio_raft.StateMachine[int, int]):
    def __init__(self):
        self.ends = []

    def check(self, command):
        if command < 0:
            raise trio_raft.Rejected("in the past")

    def apply(self, entry):
        self.ends.append(entry.time + entry.command)
        return len(self.ends)

    def next_expiry(self):
        return min(self.ends, default=None)

    def expire(self, time):
        self.ends = [end for end in self.ends if end > time]


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
def test_next_expiry_of_none():
    """None means that nothing expires, in the check and in a node (C2)."""
    check_machine(Timers, [0, -1, 2, 1])

    async def main():
        async with running_cluster(Timers) as cluster:
            client = cluster.client()
            assert [await client.propose(seconds) for seconds in (0, 0, 100, 100)] == [1, 1, 1, 2]

    run(main, seed=0)


@pytest.mark.real_clock
def test_check_that_changes_the_state():
    """The command at which ``check`` changes the state is named."""

    class Tidy(Timers):
        def check(self, command):
            self.ends.clear()

    with pytest.raises(MachineCheckFailed, match=r"command 2 of 2, 9: check\(\) changes the state"):
        check_machine(Tidy, [9, 9])


DATED_PROGRAM = """
from __future__ import annotations
import datetime
from dataclasses import dataclass
from datetime import date
import trio_raft
from trio_raft.testing import check_machine

@dataclass
class Book:
    at: datetime.datetime
    day: date

@dataclass
class Booking:
    at: datetime.datetime

@dataclass
class Taken(trio_raft.Rejected):
    since: datetime.datetime

class Diary(trio_raft.StateMachine[Book, Booking]):
    def __init__(self):
        self.booked = []

    def apply(self, entry):
        if entry.command.at in self.booked:
            raise Taken(entry.command.at)
        self.booked.append(entry.command.at)
        return Booking(entry.command.at)

check_machine(Diary, [Book(datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC), date(2030, 1, 1))] * 2)
"""


@pytest.mark.soak
@pytest.mark.real_clock
def test_postponed_annotations_with_dates(tmp_path: Path) -> None:
    """Annotations that are resolved late mean the real classes, although the check replaces the clocks."""
    program = tmp_path / "program.py"
    program.write_text(DATED_PROGRAM)
    ended = subprocess.run(
        [sys.executable, program], capture_output=True, text=True, timeout=60, check=True, env={"PYTHONPATH": str(ROOT)}
    )
    assert ended.stderr == ""
