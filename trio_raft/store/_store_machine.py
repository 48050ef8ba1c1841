"""The store's public state machine, and its generated subclasses that also run a user's own state machine."""

from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, cast

from trio_raft import ConfigurationError, StateMachine
from trio_raft._guest import Guest, GuestT, MachineKind, declarations
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.commands_v1 import Answer
from trio_raft.store._format.own import OwnMachineCommand, OwnMachineQuery
from trio_raft.store._host.host import StoreHost, StoreWithOwnHost
from trio_raft.store._machine.apply import PlainStore
from trio_raft.store._machine.with_own import StoreWithOwn

if TYPE_CHECKING:
    import typing_extensions

    OwnT = typing_extensions.TypeVar("OwnT", default=Any)
    OwnT_co = typing_extensions.TypeVar("OwnT_co", default=Any, covariant=True)
else:
    OwnT = TypeVar("OwnT")
    OwnT_co = TypeVar("OwnT_co", covariant=True)

_classes: dict[type[Any], list[tuple[dict[str, Any], type["StoreMachine"]]]] = {}
"""The generated ``StoreMachine`` subclasses with their attributes, by the class of the user's state machine.

They are cached because the simulator compares only machines of the same class.
"""


class StoreMachine(PlainStore, MachineKind, Generic[OwnT_co]):
    """The replicated state of a store.  You need it only for ``open_node`` and the simulator: see ``use_store``.

    ``machine``: your own state machine, as for ``open_store``.

    You can add such a machine to an existing store.  The leader refuses its commands until all members have it.  You
    cannot take it out again, or add the store to a cluster that has run only your machine.

    Its ``state_version``, ``guards_state`` and ``runs_in_thread`` also apply to the store, and its slow commands delay
    the renewal of leases.  Without its ``state_digest``, members compare only the store.  Without its ``snapshot``,
    there are no backups.  Nobody can subscribe to its messages.
    """

    _raft_clients_share_codecs = True
    _raft_clients_follow_restores = True
    """Clients keep working after a restore from backup; HistoryGone, LeaseLost and Conflict show what was lost."""

    own: OwnT_co
    """Your own state machine, if you passed one as ``machine``."""

    def __new__(cls, machine: OwnT_co | None = None, *_: Any, **__: Any) -> Self:
        if machine is None or cls is not StoreMachine:
            return super().__new__(cls)
        return super().__new__(cast("type[Self]", _class_for(cast("Any", machine))))

    def __init__(self, machine: OwnT_co | None = None) -> None:
        if machine is not None:
            raise TypeError("a subclass of StoreMachine takes no machine")
        super().__init__()

    @staticmethod
    def _raft_program_in(machine: Any) -> Any:
        return machine.own if isinstance(machine, StoreWithOwn) else machine

    @staticmethod
    def _raft_query_locally(machine: Any, question: Any) -> Any:
        if machine.__class__ is StoreMachine:  # It runs no code of the program, which might change the decimal context.
            return machine.query(question)
        return MachineKind._raft_query_locally(machine, question)  # noqa: SLF001

    def _raft_host(self) -> StoreHost:
        store: PlainStore = self
        if isinstance(store, StoreWithOwn):
            return StoreWithOwnHost(store)
        return StoreHost(store, has_own_code=type(self) is not StoreMachine)


def _declared(own: Any) -> dict[str, Any]:
    return declarations(own, v4.Command | OwnMachineCommand[GuestT], v4.Query | OwnMachineQuery[GuestT], Answer)  # type: ignore[valid-type]


def _subclass(own: type[Any], attributes: dict[str, Any]) -> type[StoreMachine]:
    name = f"StoreMachine({own.__name__})"
    return type(name, (StoreWithOwn, StoreMachine), attributes | {"__module__": "trio_raft.store"})


def _class_for(own: StateMachine[Any, Any]) -> type[StoreMachine]:
    """Return the ``StoreMachine`` subclass that also runs the user's machine ``own``.  Raises ConfigurationError."""
    attributes = _attributes_for(own)
    known = _classes.setdefault(type(own), [])
    for its_attributes, made in known:
        if its_attributes == attributes:
            return made
    made = _subclass(type(own), attributes)
    known.append((attributes, made))
    return made


def _attributes_for(own: StateMachine[Any, Any]) -> dict[str, Any]:
    """Return the class attributes for a ``StoreMachine`` subclass that also runs the user's machine ``own``."""
    guest = Guest(own)
    attributes = _declared(own)
    if not guest.has_check:
        attributes["check"] = StateMachine.check  # pyright: ignore[reportUnknownMemberType]
    if not guest.has_snapshots:
        attributes["snapshot"] = StateMachine.snapshot  # pyright: ignore[reportUnknownMemberType]
    attributes["runs_in_thread"] = own.runs_in_thread
    # The state version changes with either machine's.  A snapshot has the store's format, from the instance.
    own_part = 1000 * (guest.latest_version + 1)
    attributes["state_version"] = own_part + StoreMachine.state_version
    if type(own).__eq__ is object.__eq__:
        attributes["__eq__"] = object.__eq__  # The simulator then compares the attributes of the own machine.
    return attributes


def class_for_clients(own: object) -> type[StoreMachine]:
    """Make a ``StoreMachine`` subclass that tells a client the types of the store and of the user's class ``own``.

    Raises ConfigurationError, for example if ``own`` is not a ``StateMachine`` class.
    """
    if not (isinstance(own, type) and issubclass(own, StateMachine)):
        raise ConfigurationError("machine", f"a client takes the class of your state machine, not {own!r:.200}")
    return _subclass(cast("Any", own), _declared(own))
