"""Runs the steps of a case as an operator would, and judges each by the rules.

A trial ends where an operator would give up: when a member stops or differs, rightly or not, or at a refusal that its
advice does not cure.
"""

import enum
import logging
import re
import traceback
from contextlib import suppress
from itertools import permutations
from typing import NamedTuple

import trio

import trio_raft
from tests.deploys.drawing import CLIENT, MEMBERS
from tests.deploys.members import open_members
from tests.deploys.model import COMPUTED, SPARE
from tests.deploys.oracle import Oracle, is_database, loaded, state_of
from tests.deploys.source import NEW, OLD
from tests.deploys.values import text_of
from trio_raft import testing

STEP_SECONDS = 120
"""Virtual."""

REFUSED_REPLAY = "would change what was acknowledged"
REPAIRED = "It has then taken the leader's state"

AFTER_DIFFERENCE = (trio_raft.MethodFailed, trio_raft.NoLeader, trio_raft.TransferFailed)
"""What a step may raise if the versions really behave differently."""


class Fault(enum.StrEnum):
    STOPPED = "rule 1: a member has stopped"
    STOPPED_AT_START = "rule 1: a start stops the member, instead of refusing its class"
    STRANDED = "rule 1: the earlier class does not start again"
    FENCED = "rule 2: a member with equal data is fenced"
    REPLAY_REFUSED = "rule 2: the replay of equal data is refused"
    NOT_COMPARED = "rule 2: verify skips a member, although no value was converted"
    UNHEALTHY = "rule 2: the status is not healthy"
    COMPUTED_DIFFERS = "rule 2: members differ in a computed field"
    ORDER_DIFFERS = "rule 2: members differ only in the order of a converted sequence"
    PAST_CHANGED = "rule 3: a replay has silently changed the past"
    UNNOTICED = "rule 3: verify misses a difference"
    NEEDLESS_SKIP = "rule 3: verify skips an attribute that no change explains"
    SILENT_SKIP = "rule 3: the log does not name a skipped attribute"
    RESTORE_CHANGED = "rule 4: a restore has changed a stored value"
    SILENT_COMPUTING = "rule 4: a restore computes a field without a warning"
    WRONG_STATE = "a state differs from the plain object's"
    WRONG_RESULT = "a result differs from the plain object's"
    CHANGE_REFUSED = "a change that the manual allows is refused"
    CALL_REFUSED = "a call is refused that all members can read"
    STUCK = "a step fails or does not end"
    CRASH = "the trial raises an exception"
    REGRESSION = "the deploy works only on the release"


class Outcome(NamedTuple):
    """Of one trial.  It survives JSON."""

    faults: dict[str, str]
    """The first detail of each ``Fault``."""
    setbacks: list[str]
    """What has rightly not worked: refused starts and calls, and members that differ."""
    has_oracle: bool
    """Could a plain object tell the right state until the end?"""

    @property
    def has_worked(self):
        return self.has_oracle and not self.faults and not self.setbacks


class End(Exception):
    """Its arguments, if any, are a fault and its detail."""


def run(case):
    """The outcomes of the lone node and of the rolling deploy."""
    plans = (MEMBERS[:1], case.lone_steps), (MEMBERS, case.rolling_steps)
    try:
        with loaded(case) as programs:
            return [testing.run(_run_steps, case, programs, *plan, seed=0) for plan in plans]
    except Exception:
        return [Outcome({Fault.CRASH: traceback.format_exc()}, [], has_oracle=False) for _ in plans]


async def _run_steps(case, programs, names, steps):
    async with open_members(programs, names) as members:
        oracle = Oracle(case, programs)
        trial = Trial(case, members, oracle, is_database=is_database(programs[OLD]))
        try:
            for action, arguments in [("found", ()), *steps, ("check", ())] if steps else []:
                await trial.take(action, arguments)
        except End as end:
            if end.args:
                trial.note(*end.args)
            return Outcome(trial.faults, trial.setbacks, has_oracle=False)
        return Outcome(trial.faults, trial.setbacks, bool(oracle.valid))


