"""The user's state machine at the start and the end of a node: what it defines, and what it has stored."""

import math
from collections.abc import Callable
from typing import Any

import attrs

from trio_raft._calls.database_hooks import DatabaseHooks
from trio_raft._calls.machine_types import Host
from trio_raft._calls.versions import Code
from trio_raft._errors import ConfigurationError, StateMachineError, StorageError, error_text
from trio_raft._log_text import foreign_log_text, with_log_text
from trio_raft._runtime.environment import Environment, Worker
from trio_raft._server.machine.hooks import hooks_of
from trio_raft._server.machine.versioning import code_of, set_version, switch_version
from trio_raft._types.entry import LogIndex
from trio_raft.abc import (
    Committed,
    StateMachine,
)


@attrs.frozen
class MachineInfo:
    """What recovery needs to know about the state machine."""

    snapshots: bool
    """Does it define ``snapshot`` and ``restore``?"""
    applied_index: LogIndex | None
    """``StateMachine.applied_index``: the last entry in the state that the machine itself keeps on disk, or None.
    It is known only once the node has its directory."""
    restores_only: bool = False
    """Does it take no snapshots, but restore those that exist?"""
    code: Code = attrs.field(factory=Code)
    is_database: bool = False

    @property
    def restores(self) -> bool:
        return self.snapshots or self.restores_only


def describe_machine(machine: StateMachine[Any, Any]) -> MachineInfo:
    """What its class says.  Raises ConfigurationError."""
    code = code_of(machine)
    is_database = isinstance(machine, DatabaseHooks)
    return MachineInfo(defines_snapshots(machine), None, _restores_only(machine), code, is_database)


async def ask_next_expiry(machine: StateMachine[Any, Any], version: int, environment: Environment) -> float:
    """Of a machine with its own storage, whose state has this version.  Raises what the machine raises."""
    set_version(machine, version)
    if not machine.runs_in_thread:
        return next_expiry_of(machine)
    return await environment.run_blocking(Worker.MACHINE, next_expiry_of, machine)


def defines_snapshots(machine: StateMachine[Any, Any]) -> bool:
    """Does the machine define ``snapshot`` and ``restore``?  Raises ConfigurationError if it defines only one."""
    return not _restores_only(machine) and defines_both(machine, "snapshot", "restore")


def _restores_only(machine: StateMachine[Any, Any]) -> bool:
    """A host whose guest has no snapshots still restores those from before it had the guest."""
    return type(machine).snapshot is StateMachine[Any, Any].snapshot and isinstance(machine, Host)


def next_expiry_of(machine: StateMachine[Any, Any]) -> float:
    """The machine's ``next_expiry``, with infinity for None, and for a machine without expiry."""
    time = machine.next_expiry() if hooks_of(machine).expiry else None
    return math.inf if time is None else time


def machine_failure(error: Exception, index: int, term: int, doing: str = "entry") -> StateMachineError:
    """What ends the node after this exception of the machine."""
    failure, logged = (
        StateMachineError(index=index, term=term, problem=problem_of(error, text), doing=doing)
        for text in (error_text, foreign_log_text)
    )
    failure.__cause__ = error
    return with_log_text(failure, str(logged))


def is_fault_of_database(machine: object, error: Exception) -> bool:
    """Such as a full disk.  The program's code is not to blame for it."""
    return isinstance(error, StorageError) and isinstance(machine, DatabaseHooks)


def migrate(machine: StateMachine[Any, Any], before: int, entry: Committed[None]) -> None:
    """Switch a machine from the version ``before`` to the entry's.  Raises StateMachineError, also for ``Rejected``.

    A database raises StorageError, too.
    """
    try:
        switch_version(machine, entry)
    except Exception as error:
        if is_fault_of_database(machine, error):
            raise
        doing = f"the switch from version {before} to {entry.version} at entry"
        raise machine_failure(error, entry.index, entry.term, doing) from error


def problem_of(error: Exception, text: Callable[[Exception], str] = error_text) -> str:
    """An exception of the machine, in words."""
    advice = " (Set runs_in_thread, and connect at the first use, not in __init__, which runs in another thread)"
    return text(error) + (advice if is_wrong_thread(error) else "")


def is_wrong_thread(error: Exception) -> bool:
    """Was a ``sqlite3`` connection used outside its thread?"""
    return "SQLite objects created in a thread" in error_text(error)


def defines_both(machine: StateMachine[Any, Any], *methods: str) -> bool:
    """Does the machine define these two optional methods?  Raises ConfigurationError if it defines only one."""
    cls = type(machine)
    missing = [method for method in methods if getattr(cls, method) is getattr(StateMachine, method)]
    if len(missing) == 1:
        [has] = set(methods) - set(missing)
        raise ConfigurationError("", f"{cls.__name__} defines {has} but not {missing[0]}: define both, or neither")
    return not missing


def defines_digest(machine: StateMachine[Any, Any]) -> bool:
    """Does the machine define ``state_digest``?"""
    return type(machine).state_digest is not StateMachine[Any, Any].state_digest and callable(machine.state_digest)


def defines_check(machine: StateMachine[Any, Any]) -> bool:
    """Does the machine define ``check``?  Raises ConfigurationError if it also runs in a thread."""
    found = hooks_of(machine).check
    if found and machine.runs_in_thread:
        name = type(machine).__name__
        raise ConfigurationError(
            "",
            f"{name} runs in a thread, so the leader cannot call its check while a command is applied. Remove check, "
            f"or runs_in_thread",
        )
    return found
