"""This module directs a repair.  Any member can do that, also a fenced one.

Each round compares the states, lets a right member lead, and sends a ``RepairOrder`` to one wrong member.  That member
fences itself, and acts as after a refused replay (``refusal.py``): it applies nothing, saves its state, and takes
the leader's.  The next comparison lifts its fence.  Members go one at a time, because a member stores no entries during
its transfer, and because an interrupted repair must leave somebody who can lead.

The director never resumes the writes that it has paused, because a deploy must follow.

House rule: the director remembers nothing that a repetition needs, and sends each order once.  After any surprise
it gives up, because the operator may have decided otherwise meanwhile.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from typing import Any

from trio_raft._calls.leader_calls import PauseWrites, TransferLeadership
from trio_raft._errors import NoLeader, ProtocolError, TransferFailed
from trio_raft._rules.repair import Situation, Step, last_of_a_tie, next_step, recommended
from trio_raft._rules.trust import ApplyCondition, Trust
from trio_raft._server.divergence.advice import has_other_effects, is_fenced, trust_of
from trio_raft._server.divergence.refusal import obey
from trio_raft._server.divergence.repair.facts import applies, code_difference, facts_at, is_taking
from trio_raft._server.divergence.repair.wording import NOT_DETERMINISTIC, refusal_text, why_not_kept
from trio_raft._server.divergence.tasks.verifying import MAX_WAIT_SECONDS, Verifier
from trio_raft._server.raft.core.server import Server
from trio_raft._server.requests.forwarding import ask_leader, find_read_index
from trio_raft._server.status.comparing import digests_at
from trio_raft._server.status.gathering import Answers, Gatherer, dial_for_status
from trio_raft._transport.channel import ChannelBroken
from trio_raft._types.entry import LogIndex
from trio_raft._types.figure import size_text
from trio_raft._types.messages import RepairOrder, ServerId, StatusReply, StatusRequest

MAX_ATTEMPTS = 4
"""How often a comparison, or a transfer of the leadership, is tried."""

MAX_ROUNDS_PER_MEMBER = 3
"""A member is replaced at most twice, the second time in a pause.  The third round is for lifting a fence."""

_OBSTACLES = {"upgrade_needed": "Give it the leader's code", "snapshot_failed": "Fix that", "disk_full": "Free space"}
"""The problems that keep a member from giving or taking a state.  After one, only a restart brings it another offer."""

_TOO_LATE = "{} takes, or has taken, another member's state, and saves its own in fenced-state*.notes. Repair again"
_SILENT = "{} does not answer. Start or remove it, and repair again"

Tell = Callable[[str], Awaitable[None]]


class Repair:
    """One repair.  ``keep`` is the member whose state the operator wants, if any.

    Unless ``is_confirmed``, it neither pauses the writes nor overrules a majority.  ``tell`` gets a line per phase.
    """

    def __init__(
        self,
        gatherer: Gatherer,
        verifier: Verifier,
        keep: str | None,
        *,
        is_confirmed: bool = True,
        tell: Tell | None = None,
    ) -> None:
        self._server: Server = gatherer.reporter.server
        self._clock = self._server.environment.clock
        self._gatherer = gatherer
        self._verifier = verifier
        self._keep = None if keep is None else ServerId(keep)
        self._is_confirmed = is_confirmed
        self._tell = tell
        self._kept_at = LogIndex(0)
        """What the kept member had applied when this repair began.  If it takes a later snapshot, its state is gone."""
        self._orders = Counter[ServerId]()
        self._replaced: set[ServerId] = set()
        self._refusing: set[ServerId] = set()
        """The members that have refused their replay.  They may take the chosen state without an order."""
        self._kept_files: dict[tuple[ServerId, str], int] = {}
        """The size of each file in which a member has saved its state, also for an earlier, interrupted repair."""
        self._cause = ""
        """Why the states would differ again with the next writes; empty if no reason is known."""
        self._now = Situation({})

    async def run(self) -> tuple[ServerId, ...]:
        """Make the states equal, and return the members whose states were replaced.  Raises ValueError."""
        if not self._server.state.is_member:
            raise ValueError(f"{self._server.node_id} is not a member of a cluster. Run the repair on a member")
        if self._keep and self._keep in self._server.state.configuration.members:
            # Asked alone, because a round of reports waits for slow members, and the state may be replaced meanwhile.
            self._kept_at = LogIndex((await self._send(self._keep, StatusRequest())).last_applied)
        answers = await self._gather()
        if self._keep:
            await self._protect(self._keep, answers.reports[self._keep])
        for round_number in range(MAX_ROUNDS_PER_MEMBER * len(answers.members)):
            answers, step = await self._decide()
            if step.source is None and (last := last_of_a_tie(self._now)):
                await self._send(last, RepairOrder((last,), LogIndex(self._now.compared_at)))
                continue
            if step.source is None or not (step.wrong or self._now.members[step.source].is_fenced):
                self._replaced |= self._refusing
                return tuple(sorted(self._replaced))
            _require_no_obstacle(answers, [step.source, *step.wrong])
            if round_number == 0 and await self._measure(step.source):
                continue
            self._refusing |= {member for member in step.wrong if self._now.members[member].has_refused}
            if self._keep:
                await self._choose(step.source)
            if step.wrong and self._now.compared_at:
                await self._replace(answers, step, step.source)
        raise ValueError("the states still differ. Follow trio-raft status, and repair again")

    def summary(self) -> dict[str, Any]:
        """What this repair has found and done so far, as the fields of ``trio-raft repair --json``."""
        members = [
            {
                "id": member,
                "digest": each.digest or None,
                "leads": each.leads,
                "in_majority": each.in_majority,
                "is_fenced": each.is_fenced,
                "differed_from": each.differed_from,
                "can_be_kept": each.can_be_kept,
                "why_not_kept": why_not_kept(each) or None,
            }
            for member, each in self._now.members.items()
        ]
        return {
            "replaced": sorted(self._replaced),
            "unfinished": sorted(self._orders.keys() - self._replaced),
            "kept_files": [
                {"member": member, "file": file, "size": size} for (member, file), size in self._kept_files.items()
            ],
            "paused": self._server.is_paused if self._server.trust.may.apply else self._now.is_paused,
            "cause": self._cause or None,
            "suspects": list(self._server.trust.suspects),
            "recommended": recommended(self._now),
            "members": members,
        }

    # ------------------------------------------------------------------------------------ deciding

    async def _protect(self, keep: ServerId, report: StatusReply) -> None:
        """Cancel an earlier repair's order to the member that is to be kept, before that order takes its state away."""
        if is_taking(report):
            if not self._is_confirmed:
                raise ValueError(
                    f"an earlier repair is replacing the state of {keep}. To finish that, repair again without --keep "
                    f"{keep}. Or add --yes, which would stop it, and give the others the state of {keep}"
                )
            await self._choose(keep)

    async def _decide(self) -> tuple[Answers, Step]:
        """Compare the states, and return the members' reports with the next step.  Raises ValueError."""
        host = self._server.host
        answers, index = await self._compare()
        reports = answers.reports.values()
        if self._keep and answers.reports[self._keep].taken_at > self._kept_at:
            raise ValueError(_TOO_LATE.format(self._keep))
        difference = code_difference(answers)
        self._now = Situation(
            facts_at(answers, index, self._orders, self._server.state.log, any_version=host.has_digest_of_all_versions),
            index,
            self._keep,
            last_command=max(each.last_command for each in reports) or index,  # A restart forgets it.
            is_confirmed=self._is_confirmed,
            code_differs=bool(difference),
            is_paused=any(problem.code == "paused" for each in reports for problem in each.problems),
            can_pause=not host.report().store_format,
            can_replace=all(each.can_be_replaced for each in reports),
        )
        step = next_step(self._now)
        self._cause = difference or (NOT_DETERMINISTIC if step.differs_again else self._cause)
        if step.refusal:
            raise ValueError(refusal_text(self._now, step, answers, self._server.trust.likely_cause))
        return answers, step

    async def _measure(self, source: ServerId) -> bool:
        """Have ``source`` take a snapshot, if the size of its state is only a guess, and matters.  True if it did."""
        facts = self._now.members[source]
        if facts.database_free_bytes is not None or facts.free_bytes is None or facts.is_fenced:
            return False
        index = LogIndex(self._now.compared_at)
        await self._say(f"{source} takes a snapshot, to learn how much disk space the repair needs.")
        await self._send(source, RepairOrder((), index, only_snapshot=True))
        await self._wait(source, [source], lambda _, report: report.snapshot_index >= index)
        return True

    async def _compare(self) -> tuple[Answers, LogIndex]:
        """Return reports with the digests at a new entry, and its index; 0 if no voter may lead.  Raises ValueError."""
        answers = await self._gather()
        if all(is_fenced(answers.reports[each]) for each in answers.configuration.voters):
            return answers, LogIndex(0)
        await self._say("Comparing the states.")
        missing: list[ServerId] = []
        # A member that restores a snapshot, or hashes for another caller, may skip the entry.
        for _ in range(MAX_ATTEMPTS):
            index = (await self._verifier.verify()).index
            answers = await self._gather()
            digests = digests_at(answers, index)
            missing = [member for member, each in answers.reports.items() if applies(each) and member not in digests]
            if not missing:
                return answers, index
        raise ValueError(f"{min(missing)} gives no digest. Follow trio-raft status, and repair again")

    # ------------------------------------------------------------------------------------ acting

    async def _choose(self, source: ServerId) -> None:
        """Declare the state of ``source`` right, unless it has taken another meanwhile.  Raises ValueError."""
        if is_fenced(await self._send(source, RepairOrder((source,), self._kept_at))):
            raise ValueError(_TOO_LATE.format(source))

    async def _replace(self, answers: Answers, step: Step, source: ServerId) -> None:
        """Have the first wrong member take the state of the right ones.  Raises ValueError."""
        index = LogIndex(self._now.compared_at)
        member = step.wrong[0]
        right = tuple(each for each in answers.reports if each not in step.wrong)
        paused_at = await self._pause(answers, source) if step.pauses else LogIndex(0)
        donor = await self._let_lead(source, right)
        size = size_text(answers.reports[donor].state_bytes)
        await self._say(f"{member} saves its state, and takes that of {donor} (about {size}).")
        self._orders[member] += 1
        await self._send(member, RepairOrder(right, index, paused_at))
        await self._gather()  # These reports may be older than the order.
        before = index if applies(answers.reports[member]) else 0  # An earlier order accepts an earlier snapshot.

        def has_taken(now: Answers, report: StatusReply) -> bool:
            if not applies(report) and not has_other_effects(report):
                if now.leader not in (None, *right, member):
                    raise ValueError(f"{now.leader} leads now, and has the wrong state. Repair again")
                return False
            if report.taken_at <= before or trust_of(report) is Trust.CHOSEN:
                raise ValueError(f"{member} was restarted or unfenced. If its state is still wrong, repair again")
            self._replaced.add(member)
            return True

        await self._wait(source, [member], has_taken)
        if not paused_at:  # Code hashes miss some differences, so let the next comparison see a few new commands.
            await self._clock.sleep(self._server.config.timeouts.heartbeat_timeout)

    async def _let_lead(self, source: ServerId, right: Collection[ServerId]) -> ServerId:
        """Make ``source`` the leader, unless one of ``right`` leads.  Returns the leader.  Raises ValueError."""
        for attempt in range(MAX_ATTEMPTS):
            leader = (await self._gather()).leader
            if leader is not None and leader in right:
                return leader
            if attempt == 0:
                await self._say(f"{source} takes the lead.")
            try:
                await ask_leader(self._server, TransferLeadership(source))
            except (NoLeader, TransferFailed):
                await self._clock.sleep(self._server.config.timeouts.heartbeat_timeout)
        raise ValueError(f"{source} does not take the lead. See trio-raft transfer {source}, and repair again")

    async def _pause(self, answers: Answers, source: ServerId) -> LogIndex:
        """Pause the writes, and wait for the snapshots that let each member restart with other code."""
        server = self._server
        if not self._now.is_paused:
            await self._say("Pausing the writes, because the states would differ again.")
        # The highest version, because a switch in the middle of the deploy must not end the pause.
        await ask_leader(server, PauseWrites(max(each.state_version for each in answers.reports.values())))
        self._now = self._now._replace(is_paused=True)
        committed = await find_read_index(server)
        await self._wait(source, [server.node_id], lambda _, own: own.commit_index >= committed)
        index = server.state.configuration.paused_at
        await self._wait(source, answers.reports, lambda _, each: each.snapshot_index >= index or not applies(each))
        return index

    async def _wait(
        self, source: ServerId, members: Collection[ServerId], is_done: Callable[[Answers, StatusReply], bool]
    ) -> None:
        """Wait until the ``members`` are done, for as long as they report progress.  Raises ValueError."""
        progress: list[str] = []
        deadline = self._clock.now() + MAX_WAIT_SECONDS
        while True:
            await self._clock.sleep(self._server.config.timeouts.heartbeat_interval)
            answers = await self._gather()
            reports = answers.reports
            members = [each for each in members if each in reports and not is_done(answers, reports[each])]
            if source not in reports or (members and is_fenced(reports[source])):
                raise ValueError(f"{source} is fenced or removed now, perhaps by another repair. See trio-raft status")
            if not members:
                return
            _require_no_obstacle(answers, [*members, source])
            latest = [each.text for member in members for each in reports[member].problems if each.code == "lagging"]
            if latest != progress:
                progress = latest
                deadline = self._clock.now() + MAX_WAIT_SECONDS
            elif self._clock.now() > deadline:
                raise ValueError(f"{min(members)} makes no progress. Follow trio-raft status, and repair again")

    async def _send(self, member: ServerId, request: RepairOrder | StatusRequest) -> StatusReply:
        """Return the member's report, after it has obeyed any order.  Raises ValueError."""
        server = self._server
        if member == server.node_id:
            if isinstance(request, RepairOrder):
                await obey(server, request)
            return await self._gatherer.reporter.report()
        try:
            channel = await dial_for_status(server, member)
            try:
                return await channel.request(request, StatusReply, within=server.config.timeouts.request_timeout)
            finally:
                await channel.drop()
        except (ChannelBroken, ProtocolError):
            raise ValueError(_SILENT.format(member)) from None

    async def _gather(self) -> Answers:
        """Collect the reports of all members.  Raises ValueError if one cannot take part in a repair."""
        timeouts = self._server.config.timeouts
        deadline = self._clock.now() + timeouts.replication_stall_timeout
        while (answers := await self._gatherer.gather()).failures:
            for member in sorted(answers.failures):
                if answers.is_gone(member) or self._clock.now() > deadline:
                    raise ValueError(_SILENT.format(member))
            await self._clock.sleep(timeouts.heartbeat_interval)
        self._server.check_open()
        if self._keep is not None and self._keep not in answers.members:
            raise ValueError(f"{self._keep} is not a member; the members are {', '.join(answers.members)}")
        for member, report in sorted(answers.reports.items()):
            if report.kept_file:
                self._kept_files[member, report.kept_file] = report.kept_bytes
            if report.condition == ApplyCondition.HALTED.value:
                raise ValueError(f"{member} has halted, which no other state cures. Follow trio-raft status")
        return answers

    async def _say(self, line: str) -> None:
        logging.getLogger("trio_raft").info("%s: repair: %s", self._server.node_id, line)
        if self._tell is not None:
            await self._tell(line)


def _require_no_obstacle(answers: Answers, members: Collection[ServerId]) -> None:
    for member in members:
        for problem in answers.reports[member].problems:
            if remedy := _OBSTACLES.get(problem.code):
                raise ValueError(f"{member}: {problem.text}. {remedy}, restart it, and repair again")
