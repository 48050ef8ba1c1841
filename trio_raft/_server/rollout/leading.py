"""This task of a database's leader hands over to a higher rank, or else brings its own build into force.

House rule: a new leader runs no command and no expiry until this task has found nothing more to do (D2).  The commands
wait outside the log (``SwitchGate.awaits_build``), so the next leader gets them if this one hands over.
"""

import logging
from collections import deque

from trio_raft._calls.versions import naming_deploy
from trio_raft._server.deploys.switch_trial import SwitchTrial
from trio_raft._server.raft.core.batch_waits import wait_for_batch
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server
from trio_raft._server.rollout import rules
from trio_raft._server.rollout.rules import Rank
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import ServerId

LAG_INTERVALS = 3
"""By how many heartbeat intervals a follower may seem to lag, and still take over.  Its last reply is that old."""

LOOKS_PER_INTERVAL = 10
"""How often in a heartbeat interval a leader that holds commands looks at the replies."""


async def lead(server: Server, leadership: Leadership) -> None:
    """Run until the end of ``leadership`` cancels this."""
    await _Leading(server, leadership).run()


class _Leading:
    def __init__(self, server: Server, leadership: Leadership) -> None:
        self._server = server
        self._leadership = leadership
        self._rollout = server.rollout
        self._clock = server.environment.clock
        self._timeouts = server.config.timeouts
        self._applied = deque([server.state.last_applied], maxlen=LAG_INTERVALS)
        """What this leader had applied at its last looks."""
        self._patient_until = 0.0

    async def run(self) -> None:
        server = self._server
        rollout = self._rollout
        rollout.differences.forget()
        await self._wait_until_applied(self._leadership.no_op_index)
        rollout.withheld = {} if server.versions.only_adds else server.deploys.unguarded_edits()
        while True:
            while self._leadership.transfer is not None or self._leadership.gate.is_in_trial:
                await server.change_lot.park()
            if server.leadership is not self._leadership:
                return
            rollout.caught_up_at = self._applied[0]
            if not rollout.is_on or server.is_paused or not await self._take_step():
                self._admit_commands()
                self._note_builds()
                self._applied.append(server.state.last_applied)
                await self._clock.sleep(self._timeouts.heartbeat_interval)

    async def _take_step(self) -> bool:
        """Do one thing that must precede the commands.  False if there is none."""
        rollout = self._rollout
        successors = rollout.successors(self._leadership)
        ready = [each for each in successors if each in rollout.ready_ranks(self._leadership)]
        rank = rollout.ranks(self._leadership)[self._server.node_id]
        if ready:
            await self._hand_over(ready[0])
        elif self._is_worth_waiting(rank, has_successor=bool(successors)):
            await self._pause()
        elif rank >= Rank.IN_FORCE and self._server.lacks_migrations:
            await self._add()
        elif rank >= Rank.IN_FORCE and rollout.in_force.build != rollout.build:
            await self._log_deploy()
        else:
            if not rules.is_deploy(rollout.own_offer(), rollout.in_force):
                rollout.settle()
            return False
        return True

    def _is_worth_waiting(self, rank: Rank, *, has_successor: bool) -> bool:
        """May a voter soon be ready whose code should run the commands that wait here?"""
        server = self._server
        leadership = self._leadership
        if not leadership.gate.awaits_build or self._clock.now() >= self._patient_until:
            return False
        voters = [each for each in leadership.followers.values() if server.state.configuration.is_voter(each.id)]
        refused = (server.vocabularies.refused_methods(caller=each.id, reader=server.node_id) for each in voters)
        if rank >= Rank.IN_FORCE and all(map(self._rollout.methods_in_use(leadership).isdisjoint, refused)):
            return False
        return has_successor or any(not each.reply.state_version and not each.failures for each in voters)

    def _admit_commands(self) -> None:
        leadership = self._leadership
        if leadership.gate.awaits_build and self._server.leadership is leadership:
            leadership.gate.end_build_check()
            leadership.read_lot.unpark_all()
            leadership.evaluation.wake()
            self._server.proposals.admit_waiting(leadership)

    def _note_builds(self) -> None:
        rollout = self._rollout
        if self._server.is_paused:  # No build comes into force before its end, and ``mixed_code`` tells who differs.
            rollout.differences.forget()
            return
        offers = {member: each.build_offer for member, each in self._leadership.followers.items()}
        offers[self._server.node_id] = rollout.offer()
        version = self._server.versions.current
        rollout.differences.note({member: each for member, each in offers.items() if each}, rollout.in_force, version)

    # ------------------------------------------------------------------------------------ the steps

    async def _hand_over(self, member: ServerId) -> None:
        server = self._server
        handovers = self._rollout.handovers
        offer = self._leadership.followers[member].build_offer
        build = "" if offer is None else offer.build
        logging.getLogger("trio_raft").info(
            "%s: hands over to %s, so that build %s runs", server.node_id, member, build
        )
        handovers.note_begun(member, build, self._clock.now())
        transfer = server.begin_transfer(member, within=self._timeouts.election_timeout)
        while not transfer.over:
            await server.change_lot.park()
        handovers.note_failed(member, build, self._clock.now())

    async def _add(self) -> None:
        """Try the migrations that only add, and log them or their failure (D4)."""
        server = self._server
        leadership = self._leadership
        if not await self._wait_to_append():
            return
        trial = SwitchTrial(server, leadership, b"")
        with trial.holding_commands():
            await trial.wait_for_state()
            failure = await trial.run(server.versions.code.announced) if self._rollout.may_add else b""
            if server.leadership is not leadership or not self._may_append():
                return
            if failure:
                self._applied.extend([server.append_no_op(leadership, failure)] * LAG_INTERVALS)
            elif self._rollout.may_add and not trial.is_void():
                trial.append(server.host.additions())
        await self._wait_until_applied(server.state.log.last_index)

    async def _log_deploy(self) -> None:
        server = self._server
        rollout = self._rollout
        if await self._wait_to_append():
            index = LogIndex(server.state.log.last_index + 1)
            deploy = rules.deploy_of(rollout.own_offer(), rollout.in_force, index)
            await self._wait_until_applied(server.append_no_op(self._leadership, naming_deploy(deploy)))
            logging.getLogger("trio_raft").info("%s: build %s is in force", server.node_id, rollout.build)

    # ------------------------------------------------------------------------------------ waits

    async def _wait_to_append(self) -> bool:
        """True if an entry may be appended in this step.  Otherwise this has waited for a moment."""
        await wait_for_batch(self._server, self._leadership)
        if self._may_append() and not self._leadership.gate.is_in_trial:
            return True
        await self._pause()
        return False

    def _may_append(self) -> bool:
        server = self._server
        leadership = self._leadership
        is_free = server.leadership is leadership and leadership.transfer is None and not server.is_paused
        return is_free and server.journal.full is None and server.knows_log_time(leadership)

    async def _wait_until_applied(self, index: LogIndex) -> None:
        while self._server.state.last_applied < index:
            await self._server.change_lot.park()
        self._patient_until = self._clock.now() + self._timeouts.heartbeat_timeout / 2

    async def _pause(self) -> None:
        await self._clock.sleep(self._timeouts.heartbeat_interval / LOOKS_PER_INTERVAL)
