"""The parts with which a batch is applied, whether on the event loop or in the machine's thread."""

from typing import Any

import attrs

from trio_raft._server.applying.batches import Batches
from trio_raft._server.applying.captures import DigestCaptures
from trio_raft._server.applying.commands import Commands
from trio_raft._server.applying.control_entries import ControlEntries
from trio_raft._server.applying.machine_notes import MachineNotes
from trio_raft._server.applying.machine_time import MachineTime
from trio_raft._server.applying.outcome_delivery import OutcomeDelivery
from trio_raft._server.applying.session_commands import SessionCommands
from trio_raft._server.applying.switches import VersionSwitches
from trio_raft._server.applying.throttle import ApplyThrottle
from trio_raft._server.machine.host import MachineHost
from trio_raft._server.raft.core.server import Server


@attrs.define(eq=False, repr=False, slots=False)
class BatchApplier:
    """The base class of ``LoopApplier`` and ``ThreadApplier``."""

    _server: Server
    _host: MachineHost
    _batches: Batches
    _time: MachineTime
    _commands: Commands
    _in_sessions: SessionCommands[Any]
    _control: ControlEntries
    _delivery: OutcomeDelivery
    _switches: VersionSwitches
    _captures: DigestCaptures
    _throttle: ApplyThrottle
    _notes: MachineNotes | None

    def __attrs_post_init__(self) -> None:
        self._stopwatch = self._server.environment.clock.stopwatch
