"""This module has the rules by which the founders agree on the first configuration, before anybody votes.

A member is (id, incarnation).  The incarnation is drawn when its data directory is created.  The paper takes the first
configuration as given, but a server whose directory was emptied has forgotten its vote, and could vote twice in one
term.  So no member votes before all members have durably stored the same map id → incarnation.

Members exchange statements of the map that they have *durably* stored::

    collecting   A member learns each peer's incarnation from the handshake.  If a peer shows another incarnation than
                 recorded (its directory was emptied during the first start), the new one is recorded and all
                 confirmations start again.
    done         All members have stated the same complete map, or a member that is done has stated its map, which
                 is then adopted.
    replaced     A member that is done states another incarnation for *this* server: the cluster knows it by another
                 data directory.  So this server neither votes nor acknowledges entries until the leader has admitted
                 it as a new member (``_server/raft/membership/joining.py``).

Founders that have all lost their data would agree just as well, beside the cluster that they once began.  So a member
states nothing until it has listened for such a cluster, nor while it knows a *witness* of one (O3).

This is safe because a member is done only after a statement of every member, and then never changes its map.  So two
members cannot be done with different maps.  A statement counts only if it comes from the newest process of its sender
that completed a handshake: a delayed statement from before a directory was emptied is ignored.

House rule: this module does no input or output.  The caller makes a changed map durable before it states the map.
"""

import hashlib
from collections.abc import Mapping

import attrs

from trio_raft._errors import NO_INCARNATION
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import LogIndex, LogPosition
from trio_raft._types.lineage import Lineage, origin_of
from trio_raft._types.messages import Incarnation, ServerId

MOST_WITNESSES = 100
"""Bounds the memory that peers with ever new ids can take."""


