"""What format 4 adds to the commands and queries of ``commands_v3.py``.

Each of these commands changes a store to format 4, unless it is refused.  The leader refuses them while a member knows
only format 3.  From then on, earlier commands follow the ``rules.py`` of format 4, too.

House rule: once released, the names of these classes and fields never change.
"""

from itertools import chain

import attrs

from trio_raft._settings.names import is_namespace
from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.run_history import MAX_SPANS

GROUP_BYTES = 24 << 10
"""The size in bytes at which a lock group's command takes no more lock names, and its result no more notifications.

Each then fits into a frame of 64 KiB.
"""

# ---------------------------------------------------------------------------------------------- commands


@attrs.frozen
class StoreFormatV4:
    """Change the store to format 4, from any earlier one.  Repeating it does no harm."""

    def validate(self) -> None:
        pass


@attrs.frozen
class StoreNamespacesV4:
    """An idempotent command that tells the store in which namespaces clients write: see ``_machine/namespaces.py``."""

    namespaces: list[str]

    def validate(self) -> None:
        if len(self.namespaces) > v1.MAX_ITEMS:
            raise InvalidArgument(f"a command names at most {v1.MAX_ITEMS} namespaces")
        for namespace in self.namespaces:
            check_namespace(namespace)


@attrs.frozen
class StoreBlockV4:
    """Block the clients that are limited to a namespace.  The result has the number of leases that this ended."""

    namespace: str
    end_leases: bool
    """Whether to also end the namespace's leases, up to ``MAX_ITEMS``.  Repeat the command to end more."""

    def validate(self) -> None:
        check_namespace(self.namespace)


@attrs.frozen
class StoreUnblockV4:
    """A command that lifts the block on a namespace.  The result says whether the namespace was blocked."""

    namespace: str

    def validate(self) -> None:
        check_namespace(self.namespace)


@attrs.frozen
class StoreLockGroupV4:
    """Renew the lease of a lock group, and request or give up some of its locks: see ``_machine/lock_groups.py``.

    The result is a packed ``GroupResult``.  A later command may repeat the names of one whose result was lost.
    """

    lease: str
    ttl: float
    holder: bytes
    """The packed value that the group publishes as the holder of each of its locks."""
    number: int
    """The serial number of the group's lease, from an earlier result.  With 0, a missing lease is granted."""
    sequence: int
    """The command's sequence number, which is higher than that of every earlier command of the group."""
    seen: int
    """The number of the last notification that the process has received: ``seen`` of the last ``GroupResult``."""
    left: list[str]
    entered: list[str]
    """The names of the locks to queue for.  The locks named in ``left`` are given up first."""

    def validate(self) -> None:
        v1.check_lease(self.lease, self.ttl)
        v1.check_size("id of a lease", len(self.lease), 100)
        v1.check_size("holder", len(self.holder), v3.HOLDER_BYTES)
        if len(self.left) + len(self.entered) > v1.MAX_ITEMS:
            raise InvalidArgument(f"a command names at most {v1.MAX_ITEMS} locks")
        for name in chain(self.left, self.entered):
            v1.check_name("name", name)


@attrs.frozen
class StoreCalendarV4:
    """The leader's command to correct the clock that cron follows (``_machine/calendar.py``).

    The correction is ignored unless it is applied in the Raft term ``term``.
    """

    term: int
    offset: float
    rate: float

    def validate(self) -> None:
        if not (abs(self.offset) <= v3.LATEST_TIME and 0.5 <= self.rate <= 2):
            raise InvalidArgument("the offset or the rate of the calendar is out of range")


@attrs.frozen
class StoreRestoredV4:
    """The first command after a restore from a backup.  Scheduled runs then wait briefly for ``StoreLastRunsV4``."""

    def validate(self) -> None:
        pass


@attrs.frozen
class LastRunsV4:
    """The latest runs that one process has made of one schedule."""

    name: str
    started: float
    """For a periodic schedule, the log time for which the last run was scheduled; otherwise 0."""
    spans: list[tuple[float, float, float]]
    """For a cron schedule, the ranges of scheduled times that have had their run: see ``run_history.py``."""

    def validate(self) -> None:
        v1.check_name("name", self.name)
        if len(self.spans) > MAX_SPANS or not 0 <= self.started <= v3.LATEST_TIME:
            raise InvalidArgument(f"a process tells at most {MAX_SPANS} spans, and a start that has a date")
        if not all(0 <= first <= last <= following <= v3.LATEST_TIME for first, last, following in self.spans):
            raise InvalidArgument(f"the instants of a span must be in order, and from 0 to {v3.LATEST_TIME:g} seconds")


@attrs.frozen
class StoreLastRunsV4:
    """An idempotent command by which a process reports its scheduled runs to a store restored from a backup."""

    runs: list[LastRunsV4]

    def validate(self) -> None:
        if len(self.runs) > v1.MAX_ITEMS:
            raise InvalidArgument(f"a command names at most {v1.MAX_ITEMS} schedules")
        for each in self.runs:
            each.validate()


NewCommand = (
    StoreFormatV4
    | StoreNamespacesV4
    | StoreBlockV4
    | StoreUnblockV4
    | StoreLockGroupV4
    | StoreCalendarV4
    | StoreRestoredV4
    | StoreLastRunsV4
)
Command = v3.Command | NewCommand

# ---------------------------------------------------------------------------------------------- queries


@attrs.frozen
class StoreBlocksV4:
    """A query for the blocked namespaces, in sorted order."""

    def validate(self) -> None:
        pass


@attrs.frozen
class StoreUsageV4:
    """A query for usage by namespace: a ``NamespaceRow`` for each of the top ``limit`` users of each resource."""

    prefix: str
    """The prefix of the only namespace to report; empty to report the largest namespaces."""
    limit: int

    def validate(self) -> None:
        v1.check_name("prefix", self.prefix or "any")
        v1.check_limit(self.limit)


@attrs.frozen
class StoreNumberedLeasesV4:
    """A query for the ids of the numbered leases, in sorted order."""

    prefix: str
    """The prefix of the namespace whose leases to list; empty to list all."""

    def validate(self) -> None:
        v1.check_name("prefix", self.prefix or "any")


@attrs.frozen
class StoreGroupNewsV4:
    """A query that waits until a lock group has a notification numbered above ``seen``, or is asked to renew.

    The answer has the number of the group's latest notification, and whether the group is asked to renew its lease.
    """

    lease: str
    seen: int

    def validate(self) -> None:
        v1.check_name("lease", self.lease)


NewQuery = StoreBlocksV4 | StoreUsageV4 | StoreNumberedLeasesV4 | StoreGroupNewsV4
Query = v3.Query | NewQuery

# ---------------------------------------------------------------------------------------------- checks


def check_namespace(namespace: str) -> None:
    if not is_namespace(namespace):
        raise InvalidArgument(
            f"{namespace!r:.100} is no namespace. One has 1 to 63 ASCII letters, digits, dots, dashes and underscores, "
            "begins with a letter or digit, and is not trio_raft"
        )
