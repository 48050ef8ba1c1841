"""Checks of membership changes: which configuration follows which, and when a read is confirmed.

House rule: the configuration in force comes from the entries of the server's log (``ground_truth``), not from its
memory.
"""

import math
from collections.abc import Callable

from trio_raft._rules.reads import Asker, ReadRounds
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._types.configuration import Configuration
from trio_raft._types.messages import Incarnation, ServerId
from trio_raft.testing._checks.ground_truth import Slot
from trio_raft.testing._checks.majorities import is_majority
from trio_raft.testing._checks.observed_server import LifeChecks, ObservedLife
from trio_raft.testing._world.environment import SimulatedClock


class MembershipChecks(LifeChecks):
    """Checks that a leader changes the configuration only in safe steps, and that a majority confirms its reads."""

    _rounds: "_WatchedRounds"
    """The heartbeat rounds that confirm reads in the server's latest term as leader, wrapped with checks."""

    def around_append_configuration(
        self, original: Callable[[Leadership, Configuration], int]
    ) -> Callable[[Leadership, Configuration], int]:
        def append_configuration(leadership: Leadership, configuration: Configuration) -> int:
            before, committed = self._life.configuration, self._life.slots[self._life.commit_index]
            index = original(leadership, configuration)
            self._life.run(self._after_append, before, committed)
            return index

        return append_configuration

    def _after_append(self, before: Configuration, committed: Slot) -> None:
        life, after = self._life, self._life.configuration
        life.note(f"appends {after}")
        life.configured_at = life.server.environment.clock.now()
        if committed.term != life.server.state.current_term or before.index > committed.index:
            life.fail(
                "A leader changes the members only after it has committed an entry of its own term, and the last "
                "change (M1)",
                expected=f"a committed entry of term {life.server.state.current_term}, and a commit index of at least "
                f"{before.index}",
                seen=f"the configuration of index {after.index}, when entries up to {committed} were committed",
            )
        problem = unsafe_step(before, after)
        if problem:
            life.fail(
                "A direct change adds or removes one voter; others use a joint configuration (M5, M6)",
                expected=f"a safe step from {before}",
                seen=f"{after}: {problem}",
            )
        for member in sorted(set(after.voters) - set(before.voters)):
            self._check_caught_up(member, before, after)
        for member in before.voters:
            if member in after.learners and not after.names(member, before.incarnations.get(member, Incarnation(""))):
                self._check_silent(member, before)
        life.check_configuration()

    def _check_caught_up(self, member: ServerId, before: Configuration, after: Configuration) -> None:
        """Check that a new voter has stored the entry that made it a learner.  Only then may it vote."""
        observed, identity = self._life.servers.get(member), (member, after.incarnations[member])
        if observed is not None:
            observed.refresh()
        # The leader cannot know if the member has just lost the disk that acknowledged the entry.
        states = reversed(observed.durable_states if observed is not None else [])
        durable = next((each for each in states if each.incarnation == identity[1]), None)
        if durable is None or identity not in durable.slots[-1].named:
            self._life.fail(
                "A new member catches up before it counts (M4, M6)",
                expected=f"on the disk of {member}: the entry that made it a learner, in {before}",
                seen=f"a log that ends at {durable.slots[-1] if durable else 'nothing'}",
            )

    def _check_silent(self, member: ServerId, before: Configuration) -> None:
        """Check that a voter is readmitted with a new data directory only after a long silence of the old one."""
        life, observed = self._life, self._life.servers[member]
        clock, patience = life.server.environment.clock, life.server.config.timeouts.election_timeout
        ended = observed.ended_at.get(before.incarnations.get(member, Incarnation("")), -math.inf)
        # The leader may not have heard the member's last process, which was cut off or lived only for a moment.
        silent_since = min(ended, self._rounds.heard_at(member))
        was_disturbed = isinstance(clock, SimulatedClock) and clock.disturbed_at > clock.now() - patience
        # The last contact may have been a little earlier: the leader counts it from when it sent its request.
        if life.now() < silent_since + patience / 2 and not was_disturbed:
            life.fail(
                "A returning member is readmitted after an election timeout of silence (O1)",
                expected=f"not before {silent_since + patience:.3f} s: the silence began at {silent_since:.3f} s",
                seen=f"{member} is a learner now",
            )

    def around_is_confirmed_by(
        self, original: Callable[[Leadership, Asker], bool]
    ) -> Callable[[Leadership, Asker], bool]:
        def is_confirmed_by(leadership: Leadership, asker: Asker) -> bool:
            is_confirmed = original(leadership, asker)
            if is_confirmed:
                self._life.run(self._check_asker, asker)
            return is_confirmed

        return is_confirmed_by

    def _check_asker(self, asker: Asker) -> None:
        life, term = self._life, self._life.server.state.current_term
        if asker.term != term or not is_majority(life.configuration, [life.identity, (asker.id, asker.incarnation)]):
            life.fail(
                "Only a member that is a majority with the leader confirms its own read (M2, Q4)",
                expected=f"a round, or a request of term {term} that makes a majority of {life.names()}",
                seen=f"only a request of {asker.id} in term {asker.term}",
            )

    def after_transition(self, *_: object) -> None:
        """If the server has just become the leader, start checking how it confirms reads."""
        leadership = self._life.server.leadership
        if leadership is not None and not isinstance(leadership.reads, _WatchedRounds):
            self._rounds = _WatchedRounds(self._life, leadership.term, leadership.reads)
            leadership.reads = self._rounds


