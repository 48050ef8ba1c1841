"""This module holds what a running member knows about builds.  The node reaches it as ``Server.rollout``.

A follower only *offers* its build, in each reply to a heartbeat.  The leader judges all offers by its applied state,
and sends each follower a *verdict*.  So no member acts on an outdated view of what is in force.

House rule: for any machine but a database, ``build`` is empty, and nothing here has an effect.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from trio_raft._server.rollout import rules
from trio_raft._server.rollout.last_start import NOTES_NAME, LastStartFile
from trio_raft._server.rollout.problems import Differences
from trio_raft._server.rollout.rules import Rank
from trio_raft._types.agreement import Deploy
from trio_raft._types.entry import LogIndex, Term, seconds_of
from trio_raft._types.messages import BuildOffer, BuildVerdict, ChangedStart, ServerId

if TYPE_CHECKING:
    from trio_raft._server.machine.stored_data import StoredData
    from trio_raft._server.raft.core.leadership import Leadership
    from trio_raft._server.raft.core.server import Server


class Rollout:
    """This member's build, the build in force, and what follows for the leadership and for calls."""

    def __init__(self, server: "Server") -> None:
        self._server = server
        self.build = ""
        self.logged = Deploy()
        """The last deploy among the applied entries.  The machine's thread sets it."""
        self.last_calls: dict[str, float] = {}
        """The log time of each method's last applied entry, in seconds.  The machine's thread sets them."""
        self.withheld: dict[str, int] = {}
        """The methods that this member must not run while its migration waits, with the version of each (D3)."""
        self.caught_up_at = LogIndex(0)
        """For a leader: what a follower must have applied, so that it could take over without delay."""
        self.handovers = rules.Handovers(server.config.timeouts.election_timeout)
        self.differences = Differences(server.environment.clock)
        self._file: LastStartFile | None = None
        self._start: ChangedStart | None = None
        self._settled = trio.Event()
        self._began_at = LogIndex(0)
        self._verdict = BuildVerdict("")
        """The last one that a leader has sent."""
        self._at_ease_in = Term(0)
        """The term whose leader may get this follower's commands: it has the same build, or will not hand over."""
        self._gave_up_in = Term(0)

    # ------------------------------------------------------------------------------------ the start

    async def begin(self, stored: "StoredData") -> None:
        """Find out whether this start has changed the build."""
        server = self._server
        self.build = server.host.build_id()
        if self.build:
            self._began_at = server.state.log.last_index
            self._file = LastStartFile(stored.notes(NOTES_NAME), self.build, server.environment)
            self._start = await self._file.load(self._began_at)

    async def save(self) -> None:
        if self._file is not None:
            await self._file.save(self._start)

    async def run(self) -> None:
        """Store that a leader has dealt with this member's start, once one has."""
        await self._settled.wait()
        await self.save()

    def settle(self) -> None:
        """Record that this member's start is no deploy, or no longer one."""
        if self._start is None:
            return
        self._start = None
        self._settled.set()
        self._server.change_lot.unpark_all()

    # ------------------------------------------------------------------------------------ any member

    @property
    def is_on(self) -> bool:
        """Is this a database whose commands run only on the leader?"""
        return bool(self.build) and self._server.versions.tables.logs_effects

    @property
    def in_force(self) -> Deploy:
        """The deploy in force.  While the log has none, its build is the one that this member last knew to lead."""
        if self.logged.build:
            return self.logged
        return Deploy(self.build if self._start is None else self._start.replaced or self._verdict.build or self.build)

    @property
    def may_add(self) -> bool:
        """Would this member, as the leader, run its further migrations without waiting for the others?"""
        server = self._server
        versions = server.versions
        is_only_member = len(server.state.configuration.members) == 1  # Then each start is a new attempt.
        has_failed = versions.failed_at > max(versions.retry_at, self._began_at if is_only_member else 0)
        return versions.only_adds and not has_failed and not server.is_paused

    def offer(self) -> BuildOffer | None:
        return self.own_offer() if self.is_on else None

    def own_offer(self) -> BuildOffer:
        server = self._server
        is_serving = server.trust.may.lead and server.trust.may.serve and not server.links.is_stopped
        return BuildOffer(
            build=self.build,
            version=server.versions.code.announced,
            may_add=self.may_add,
            scripts=server.versions.tables.due,
            can_lead=is_serving and server.may_campaign(),
            applied=server.state.last_applied,
            start=self._start,
            is_unedited=server.deploys.began_unedited,
        )

    def why_migration_waits(self) -> str:
        """Why this member's further migrations do not run at once; empty if they do, have failed, or do not exist."""
        server = self._server
        if not server.versions.only_adds:
            return server.versions.tables.why_waits if server.versions.is_ahead else ""
        if server.is_paused:
            return "the writes are paused"
        if not server.state.configuration.is_voter(server.node_id):
            return "this member is a learner, which cannot lead"
        return "" if self._start or self.in_force.build == self.build else "a later deploy has missed this member"

    def withholds(self, method: str) -> bool:
        """Must this leader refuse the command or skip the hook (D3)?  Any thread may ask."""
        server = self._server
        return self.withheld.get(method, 0) > server.versions.reached(server.state.last_applied)

    # ------------------------------------------------------------------------------------ a follower

    def hear(self, verdict: BuildVerdict | None) -> None:
        """Take what a heartbeat of the current leader says."""
        term = self._server.state.current_term
        was_holding = self.holds_commands
        is_at_ease = verdict is None or verdict.keeps_lead or verdict.build == self.build or self._gave_up_in == term
        self._at_ease_in = term if is_at_ease else Term(0)
        if verdict is not None:
            self._verdict = verdict
            if verdict.is_settled:
                self.settle()
        if was_holding != self.holds_commands:
            self._server.change_lot.unpark_all()

    @property
    def holds_commands(self) -> bool:
        """Should this follower keep its commands, because a leader with other code may be about to hand over?"""
        return self._at_ease_in != self._server.state.current_term and self.is_on

    async def wait_for_leader(self) -> None:
        """Wait while ``holds_commands``.  If that takes too long, hold no more commands in this term."""
        server = self._server
        term = server.state.current_term
        await self._wait_while(lambda: self.holds_commands and server.leadership is None)
        if term == server.state.current_term and self.holds_commands and server.leadership is None:
            self._gave_up_in = self._at_ease_in = term

    async def wait_for_tables(self) -> bool:
        """Wait if this member's migrations are about to run.  Returns whether they have."""
        server = self._server

        def is_due() -> bool:
            can_apply = server.trust.may.apply and server.journal.full is None and not server.closed
            return server.lacks_migrations and self.may_add and can_apply

        await self._wait_while(lambda: is_due() and server.leadership is None and self.holds_commands)
        while is_due() and (self._is_led_by_own_build() or server.is_behind):  # As long as an index takes.
            with server.environment.clock.move_on_after(server.config.timeouts.heartbeat_interval):
                await server.change_lot.park()
        return not server.lacks_migrations

    def _is_led_by_own_build(self) -> bool:
        """Has the leader this member's build, which is in force or about to be?"""
        server = self._server
        if server.leadership is not None:
            return self.ranks(server.leadership)[server.node_id] >= Rank.IN_FORCE
        is_heard = not server.election_timer.leader_is_silent()
        return is_heard and self._verdict.build == self.build and self._verdict.is_in_force

    async def _wait_while(self, condition: Callable[[], bool]) -> None:
        """Wait for a handover to this member, which first has to catch up.  Not always a Trio checkpoint."""
        server = self._server
        timeouts = server.config.timeouts
        with server.environment.clock.move_on_after(timeouts.replication_stall_timeout):
            while condition() and server.is_behind and server.trust.may.apply and not server.closed:
                await server.change_lot.park()
        with server.environment.clock.move_on_after(2 * timeouts.election_timeout):
            while condition() and not server.closed:
                await server.change_lot.park()

    # ------------------------------------------------------------------------------------ the leader

    def verdict(self, leadership: "Leadership", member: ServerId) -> BuildVerdict | None:
        """What the next heartbeat tells ``member``."""
        if not self.is_on:
            return None
        offer = leadership.followers[member].build_offer if member in leadership.followers else None
        is_in_force = self._is_led_by_own_build()
        if offer is None or self._server.state.last_applied < leadership.no_op_index:
            return BuildVerdict(self.build, is_in_force=is_in_force)
        keeps_lead = offer.build == self.build or member not in self.successors(leadership)
        is_settled = not rules.is_deploy(offer, self.in_force)
        return BuildVerdict(self.build, keeps_lead=keeps_lead, is_settled=is_settled, is_in_force=is_in_force)

    def ranks(self, leadership: "Leadership") -> dict[ServerId, Rank]:
        """The ranks of this leader, and of the other voters that answer."""
        server = self._server
        is_voter = server.state.configuration.is_voter
        voters = {member: each.build_offer for member, each in leadership.followers.items() if is_voter(member)}
        voters[server.node_id] = self.own_offer()
        version = server.versions.reached(server.state.last_applied)
        offers = {member: each for member, each in voters.items() if each is not None}
        return rules.ranks(voters, self.in_force, version, self._deferred(leadership, offers, version))

    def _deferred(self, leadership: "Leadership", offers: dict[ServerId, BuildOffer], version: int) -> list[ServerId]:
        """The voters whose deploy only removes calls of the commands in use, which another voter can still serve."""
        in_force = self.in_force.build
        refused = self._server.vocabularies.refused_methods
        since = self._server.environment.clock.wall_time() - rules.MAX_DEFERRAL_SECONDS
        serving = [member for member, each in offers.items() if each.build == in_force and each.can_lead]
        return [
            member
            for member, each in offers.items()
            if serving and each.start is not None and each.start.date > since and each.version <= version
            if rules.only_removes(
                removed=refused(caller=serving[0], reader=member),
                added=refused(caller=member, reader=serving[0]),
                in_use=self.methods_in_use(leadership),
            )
        ]

    def methods_in_use(self, leadership: "Leadership") -> set[str]:
        since = seconds_of(leadership.time) - rules.IN_USE_SECONDS
        return {name for name, time in self.last_calls.copy().items() if time > since}

    def successors(self, leadership: "Leadership") -> list[ServerId]:
        """The voters to which this leader should hand over once they have caught up, the best first."""
        server = self._server
        if server.is_paused:
            return []
        ranks = self.ranks(leadership)
        now = server.environment.clock.now()
        found = [
            member
            for member, follower in leadership.followers.items()
            if ranks.get(member, Rank.UNFIT) > ranks[server.node_id] and (offer := follower.build_offer) is not None
            if offer.can_lead and self.handovers.is_allowed(member, offer.build, now)
        ]
        return sorted(found, key=ranks.__getitem__, reverse=True)

    def ready_ranks(self, leadership: "Leadership") -> dict[ServerId, Rank]:
        """The ranks of the followers that could take over at once."""
        ranks = self.ranks(leadership) if self.is_on else {}
        return {
            member: ranks[member]
            for member, follower in leadership.followers.items()
            if member in ranks and (offer := follower.build_offer) is not None
            if offer.can_lead and offer.applied >= self.caught_up_at
        }

    def would_get_lead_back(self, leadership: "Leadership") -> bool:
        """Would each follower that could take over hand the leadership back to this member?"""
        if not self.is_on:
            return False
        ranks = self.ranks(leadership)
        own = ranks.pop(self._server.node_id)
        return bool(ranks) and max(ranks.values()) < own
