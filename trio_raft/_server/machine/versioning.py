"""A state machine's part in the version that the cluster agrees on (``_calls/versions.py``).

    a machine                     announces                       and its instance's ``state_version``
    without ``switch_version``    that of its instance            is left alone
    with ``switch_version``       that of its class               is the version in force
    a store                       what its own machine does       is the store format, which commands change

The simulator and ``check_machine`` use these functions, too, so that they treat a machine as a node does.
"""

import math
from typing import Any, cast

from trio_raft._calls.database_hooks import DatabaseHooks
from trio_raft._calls.machine_types import Host, StoreHooks, during, latest_state_version
from trio_raft._calls.versions import FIRST_VERSION, Code
from trio_raft._errors import ConfigurationError
from trio_raft._server.machine.hooks import hooks_of
from trio_raft.abc import Committed, StateMachine

LAST_VERSION = (1 << 63) - 1


def code_of(machine: StateMachine[Any, Any]) -> Code:
    """Raises ConfigurationError."""
    whole = cast("object", machine)
    if isinstance(whole, Host):
        own = code_of(whole.own)
        return Code(own.name, own.announced, own.latest, whole.latest_format, own.migrates)
    if isinstance(whole, StoreHooks):
        return Code(type(machine).__name__, FIRST_VERSION, math.inf, latest_state_version(machine))
    check_state_version(machine)
    latest = int(latest_state_version(machine))  # It may be a member of an IntEnum.
    migrates = hooks_of(machine).switch_version
    announced = latest if migrates else int(machine.state_version)
    migration_hash = whole._raft_migration_hash if isinstance(whole, DatabaseHooks) else None  # noqa: SLF001
    return Code(type(machine).__name__, announced, latest, latest, migrates, migration_hash)


def check_state_version(machine: StateMachine[Any, Any]) -> None:
    """Raises ConfigurationError."""
    name = type(machine).__name__
    version = cast("object", machine.state_version)
    if not isinstance(version, int) or isinstance(version, bool) or not FIRST_VERSION <= version <= LAST_VERSION:
        problem = f"{name}.state_version is {version!r:.100}, but must be a positive integer"
        raise ConfigurationError("", f"{problem}. The first version is {FIRST_VERSION}")
    declared = cast("object", type(machine).state_version)
    if hooks_of(machine).switch_version and not (isinstance(declared, int) and declared >= version):
        raise ConfigurationError(
            "",
            f"{name} defines switch_version, so the node sets the state_version of its instance. Put "
            f"state_version = {version} into the class statement, as a plain attribute and not as a field",
        )


def set_version(machine: StateMachine[Any, Any], version: int) -> None:
    """Its state is of this version in force: at the start, and before a restore."""
    whole = cast("object", machine)
    if isinstance(whole, Host):
        whole.note_version(version)
    elif hooks_of(machine).switch_version:
        object.__setattr__(machine, "state_version", version)  # It may be frozen.


def switch_version(machine: StateMachine[Any, Any], entry: Committed[None]) -> None:
    """The cluster switches to a higher version at this entry.  Raises what the machine raises."""
    whole = cast("object", machine)
    if isinstance(whole, Host):
        whole.switch_guest(entry)
    elif isinstance(whole, DatabaseHooks):
        whole._raft_switch(entry)  # noqa: SLF001
        set_version(machine, entry.version)
    elif hooks_of(machine).switch_version:
        with during(machine, entry):
            machine.switch_version(entry)
        set_version(machine, entry.version)
