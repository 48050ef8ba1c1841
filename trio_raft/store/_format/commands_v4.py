"""What format 4 adds to the commands and queries of ``commands_v3.py``.

Each of these commands changes a store to format 4, unless it is refused.  The leader refuses them while a member knows
only format 3.  From then on, earlier commands follow these rules, too::

    rule                                                where
    only a death earns a job spare attempts             ``_machine/attempts.py`` and ``_machine/workers.py``
    what a failure adds to a job depends on the quota   ``_machine/failure_quota.py``
    each limit has a reserve for those who use little   ``_machine/tally.py``

House rule: once released, the names of these classes and fields never change, and neither do these rules.
"""

import attrs

from trio_raft._settings.names import is_namespace
from trio_raft.store._errors import InvalidArgument
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v3 as v3

# ---------------------------------------------------------------------------------------------- commands


@attrs.frozen
class StoreFormatV4:
    """Change the store to format 4, from any earlier one.  Repeating it does no harm."""

    def validate(self) -> None:
        pass


@attrs.frozen
class StoreNamespacesV4:
    """Clients write in these namespaces: see ``_machine/namespaces.py``.  Repeating it does no harm."""

    namespaces: list[str]

    def validate(self) -> None:
        if len(self.namespaces) > v1.MOST_ITEMS:
            raise InvalidArgument(f"a command names at most {v1.MOST_ITEMS} namespaces")
        for namespace in self.namespaces:
            check_namespace(namespace)


@attrs.frozen
class StoreBlockV4:
    """Block a namespace.  The result has the number of its leases that this has ended."""

    namespace: str
    end_leases: bool
    """At most ``MOST_ITEMS`` of them.  Repeat the command for the next ones."""

    def validate(self) -> None:
        check_namespace(self.namespace)


@attrs.frozen
class StoreUnblockV4:
    """The result has whether the namespace was blocked."""

    namespace: str

    def validate(self) -> None:
        check_namespace(self.namespace)


NewCommand = StoreFormatV4 | StoreNamespacesV4 | StoreBlockV4 | StoreUnblockV4
Command = v3.Command | NewCommand

# ---------------------------------------------------------------------------------------------- queries


@attrs.frozen
class StoreBlocksV4:
    """The answer has the blocked namespaces, in order."""

    def validate(self) -> None:
        pass


@attrs.frozen
class StoreUsageV4:
    """The answer has a ``NamespaceRow`` for each of the ``limit`` largest users of each limit."""

    prefix: str
    """Of the only namespace to report, or empty."""
    limit: int

    def validate(self) -> None:
        v1.check_name("prefix", self.prefix or "any")
        v1.check_limit(self.limit)


@attrs.frozen
class StoreNumberedLeasesV4:
    """The answer has the ids of the numbered leases, in order."""

    prefix: str
    """Of the only namespace to report, or empty."""

    def validate(self) -> None:
        v1.check_name("prefix", self.prefix or "any")


NewQuery = StoreBlocksV4 | StoreUsageV4 | StoreNumberedLeasesV4
Query = v3.Query | NewQuery

# ---------------------------------------------------------------------------------------------- checks


def check_namespace(namespace: str) -> None:
    if not is_namespace(namespace):
        raise InvalidArgument(
            f"{namespace!r:.100} is no namespace. One has 1 to 63 ASCII letters, digits, dots, dashes and underscores, "
            "begins with a letter or digit, and is not trio_raft"
        )
