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

MAX_WITNESSES = 100
"""The most servers kept in ``Bootstrap.witnesses``, so that peers with ever new ids cannot fill the memory."""


@attrs.define
class Bootstrap:
    """This class holds what one server knows of the first configuration, and how far the founders agree on it."""

    own_id: ServerId
    own_incarnation: Incarnation
    members: frozenset[ServerId]
    incarnations: dict[ServerId, Incarnation] = attrs.field(factory=dict[ServerId, Incarnation])
    done: bool = False
    confirmed: set[ServerId] = attrs.field(factory=set[ServerId])
    """The peers that have confirmed this server's ``incarnations`` by sending an equal map."""
    replaced_for: Incarnation | None = None
    """The incarnation (data directory id) by which the cluster knows this server, if it differs from the current one.

    NO_INCARNATION if this server is not a member.
    """
    witnesses: set[ServerId] = attrs.field(factory=set[ServerId])
    """Servers that have shown that the cluster exists already.  While there is one, this server asks to join."""
    is_listening: bool = False
    """Is this server still waiting for an existing cluster to contact it, before it helps to found a new one?"""
    processes: dict[ServerId, str] = attrs.field(factory=dict[ServerId, str])
    """Boot id of each member's process that completed the newest handshake."""
    lost_until: LogPosition | None = None
    """The entry that this server needs before it counts towards quorums again.

    Set only after it lost entries that it had acknowledged (R6, ``_server/raft/replication/data_loss.py``).
    """
    has_returned: bool = False
    """Is this server a founder that lost its data directory, and has rejoined since this process started?"""
    removed: bool = False
    """Has the cluster removed this server?  Then its data directory must not be used any more."""
    recalled_at: LogIndex = LogIndex(0)
    """Index of a configuration that names this server again after its removal; its log may not reach there yet."""
    admission_problem: str = ""
    """Why the cluster does not have this server as a member yet, in words; empty if it has."""
    is_refused: bool = False
    """Has the cluster not readmitted this server, although its data directory was replaced long ago?"""
    problems: dict[ServerId, str] = attrs.field(factory=dict[ServerId, str])
    """For each member with which the bootstrap exchange fails, a description of the failure."""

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
        """The cluster's ancestry through restores from backups; None before the first configuration is settled."""
        return Lineage.of(self.incarnations) if self.done else None

    @property
    def may_found(self) -> bool:
        """May this server help to begin a new cluster?"""
        return self.own_id in self.members and not (self.is_listening or self.witnesses)

    @property
    def statement(self) -> dict[ServerId, Incarnation]:
        """The founders' data directory ids, as this server sends them to its peers during bootstrap.

        Until bootstrap is done, it is empty unless ``may_found``.  An empty map confirms nothing, so all founders wait.
        """
        return dict(self.incarnations) if self.done or self.may_found else {}

    def note_outsider(self, peer: ServerId, *, is_established: bool) -> None:
        """Record a connection from a server that is not one of the founders.

        If it has finished its first start (``is_established``), it shows that the cluster exists already.
        """
        if not is_established:
            self.witnesses.discard(peer)
        elif not self.done and len(self.witnesses) < MAX_WITNESSES:
            self.witnesses.add(peer)

    def join(self, settled: Mapping[ServerId, Incarnation]) -> bool:
        """Finish bootstrap with the first configuration of an existing cluster, whose leader has admitted this server.

        ``settled`` does not name this server with its current incarnation.  Returns True if there is a change to save.
        """
        if self.done or not settled:
            return False
        self.has_returned = self.own_id in settled
        self.incarnations, self.members = dict(settled), frozenset(settled)
        self._settle()
        return True

    def meet(self, peer: ServerId, boot_id: str) -> None:
        """Record a handshake with ``peer``'s process ``boot_id``.  Messages of its earlier processes no longer count.

        A statement may still be in flight when its sender's directory is emptied.  If it counted after the handshake
        of the next process, two members could finish with different maps.
        """
        if not self.done and peer in self.members:
            self.processes[peer] = boot_id

    def is_newest(self, peer: ServerId, boot_id: str) -> bool:
        """Is ``boot_id`` the newest process of ``peer``?  During bootstrap, messages of older ones are ignored."""
        return self.done or self.processes.get(peer) == boot_id

    def learn(
        self,
        peer: ServerId,
        incarnation: Incarnation,
        *,
        stated: Mapping[ServerId, Incarnation],
        stated_done: bool,
    ) -> bool:
        """Record a founder's data directory id, and the ids that it has ``stated`` for all founders.

        Returns True if ``incarnations`` or ``done`` has changed, and must be made durable.
        """
        if self.done or peer not in self.members:
            return False
        if stated_done:
            return self._adopt(peer, stated)
        # If the peer was a witness, its directory was emptied since: it no longer speaks for the existing cluster.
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
        """Record that ``peer`` belongs to an existing cluster that has no member with this server's id."""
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
        """Mark bootstrap as done, and forget earlier refusals: they came from another cluster, which is gone."""
        self.done = True
        self.replaced_for = None
        self.witnesses.clear()

    def finish(self) -> bool:
        """Finish bootstrap if this server may found a cluster, and all peers have confirmed its ``incarnations``.

        Call this once ``incarnations`` is durable.  Returns True if this call has finished bootstrap.
        """
        if self.done or self.missing or not self.may_found:
            return False
        self._settle()
        return True

    @property
    def missing(self) -> tuple[ServerId, ...]:
        """The members that have not confirmed the first configuration yet, sorted; empty once bootstrap is done."""
        if self.done:
            return ()
        return tuple(sorted(self.members - self.confirmed - {self.own_id}))

    @property
    def trouble(self) -> str:
        """A description of why the bootstrap exchange fails, for all affected members."""
        return "; ".join(f"{peer}: {problem}" for peer, problem in sorted(self.problems.items()))


def incarnation_in(working_directory: bytes, number: str) -> Incarnation:
    """Make the id for a data directory whose path is relative: ``number`` and a hash of the working directory.

    ``number`` must be random.
    """
    return Incarnation(f"{number}-{hashlib.sha256(working_directory).hexdigest()[:8]}")


def working_directories_differ(old: Incarnation, new: Incarnation) -> bool:
    """Were both data directories created under a relative path, each in another working directory?"""
    before, now = old.partition("-")[2], new.partition("-")[2]
    return bool(before and now) and before != now