class _WatchedRounds(ReadRounds):
    """A leader's heartbeat rounds for reads, with a check that a majority has answered each confirmed round."""

    def __init__(self, life: ObservedLife, term: int, original: ReadRounds) -> None:
        super().__init__()
        for name in ReadRounds.__slots__:
            setattr(self, name, getattr(original, name))
        self._life = life
        self._term = term
        self._began = life.now()
        self._heard_at: dict[ServerId, float] = {}

    def acknowledge(self, server: ServerId, round_number: int) -> None:
        self._heard_at[server] = self._life.now()
        super().acknowledge(server, round_number)

    def heard_at(self, server: ServerId) -> float:
        """When the last answer from ``server`` arrived, or else when the leadership began."""
        return self._heard_at.get(server, self._began)

    def confirmed(self, configuration: Configuration, own: ServerId) -> int:
        number = super().confirmed(configuration, own)
        self._life.run(self._check, number)
        return number

    def _check(self, number: int) -> None:
        life = self._life
        if not number or life.truth.leaders[self._term].life != life.number:
            return
        answered = [identity for identity, last in life.truth.rounds.get(self._term, {}).items() if last >= number]
        if not is_majority(life.configuration, [life.identity, *answered]):
            life.fail(
                "A majority of the configuration in force confirms a read (M2, Q4)",
                expected=f"answers to round {number} from a majority of {life.names()}",
                seen=f"answers from {', '.join(server for server, _ in answered) or 'no server'}",
            )


def unsafe_step(before: Configuration, after: Configuration) -> str:
    """Why the configuration ``after`` must not follow ``before``; empty if the step is safe."""
    old, new = set(before.voters), set(after.voters)
    moved = [
        member
        for member in sorted({*old, *before.old_voters} & {*new, *after.old_voters})
        if before.incarnations.get(member, Incarnation("")) != after.incarnations.get(member, Incarnation(""))
    ]
    if moved:
        return f"{', '.join(moved)} has another data directory, and stays a voter"
    if before.old_voters:
        # The configuration may also stay joint, as when a member gets another address.  Then all quorums are the same.
        is_safe = old == new and after.old_voters in ((), before.old_voters)
        return "" if is_safe else "a joint configuration is left in one way only"
    if after.old_voters and set(after.old_voters) != old:
        return f"the old voters are {', '.join(before.voters)}"
    if len(old ^ new) > 1 and not after.old_voters:
        return f"it changes {', '.join(sorted(old ^ new))} at once"
    unknown = sorted(
        member
        for member in new - old
        if member not in before.learners or before.incarnations.get(member) != after.incarnations.get(member)
    )
    return f"{', '.join(unknown)} was no learner before" if unknown else ""
