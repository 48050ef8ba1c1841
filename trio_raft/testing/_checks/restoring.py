"""Restores a user's state machine from a snapshot, for ``check_machine`` and the simulator.

House rule: the subprocesses of ``check_machine`` import this, so it imports no part of a running node.
"""

from collections.abc import Iterable
from typing import cast

from trio_raft._guest import HasGuest
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._types.entry import LogIndex, Term
from trio_raft.abc import SavedState
from trio_raft.testing._checks.equality import AnyMachine


def restore_state(machine: AnyMachine, pieces: Iterable[bytes], *, version: int, index: int, term: int = 1) -> None:
    """Restore a state that the same class has written with this ``state_version``.  Raises what ``restore`` raises."""
    machine.restore(SavedState(LogIndex(index), Term(term), version, iter(pieces)))


def defines_switch(machine: AnyMachine) -> bool:
    """Whether ``machine`` defines ``switch_version``, and so writes its snapshots in the cluster's current version."""
    whole = cast("object", machine)
    return hooks_of(whole.own if isinstance(whole, HasGuest) else machine).switch_version