class Trial:
    def __init__(self, case, members, oracle, *, is_database):
        self.faults = {}
        self.setbacks = []
        self._step = ""
        self._case = case
        self._members = members
        self._nodes = members.nodes
        self._oracle = oracle
        self._is_database = is_database
        self._has_restarted = False
        self._has_new_calls = False
        """May the log have a call that only the new class can read?"""

    @property
    def _versions(self):
        return set(self._members.versions.values())

    @property
    def _must_pass(self):
        """Must all checks of the data pass?"""
        return self._oracle.are_equal or (self._case.is_allowed and self._oracle.agree)

    def note(self, fault, detail):
        self.faults.setdefault(fault, f"at {self._step}: {detail}")

    async def take(self, action, arguments):
        self._step = f"{action}{tuple(arguments)}"
        try:
            with trio.fail_after(STEP_SECONDS):
                await getattr(self, action)(*arguments)
        except (trio_raft.RaftError, trio.TooSlowError, trio.ClosedResourceError) as error:
            # A member that has stopped or is fenced explains it.
            with trio.move_on_after(STEP_SECONDS), suppress(trio_raft.RaftError, trio.ClosedResourceError):
                await trio.sleep(3)
                await self.check()
            self._require_running()
            if isinstance(error, AFTER_DIFFERENCE) and not self._must_pass:
                self._give_up(f"a call fails: {error!r}")
            raise End(Fault.STUCK, repr(error)) from None

    # ------------------------------------------------------------------------------------ steps

    async def found(self):
        for name in self._members.names:
            await self._members.start(name, OLD)
        await self._settle()

    async def lead(self, name):
        if any(REFUSED_REPLAY in each for each in self.setbacks):
            await trio.sleep(3)  # The next heartbeats tell the leader that the fence has gone.
        if self._nodes[name].leader != name:
            await self._nodes[name].transfer_leadership(name)
            await self._settle()

    async def snapshot(self):
        await self._settle()
        for node in self._nodes.values():
            await node.snapshot()

    async def write(self, caller, verb, slot, number):
        self._require_running()
        version = self._members.versions.get(caller, OLD)
        involved = {version, *self._versions}
        name = f"{verb} {slot}"
        try:
            result = text_of(await self._propose(caller, self._oracle.call(version, name, number)))
        except ValueError as error:
            is_promised = version == OLD and self._case.is_allowed
            if len(involved) == 1 or is_promised or not self._case.changes_calls:
                self.note(Fault.CALL_REFUSED, error)
            self.setbacks.append(f"a call is refused: {error}")
            return
        except TypeError as error:
            if len(involved) == 1 or not self._case.changes_results:
                raise End(Fault.WRONG_RESULT, error) from None
            self.setbacks.append(f"a result is unreadable: {error}")
            result = None
        self._has_new_calls |= involved == {NEW} and self._case.changes_calls
        results = self._oracle.apply(name, number, involved)
        expected = {results[each] for each in involved}
        if result is not None and len(expected) == 1 and result not in expected:
            raise End(Fault.WRONG_RESULT, f"{result}, not {results[version]}")

    async def _propose(self, caller, call):
        if caller != CLIENT:
            return await self._nodes[caller].propose(call)
        async with self._members.open_client(OLD) as client:
            return await client.propose(call)

    async def restart(self, name, version, how, *missed):
        """``missed``: the writes while it is down."""
        await self.check(verifies=self._has_restarted)
        self._has_restarted = True
        refusal = await self._try_version(name, version, how, missed)
        if "node.snapshot()" in refusal or REFUSED_REPLAY in refusal:
            await self.snapshot()
            refusal = await self._try_version(name, version, "close", ())
        if refusal:
            raise End
        if self._versions == {NEW} and self._oracle.awaits_switch:
            await self._nodes[name].wait_for(lambda node: node.machine.state_version == 2)
            self._oracle.switch()

    async def _try_version(self, name, version, how, missed):
        """Returns the refusal, if any.  The member then runs its earlier version again."""
        members = self._members
        earlier = members.versions[name]
        before = self._oracle.shared_view(await self._state(name))
        await getattr(members, how)(name)
        for write in missed:
            await self.write(*write)
        error = await self._start(name, version)
        if error:
            self._judge_refusal(error, version, has_missed=bool(missed))
            if again := await self._start(name, earlier):
                raise End(Fault.STRANDED, f"{again} (after: {error})")
        is_switching = self._versions == {NEW} and self._oracle.awaits_switch
        if not missed and not is_switching:
            state = await self._state(name)
            self._judge_past(before, self._oracle.shared_view(state), how)
            if how == "close" and COMPUTED not in self._case.sources[earlier]:
                self._judge_computing(state)
        return str(error or "")

    async def _start(self, name, version):
        """Returns its error, unless it has caught up."""
        members = self._members
        logged = len(members.log.messages(logging.ERROR))
        await members.start(name, version)
        while name not in members.errors and not await self._has_caught_up(name):
            await trio.sleep(1)
            if self._refused_replays(logged) or not self._oracle.agree:
                break
        if name in self._nodes and (refusals := self._refused_replays(logged)):
            node = self._nodes[name]
            await members.close(name)
            return refusals[0] + (f". {REPAIRED}" if node._server.trust.refusal is None else "")
        return members.errors.get(name)

    def _refused_replays(self, since):
        return [each for each in self._members.log.messages(logging.ERROR)[since:] if REFUSED_REPLAY in each]

    async def _has_caught_up(self, name):
        node = self._nodes[name]
        with trio.move_on_after(STEP_SECONDS / 3), suppress(trio_raft.RaftError, trio.ClosedResourceError):
            await node.wait_leader()
            await node.wait_applied(await node.read_index())
            return True
        return False

    async def _settle(self):
        for name in self._members.names:
            if name in self._nodes and not await self._has_caught_up(name):
                await trio.sleep(1)
        self._require_running()

    async def _state(self, name):
        machine = self._nodes[name].machine
        if self._is_database:
            return await self._nodes[name].query(type(machine).tables(), consistency="stale")
        return state_of(machine)

    async def check(self, *, verifies=True):
        """The manual's steps between two restarts, and a look at each state."""
        await self._settle()
        states = {name: await self._state(name) for name in sorted(self._nodes)}
        for name, state in states.items():
            self._judge_state(name, state)
        if verifies and len(states) > 1:
            leader = self._nodes[await self._nodes[min(states)].wait_leader()]
            verification = await leader.verify()
            self._judge_verification(verification, states)
            if self._must_pass and len(self._versions) > 1 and not verification.missing:
                await self._wait_healthy(leader)

    async def _wait_healthy(self, node):
        """A changed result degrades the status until the next comparison of digests."""
        for _ in range(4):
            problems = [each for each in (await node.status()).problems if each.degrades]
            if not problems:
                return
            await trio.sleep(5)
        raise End(Fault.UNHEALTHY, problems)

    # ------------------------------------------------------------------------------------ judgements

    def _give_up(self, reason):
        self.setbacks.append(reason)
        raise End

    def _require_running(self):
        for name, error in self._members.errors.items():
            raise End(Fault.STOPPED, f"{name}, with the {self._members.versions[name]} class: {error}")

    def _judge_refusal(self, error, version, *, has_missed):
        if REFUSED_REPLAY in str(error):
            if self._must_pass:
                raise End(Fault.REPLAY_REFUSED, error)
        elif not isinstance(error, trio_raft.ConfigurationError | trio_raft.IncompatibleVersion) and not has_missed:
            self.note(Fault.STOPPED_AT_START, error)
        elif self._case.is_allowed and self._oracle.agree and (version == NEW or not self._has_new_calls):
            self.note(Fault.CHANGE_REFUSED, error)
        self.setbacks.append(f"the {version} class is refused: {error}")

    def _judge_past(self, before, after, how):
        changed = differing([before, after])
        detail = "; ".join(f"{name} was {before[name]}, and is {after[name]}" for name in changed)
        if changed - {*self._case.skippable}:
            raise End(Fault.RESTORE_CHANGED if how == "close" or self._oracle.agree else Fault.PAST_CHANGED, detail)
        if changed and self._must_pass:
            raise End(Fault.RESTORE_CHANGED, detail)
        if changed and how == "close" and all(lacks_only_repeats(before[name], after[name]) for name in changed):
            self._give_up(f"a set has dropped repeated items: {detail}")
        if changed:
            self._require_named(changed, detail)
            self._give_up(f"a check has skipped a change: {detail}")

    def _judge_computing(self, state):
        """Only the values of a keyed attribute are surely stored, and no default."""
        stored = {name: each for name, each in state.items() if isinstance(each, dict)}
        warnings = "\n".join(self._members.log.messages(logging.WARNING))
        for field in re.findall(rf"{COMPUTED}\d+", str(self._oracle.view(stored, unset=()))):
            if field not in warnings and self._oracle.are_equal:
                self.note(Fault.SILENT_COMPUTING, field)

    def _judge_state(self, name, state):
        oracle = self._oracle
        version = self._members.versions[name]
        if version not in oracle.valid:
            return
        actual = oracle.view(state, unset=(COMPUTED,))
        expected = oracle.view(state_of(oracle.plain[version]), unset=(COMPUTED,))
        if actual != expected:
            raise End(Fault.WRONG_STATE, f"{name}, with the {version} class, has {actual}, not {expected}")

    def _judge_verification(self, verification, by_member):
        oracle = self._oracle
        states = by_member.values()
        views = [oracle.view(state, is_exact=True, unset=(SPARE,)) for state in states]
        detail = f"diverged: {verification.diverged}; not compared: {verification.missing}; {views}"
        if verification.problems:
            raise End(Fault.UNHEALTHY, verification.problems)
        if verification.diverged:
            are_equal = not differing([oracle.view(state, is_exact=True) for state in states])
            if are_equal and differing([view for view in views if COMPUTED in str(view)]):
                raise End(Fault.COMPUTED_DIFFERS, detail)
            if self._must_pass and {*verification.diverged} <= self._with_another_order(by_member):
                raise End(Fault.ORDER_DIFFERS, detail)
            if are_equal or self._must_pass:
                raise End(Fault.FENCED, detail)
            self._give_up(f"members differ: {detail}")
        different = differing([oracle.shared_view(state) for state in states])
        if verification.missing:
            if not self._case.converted or len(self._versions) == 1:
                self.note(Fault.UNNOTICED if different else Fault.NOT_COMPARED, detail)
        elif unexplained := sorted(different - {*self._case.skippable}):
            warnings = "\n".join(self._members.log.messages(logging.WARNING))
            if all(f"skips App.{name}," in warnings for name in unexplained):
                raise End(Fault.NEEDLESS_SKIP, f"{', '.join(f'App.{name}' for name in unexplained)}; {detail}")
            raise End(Fault.UNNOTICED, detail)
        else:
            self._require_named(different, detail)
        if different:
            self._give_up(f"a check has skipped a difference: {detail}")

    def _with_another_order(self, states):
        """The members that differ from another one, but only in the order of sequences."""
        ordered = {name: self._oracle.view(each, is_exact=True) for name, each in states.items()}
        unordered = {name: self._oracle.view(each, is_exact=True, has_order=False) for name, each in states.items()}
        pairs = permutations(states, 2)
        return {one for one, other in pairs if ordered[one] != ordered[other] and unordered[one] == unordered[other]}

    def _require_named(self, attributes, detail):
        for name in attributes:
            if not any(re.search(rf"\b{name}\b", each) for each in self._members.log.messages(logging.INFO)):
                self.note(Fault.SILENT_SKIP, detail)


def lacks_only_repeats(before, after):
    """Is the second text of an attribute shorter, although it still has each value?"""
    earlier, later = (re.findall(r"[^(), ]+", text) for text in (before, after))
    return len(later) < len(earlier) and {*later} == {*earlier}


def differing(views):
    """The attributes in which they are not all equal."""
    return {name for view in views for name in view if len({each.get(name) for each in views}) > 1}
