"""The error of ``check_machine``, and how its message names a command."""

from collections.abc import Sequence
from typing import Any

import attrs

from trio_raft._errors import reduce_error
from trio_raft.testing._linearizability.history import shortened
from trio_raft.testing._machine_check.stops import MachineCall, Stop
from trio_raft.testing._machine_check.survey import MAX_STOPS


class MachineCheckFailed(AssertionError):
    """``check_machine`` found a mistake in a state machine."""

    def __init__(self, problem: str, *, number: int, command: object) -> None:
        super().__init__(problem)
        self.number = number
        """The first command that goes wrong, counted from 1."""
        self.command = command

    def __reduce_ex__(self, _protocol: object, /) -> str | tuple[Any, ...]:
        return reduce_error(self)


@attrs.frozen
class Messages:
    """Builds the ``MachineCheckFailed`` errors of one ``check_machine`` call."""

    name: str
    """The name of the state machine's class."""
    version: int
    """The state version that the machine's code announces to the cluster."""
    commands: Sequence[object]

    def of_mistake(self, call: MachineCall, problem: str, *details: str) -> MachineCheckFailed:
        return self._failure(call, [self._head(call, problem), *details])

    def of_stops(self, stops: Sequence[Stop]) -> MachineCheckFailed:
        """Build one error that lists the failures in ``stops``, with the first failure's exception as its cause."""
        shown = stops[:MAX_STOPS]
        lines = [line for stop in shown for line in (self._head(stop.call, stop.problem), stop.place)]
        if len(stops) > len(shown):
            lines.append(f"There are more than these {len(shown)}.")
        failure = self._failure(stops[0].call, [*lines, *dict.fromkeys(stop.advice for stop in shown)])
        failure.__cause__ = stops[0].error
        return failure

    def _failure(self, call: MachineCall, lines: Sequence[str]) -> MachineCheckFailed:
        number = max(1, call.step.number)
        return MachineCheckFailed("\n".join(filter(None, lines)), number=number, command=self.commands[number - 1])

    def _head(self, call: MachineCall, problem: str) -> str:
        return f"{self.name}, {self._describe(call)}: {problem}"

    def _describe(self, call: MachineCall) -> str:
        timeline = call.timeline
        number, data = call.step
        version = timeline.version_at(call.index)
        place = f"command {number} of {len(self.commands)}"
        if data is None:
            when = f"after {place}" if number else "before the first command"
            return f"the switch from version {timeline.version_at(call.index - 1)} to {version} {when}"
        command = f"{place}, {shortened(self.commands[number - 1])}"
        if version < self.version:
            return f"{command}, in version {version}"
        return f"{command}, after an upgrade to version {timeline.version}" if timeline.switch_index > 1 else command
