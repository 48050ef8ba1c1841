"""A client can be told beforehand which cluster it means, because an address and a cluster id do not settle that.

Every store has the same default id, and any process may listen where another one should.  The command line learns the
cluster from a data directory.  A worker passes it on to its jobs and child processes in an environment variable.
"""

import os
from collections.abc import Collection
from typing import Self

import attrs

from trio_raft._client.link import lineage_behind
from trio_raft._settings.variables import read_variable, variable_of
from trio_raft._transport.channel import Channel
from trio_raft._types.lineage import Lineage

_VARIABLE = "expected_cluster"


@attrs.frozen(kw_only=True)
class ExpectedCluster:
    """Identifies the cluster that a client must reach first.  Until then, the client refuses all others."""

    origin: str
    lineage: Lineage
    accepts_restores: bool = False
    """Whether a cluster that was restored or recovered from the expected one is also accepted."""
    boot_ids: dict[str, str] = attrs.field(factory=dict[str, str])
    """The random id of each member's running process, where known.

    Only this tells a member from a copy of its data.
    """

    def is_behind(self, channel: Channel) -> bool:
        if channel.peer_origin != self.origin:
            return self.accepts_restores and lineage_behind(channel).is_after(self.lineage)
        return self.boot_ids.get(channel.peer, channel.peer_boot_id) == channel.peer_boot_id

    def export(self, addresses: Collection[str]) -> None:
        """Make later clients of ``addresses``, also in child processes, expect this cluster, even after a restore.

        The expectation is kept in an environment variable, and also outlasts the members' restarts.
        """
        os.environ[variable_of(_VARIABLE)] = " ".join((self.origin, str(self.lineage), *addresses))

    @classmethod
    def exported_for(cls, addresses: Collection[str]) -> Self | None:
        """Return the cluster that ``export`` recorded in the environment for these addresses, if any.

        Other addresses get None, because a job may use a second store.
        """
        match read_variable(_VARIABLE).split():
            case [origin, text, *exported] if exported == [*addresses] and (lineage := Lineage.parse(text)):
                return cls(origin=origin, lineage=lineage, accepts_restores=True)
            case _:
                return None
