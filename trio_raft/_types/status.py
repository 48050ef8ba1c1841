"""What ``Node.status`` and ``Node.verify`` return."""

from collections.abc import Mapping
from typing import Literal

import attrs

from trio_raft._types.clients import ClientUsage
from trio_raft._types.figure import Figure
from trio_raft._types.messages import LogIndex, Problem, ServerId, Term


@attrs.frozen
class MemberStatus:
    """The status of one member.  A field that is not known is None, or an empty string."""

    id: ServerId
    address: str
    membership: str
    """The member's role in the configuration: ``voter``, ``learner`` or ``joining``, as in ``Member.role``."""
    role: str
    """``leader``, ``follower``, ``candidate`` or ``unreachable``; ``unknown`` if only the leader reaches the member."""
    term: Term | None = None
    commit_index: LogIndex | None = None
    lag: int | None = None
    """Entries that the leader has committed, and this member has not applied.

    For a member that has applied nothing, this is the leader's commit index.  That is more than the number of entries
    after a restore or a recovery, which skip indexes.
    """
    last_contact_age: float | None = None
    """Seconds since the leader last heard from this member."""
    disk_used: int | None = None
    """The size of the member's data directory, in bytes."""
    disk_free: int | None = None
    """Free bytes on the file system of the member's data directory."""
    version: str = ""
    """The version of trio_raft that the member runs."""
    certificate_expires: float | None = None
    """The earliest expiry in the member's certificate chain, in seconds since 1970."""
    is_down: bool = False
    """True if the member is unreachable because its port refuses connections or its host name is unknown.

    False if it may only be cut off.
    """
    usage: tuple[ClientUsage, ...] = ()
    """The connections and watches of the member's clients.  Empty if it serves none."""
    state_version: int | None = None
    """The latest ``StateMachine.state_version`` that the member agrees to switch to."""
    python_version: str = ""
    sqlite_version: str = ""
    """The member's version of SQLite; empty unless its state machine is a ``ReplicatedSQLite``."""
    build: str = ""
    """A short hash of a database's commands and migrations on this member; empty for other state machines."""


@attrs.frozen
class ClusterStatus:
    """The status of the cluster, as one member has collected it from the others."""

    cluster_id: str
    node_id: ServerId
    """The member that collected the reports."""
    health: Literal["healthy", "degraded", "unavailable"]
    """The cluster's overall health.

    ``unavailable``: this member finds no leader with a quorum.  ``degraded``: some problem has ``degrades`` set.
    """
    leader: ServerId | None
    tolerates: int
    """How many more voters may fail; 0 also if the cluster is unavailable.  During a membership change, the old and
    the new voters each need a majority, so the lower number counts."""
    members: tuple[MemberStatus, ...]
    problems: tuple[Problem, ...]
    commit_seconds: float | None = None
    """The sum of the leader's histogram ``commit`` (``Statistics.timings``).  None if no leader has answered."""
    commits_timed: int | None = None
    """How many commits ``commit_seconds`` covers.

    Both count from the leader's start: compare only values from the same leader.
    """
    figures: tuple[Figure, ...] = ()
    """What ``StateMachine.status_figures`` returns on the member with the newest state."""
    state_version: int = 1
    """The state machine's version in force (``Committed.version``).  In a store, that of the program's own machine."""
    store_format: int | None = None
    """The format version of the key-value store; None if the state machine is not a store."""
    build: str = ""
    """The ``MemberStatus.build`` that is in force, and leads whenever it can; empty if no leader has answered."""


@attrs.frozen
class Verification:
    """The digests of the members' states after one entry of the log."""

    index: LogIndex
    digests: Mapping[ServerId, str]
    """Each member's state digest, prefixed with its ``state_version``.  Only digests of one version are compared."""
    diverged: tuple[ServerId, ...]
    """The members whose digest differs from the majority's; all of them if no digest has a majority."""
    missing: tuple[ServerId, ...]
    """The members that were not compared with the rest: they are down or far behind, have no ``state_digest``, hash by
    the rules of another release, or have another ``state_version`` than most."""
    problems: tuple[Problem, ...] = ()
    """Why members cannot hash or save their states: the problems ``digest_failed`` and ``snapshot_failed``."""
