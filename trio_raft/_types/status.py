"""What ``Node.status`` and ``Node.verify`` return."""

from collections.abc import Mapping
from typing import Literal

import attrs

from trio_raft._types.clients import ClientUsage
from trio_raft._types.figure import Figure
from trio_raft._types.messages import LogIndex, Problem, ServerId, Term


@attrs.frozen
class MemberStatus:
    """One member.  What is not known is None, or an empty string."""

    id: ServerId
    address: str
    membership: str
    """``voter``, ``learner`` or ``joining``, as ``Member.role``."""
    role: str
    """``leader``, ``follower`` or ``candidate``; ``unknown`` if only the leader hears it; or ``unreachable``."""
    term: Term | None = None
    commit_index: LogIndex | None = None
    lag: int | None = None
    """Entries that the leader has committed, and this member has not applied."""
    last_contact_age: float | None = None
    """Seconds since the leader last heard it."""
    disk_used: int | None = None
    """Bytes in its data directory."""
    disk_free: int | None = None
    """Bytes that are free on that file system."""
    version: str = ""
    """Its version of trio_raft."""
    certificate_expires: float | None = None
    """The earliest expiry in its certificate chain, in seconds since 1970."""
    is_down: bool = False
    """It is unreachable, and its port refuses connections or its host name is unknown.  False if it may be cut off."""
    usage: tuple[ClientUsage, ...] = ()
    """The connections and watches of its clients.  Empty if it serves none, or its version does not say."""
    state_version: int | None = None
    """The latest ``StateMachine.state_version`` that it agrees to; 1 if it runs an earlier release than 0.6.0."""
    python_version: str = ""
    sqlite_version: str = ""
    """Only for a ``ReplicatedSQLite``."""


@attrs.frozen
class ClusterStatus:
    """The status of the cluster, as one member has collected it from the others."""

    cluster_id: str
    node_id: ServerId
    """The member that collected the reports."""
    health: Literal["healthy", "degraded", "unavailable"]
    """``unavailable``: this member finds no leader with a quorum.  ``degraded``: a problem that ``degrades``."""
    leader: ServerId | None
    tolerates: int
    """How many more voters may fail; 0 also if the cluster is unavailable."""
    members: tuple[MemberStatus, ...]
    problems: tuple[Problem, ...]
    commit_seconds: float | None = None
    """The sum of the leader's histogram ``commit`` (``Statistics.timings``).  None if no leader has answered."""
    commits_timed: int | None = None
    """The count of that histogram.  Both grow from the leader's start: compare only those of one leader."""
    figures: tuple[Figure, ...] = ()
    """What ``StateMachine.status_figures`` returns on the member with the newest state."""
    state_version: int = 1
    """The version in force: see ``Committed.version``.  In a store, that of the program's own machine."""
    store_format: int | None = None
    """None if the machine is no store."""


@attrs.frozen
class Verification:
    """The digests of the members' states after one entry of the log."""

    index: LogIndex
    digests: Mapping[ServerId, str]
    """Each begins with the machine's ``state_version``.  Only those of one version are compared."""
    diverged: tuple[ServerId, ...]
    """The members whose digest differs from the majority's; all of them if no digest has a majority."""
    missing: tuple[ServerId, ...]
    """The members that were not compared with the rest: they are down or far behind, have no ``state_digest``, hash by
    the rules of another release, or have another ``state_version`` than most."""
    problems: tuple[Problem, ...] = ()
    """Why members cannot hash or save their states: the problems ``digest_failed`` and ``snapshot_failed``."""