@attrs.define
class Bootstrap:
    """This class holds what one server knows of the first configuration, and how far the founders agree on it."""

    own_id: ServerId
    own_incarnation: Incarnation
    members: frozenset[ServerId]
    incarnations: dict[ServerId, Incarnation] = attrs.field(factory=dict[ServerId, Incarnation])
    done: bool = False
    confirmed: set[ServerId] = attrs.field(factory=set[ServerId])
    """Peers that have stated the same map as ``incarnations``."""
    replaced_for: Incarnation | None = None
    """The incarnation that the cluster has for this id, if it is another one than this directory's.  NO_INCARNATION if
    the cluster has none: this server is not a member."""
    witnesses: set[ServerId] = attrs.field(factory=set[ServerId])
    """Servers that have shown that the cluster exists already.  While there is one, this server asks to join."""
    is_listening: bool = False
    """Does this server still give an existing cluster time to connect to it?"""
    processes: dict[ServerId, str] = attrs.field(factory=dict[ServerId, str])
    """Boot id of each member's process that completed the newest handshake."""
    lost_until: LogPosition | None = None
    """Set after this server lost entries that it had acknowledged: the entry that it must have before it counts again
    (R6, ``_server/raft/replication/data_loss.py``)."""
    has_returned: bool = False
    """Is this the process with which a founder came back, after it had lost its data directory?"""
    removed: bool = False
    """Has the cluster removed this server?  Then its data directory must not be used any more."""
    recalled_at: LogIndex = LogIndex(0)
    """Index of a configuration that names this server again after its removal; its log may not reach there yet."""
    admission_problem: str = ""
    """Why the cluster does not have this server as a member yet, in words; empty if it has."""
    is_refused: bool = False
    """Has the cluster not readmitted this server, although its data directory was replaced long ago?"""
    problems: dict[ServerId, str] = attrs.field(factory=dict[ServerId, str])
    """Why the exchange with a member fails, in words."""

    def __attrs_post_init__(self) -> None:
        if self.own_id in self.members and not self.done:
            self.incarnations.setdefault(self.own_id, self.own_incarnation)

    @property
    def configuration(self) -> Configuration:
        """The first configuration, once it is settled."""
        return Configuration(voters=tuple(self.incarnations), incarnations=self.incarnations)

    @property
    def origin(self) -> str:
        """A digest of the first configuration; empty before it is settled.  Two clusters never have the same."""
        return origin_of(self.incarnations) if self.done else ""

    @property
    def lineage(self) -> Lineage | None:
        """The cluster's place in its family; None before the first configuration is settled."""
        return Lineage.of(self.incarnations) if self.done else None

    @property
    def may_found(self) -> bool:
        """May this server help to begin a new cluster?"""
        return self.own_id in self.members and not (self.is_listening or self.witnesses)

    @property
    def statement(self) -> dict[ServerId, Incarnation]:
        """The map to state.  An empty one confirms nothing, so one member that may not found holds back all."""
        return dict(self.incarnations) if self.done or self.may_found else {}

    def note_outsider(self, peer: ServerId, *, is_established: bool) -> None:
        """A server that is not on the list has connected.  ``is_established``: it has finished its first start."""
        if not is_established:
            self.witnesses.discard(peer)
        elif not self.done and len(self.witnesses) < MOST_WITNESSES:
            self.witnesses.add(peer)

    def join(self, settled: Mapping[ServerId, Incarnation]) -> bool:
        """The leader of an existing cluster has admitted this server, although the first configuration does not name it
        with this incarnation.  Returns True if that is news and must be made durable."""
        if self.done or not settled:
            return False
        self.has_returned = self.own_id in settled
        self.incarnations, self.members = dict(settled), frozenset(settled)
        self._settle()
        return True

    def meet(self, peer: ServerId, boot_id: str) -> None:
        """A process of this member completed a handshake.  Statements of its earlier processes no longer count.

        A statement may still be in flight when its sender's directory is emptied.  If it counted after the handshake
        of the next process, two members could finish with different maps.
        """
        if not self.done and peer in self.members:
            self.processes[peer] = boot_id

    def is_newest(self, peer: ServerId, boot_id: str) -> bool:
        """Is this the member's newest process?  Only its statements count."""
        return self.done or self.processes.get(peer) == boot_id

    def learn(
        self,
        peer: ServerId,
        incarnation: Incarnation,
        *,
        stated: Mapping[ServerId, Incarnation],
        stated_done: bool,
    ) -> bool:
        """Record a peer's incarnation and statement.  True if the map or ``done`` changed and must be made durable."""
        if self.done or peer not in self.members:
            return False
        if stated_done:
            return self._adopt(peer, stated)
        # Its directory was emptied since: it no longer speaks for the cluster that refused this server.
        self.witnesses.discard(peer)
        if not self.witnesses:
            self.replaced_for = None
        changed = self.incarnations.get(peer) != incarnation
        if changed:
            self.incarnations[peer] = incarnation
            self.confirmed.clear()
        if dict(stated) == self.incarnations:
            self.confirmed.add(peer)
        else:
            self.confirmed.discard(peer)
        return changed

    def refused(self, peer: ServerId) -> None:
        """This member belongs to a cluster that has no member with this id."""
        if not self.done and peer in self.members:
            self._adopt(peer, {})

    def _adopt(self, peer: ServerId, settled: Mapping[ServerId, Incarnation]) -> bool:
        known = settled.get(self.own_id)
        if known != self.own_incarnation:
            self.replaced_for = known or Incarnation(NO_INCARNATION)
            self.witnesses.add(peer)
            return False
        self.incarnations = dict(settled)
        self._settle()
        return True

    def _settle(self) -> None:
        """This server is a member.  Whoever refused it before was of another cluster, which is gone."""
        self.done = True
        self.replaced_for = None
        self.witnesses.clear()

    def finish(self) -> bool:
        """Call this when the map is durable here.  True if bootstrap is done now because every peer confirmed it."""
        if self.done or self.missing or not self.may_found:
            return False
        self._settle()
        return True

    @property
    def missing(self) -> tuple[ServerId, ...]:
        """Members that have not confirmed the map yet, sorted; empty once bootstrap is done."""
        if self.done:
            return ()
        return tuple(sorted(self.members - self.confirmed - {self.own_id}))

    @property
    def trouble(self) -> str:
        """Why the exchange with the missing members fails, in words."""
        return "; ".join(f"{peer}: {problem}" for peer, problem in sorted(self.problems.items()))


def incarnation_in(working_directory: bytes, number: str) -> Incarnation:
    """The incarnation of a data directory with a relative path.  ``number`` is random."""
    return Incarnation(f"{number}-{hashlib.sha256(working_directory).hexdigest()[:8]}")


def working_directories_differ(old: Incarnation, new: Incarnation) -> bool:
    """Were both data directories created under a relative path, each in another working directory?"""
    before, now = old.partition("-")[2], new.partition("-")[2]
    return bool(before and now) and before != now
