"""What each command and query of the store does.

House rules: a command is checked completely before its first change, so a refusal changes nothing, and no argument
stops a server.  No step does work that grows with the number of keys, queues or jobs.  In formats 1 and 2, every
command does exactly what it did in the release that wrote it.
"""

import contextlib
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import assert_never

import msgpack

from trio_raft import Committed, Figure, NotYet, Rejected, SavedState, StateMachine
from trio_raft.store._errors import Conflict, InvalidArgument, LeaseLost, StoreFull
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._format.batches import commits_in, pack_outcomes, refusal
from trio_raft.store._format.commands_v1 import ABSENT, FAILED, MOST_ITEMS, STAMP, Answer, Result, as_text
from trio_raft.store._format.commands_v3 import Command, Query
from trio_raft.store._format.namespaces import is_queue, permits
from trio_raft.store._format.operations import AFTER_ALL_KEYS, operation_in
from trio_raft.store._format.outcomes import Outcome
from trio_raft.store._format.records import DELETED, EXPIRED, PUT
from trio_raft.store._machine.figures import figures_of
from trio_raft.store._machine.history import KeyChange, without_previous
from trio_raft.store._machine.jobs import JobState, size_of_job
from trio_raft.store._machine.keys import Staged, size_of, tick_at
from trio_raft.store._machine.leases import LOCK, PLAIN, RELEASED, TAKE, LeaseState, LineName
from trio_raft.store._machine.listing import MOST_SCANNED, page, tokens_and_values, under
from trio_raft.store._machine.numbered_leases import NumberedLease, owner_id
from trio_raft.store._machine.raw_answers import answer_raw
from trio_raft.store._machine.shares import shares
from trio_raft.store._machine.state import State, unpacked
from trio_raft.store._machine.transactions import Plan
from trio_raft.store._machine.workers import Work, job_status

MOST_NOTIFIES = 50_000
"""For one revision.  Instead of more, all watches are woken, which the node does in portions."""

_LARGEST_GROWTH = v1.COMMIT_BYTES + 1000 * MOST_ITEMS
"""Bytes.  With more room than this, no commit or batch can exceed the quota."""

_ALL_WATCHES = None
"""A topic.  The others are the ids of leases, ``(prefix,)`` for watches, and pairs for schedules."""

_EXPIRED = b"the lease expired: the worker died, hung or was cut off"

_Commit = v1.StoreCommitV1 | v2.StoreCommitV2


class PlainStore(StateMachine[Command, Result]):
    """The store without a machine of the program's own."""

    state_version = 3

    def __init__(self) -> None:
        self._state = State(self.notify)
        self._note_format()

    def _note_format(self) -> None:
        self.state_version = self._state.format
        self.earlier_command_type = v1.Command if self._state.format == 1 else None

    def _upgrade(self, to: int = 2) -> None:
        if self._state.format < to:
            if self._state.format == 1:
                self._state.upgrade()
            self._state.format, self._state.leases.has_format_3 = to, to > 2
            self._note_format()

    def permits_client(self, namespace: str, call: object, /) -> bool:
        return permits(namespace, call)

    # ------------------------------------------------------------------------------------ commands

    def apply(self, entry: Committed[Command]) -> Result:
        command, state = entry.command, self._state
        command.validate()
        state.leases.time, state.leases.term = entry.time, entry.term
        if state.format == 1 and isinstance(command, v2.NewCommand):
            self._upgrade()
        result: Result = None
        match command:
            case v2.StoreCommitV2() | v1.StoreCommitV1():
                result = self._commit(command, entry.time, may_be_full=self._may_be_full())
            case v2.StoreBatchV2():
                result = self._commit_each(commits_in(command), entry.time)
            case v1.StoreLeaseV1() | v1.StoreLockV1() | v1.StoreTakeV1():
                result = self._grant(command, entry.time)
            case v2.StoreReleaseV2():
                result = self._release(command, Outcome(command.outcome), command.error)
            case v1.StoreReleaseV1():
                self._release(command, Outcome.FAILED if command.was_used else Outcome.UNUSED, b"")
            case v1.StoreRenewV1():
                state.leases.renew(state.leases.get(command.lease))
            case v2.StoreDeletePrefixV2():
                result = self._delete_prefix(command, entry.time)
            case v2.StoreRepairJobV2() | v2.StoreEndLockV2():
                self._repair(command, entry.time)
            case v1.StoreQuotaV1():
                state.quota = command.quota
            case _:
                result = self._apply_other(command, entry.time)
        return result

    def _apply_other(self, command: v3.NewCommand | v2.RawCommand, time: float) -> Result:
        return self._apply_format_3(command) if isinstance(command, v3.NewCommand) else self._apply_raw(command, time)

    def _commit_each(self, commits: list[v2.StoreCommitV2], time: float) -> Result:
        outcomes, may_be_full = list[object](), self._may_be_full()
        for commit in commits:
            try:
                commit.validate()
                outcomes.append(self._commit(commit, time, may_be_full=may_be_full))
            except Rejected as error:
                outcomes.append(refusal(error))
        return pack_outcomes(outcomes)

    def _may_be_full(self) -> bool:
        """Could one command, also a batch, exceed the quota?"""
        return self._state.refused is not None or self._state.size + _LARGEST_GROWTH > self._state.quota

    def _commit(self, command: _Commit, time: float, *, may_be_full: bool = True) -> Result:
        state = self._state
        finished = self._check_conditions(command) if command.expect or command.holding or command.finish else None
        staged: Staged = {}
        pushes: dict[int, v1.PushV1] = {}
        results: list[bytes | int] = [b""]  # The revision comes first.
        for change in command.changes:
            if isinstance(change, v1.PushV1):
                pushes[len(results)] = change
                results.append(0)
            else:
                results.append(self._stage(change, staged, time))
        if may_be_full:
            self._check_quota(staged, [*pushes.values()], state.leases.job_of(finished) if finished else None)
        # Nothing is refused from here on.
        if finished is not None:
            state.leases.finish(finished)
        for place, push in pushes.items():
            due = 0.0 if state.format == 1 else time + push.delay if isinstance(push, v2.PushV2) else time
            results[place] = job_id = state.new_token()
            state.jobs.add(JobState(push.queue, due, job_id, push.value))
            state.leases.serve(TAKE, push.queue)
        if staged:
            self._write(staged)
        results[0] = state.history.revision
        return results

    def _write(self, staged: Staged) -> None:
        keys = self._state.keys
        if self._state.schedules.by_name:
            self._state.schedules.note_keys(staged)
        if keys.owners and (hidden := [*filter(keys.is_hidden, staged)]):
            self._remove_expired(hidden)
        revision = self._state.next_revision()
        changes: list[KeyChange] = []
        for key, new in staged.items():
            if new is not None:
                record, old = keys.put(key, revision, new[0], new[1])
                changes.append((key, record, PUT, old))
            elif key in keys.records:
                changes.append((key, revision, DELETED, keys.remove(key)))
        self._publish(changes)

    def _check_holding(self, lease: str) -> None:
        if self._state.leases.get(lease).grant is None:
            raise LeaseLost("the lease has no lock or job")

    def _check_conditions(self, command: _Commit) -> LeaseState | None:
        """Raises LeaseLost and Conflict.  Returns the lease whose job is finished."""
        if command.holding:
            self._check_holding(command.holding)
        finished = self._state.leases.get(command.finish) if command.finish else None
        if finished is not None and (finished.kind != TAKE or finished.grant is None):
            raise LeaseLost("the lease has no job")
        for key, expected in command.expect.items():
            found = (self._state.keys.get(key) or ABSENT)[: STAMP.size]
            if found != expected:
                raise Conflict(f"the key {key!r} {'was changed' if expected else 'exists'}. Read it, and try again")
        return finished

    def _stage(self, change: v1.PutV1 | v1.DeleteV1 | v1.AddV1, staged: Staged, time: float) -> bytes | int:
        """Note what the change would do, and return its result.  Raises LeaseLost and InvalidArgument."""
        if isinstance(change, v1.PutV1):
            lease = self._state.leases.get(change.lease).id if change.lease else None
            staged[change.key] = change.value, lease if change.ttl is None else tick_at(time + change.ttl)
            return 0
        keys = self._state.keys
        record = keys.get_plain(change.key)
        old = staged.get(change.key, (record[STAMP.size :], keys.owners.get(change.key)) if record else None)
        if isinstance(change, v1.DeleteV1):
            staged[change.key] = None
            return int(old is not None)
        value, owner = old or (b"\0", tick_at(time + change.ttl) if isinstance(change, v2.AddV2) else None)
        total = change.amount + _as_integer(change.key, value)
        v1.check_integer("sum", total)
        staged[change.key] = msgpack.packb(total), owner
        return total

    def _check_quota(self, staged: Staged, pushes: list[v1.PushV1], finished: JobState | None) -> None:
        state, growth, owned = self._state, 0, 0
        for push in pushes:
            growth += size_of(push.queue, push.value)
        for key, new in staged.items():
            old = state.keys.records.get(key)
            growth += 0 if new is None else size_of(key, new[0]) + state.keys.frame_bytes
            growth -= state.keys.size_of(key, old) if old else 0
            owned += (new is not None and new[1] is not None) - (key in state.keys.owners)
        if finished is not None:
            growth -= size_of_job(finished)
        growth += state.overhead(owned, len(pushes) - (finished is not None))
        if state.refused is not None and state.size + state.refused[0] <= state.quota:
            state.refused = None
        if growth > 0 and state.size + growth > state.quota:
            state.refused = growth, state.leases.time
            raise StoreFull(f"the store has {state.size} of {state.quota} bytes. Delete something, or call set_quota")

    def _delete_prefix(self, command: v2.StoreDeletePrefixV2, time: float) -> Result:
        keys, deletes, following = self._state.keys, list[v2.ChangeV2](), ""
        for scanned, key in enumerate(under(command.prefix, keys.from_on(max(command.prefix, command.start)))):
            is_hidden = keys.is_hidden(key)
            if scanned == MOST_SCANNED or (len(deletes) == MOST_ITEMS and not is_hidden):
                following = key
                break
            deletes += [] if is_hidden else [v1.DeleteV1(key)]
        if following and command.atomic:
            many = f"more than {MOST_ITEMS} keys" if len(deletes) == MOST_ITEMS else "very many keys that just expired"
            raise InvalidArgument(f"the prefix has {many}. To delete them in steps, pass atomic=False")
        self._commit(v2.StoreCommitV2(deletes, {}, command.holding, ""), time)
        return [len(deletes), following.encode()]

    def _publish(self, changes: list[KeyChange]) -> None:
        """These are the changes of the next revision."""
        lengths = self._state.watched_lengths
        if self._state.format == 1:
            changes = without_previous(changes)
        if changes and (self._state.history.add(changes) or len(changes) * len(lengths) > MOST_NOTIFIES):
            self.notify(_ALL_WATCHES)
            lengths.clear()  # Those that still wait ask again.
        for length in lengths:
            for change in changes:
                self.notify((change[0][:length],))

    # ------------------------------------------------------------------------------------ the commands of ``raw``

    def _apply_raw(self, command: v2.RawCommand, time: float) -> Result:
        state, numbered = self._state, self._state.numbered
        match command:
            case v2.StoreTransactV2():
                return self._transact(command)
            case v2.StoreNumberedLeaseV2():
                if owner_id(command.lease) in state.keys.ended_leases:
                    raise Conflict(f"the lease {command.lease} has just ended, and its keys are still being deleted")
                numbered.grant(command.lease, command.ttl, time, state.leases.term)
            case v2.StoreKeepAliveV2():
                numbered.renew(lease := numbered.get(command.lease), time)
                return [lease.ttl]
            case v2.StoreRevokeV2():
                self._end_numbered([numbered.get(command.lease)])
            case v2.StoreAnnounceV2():
                state.announce(command.member, command.url)
            case _:
                assert_never(command)
        return None

    def _transact(self, command: v2.StoreTransactV2) -> Result:
        state = self._state
        plan = Plan(state, operation := operation_in(command.operation))
        if plan.staged:
            self._check_quota(plan.staged, [], None)
            if hidden := [*filter(state.keys.is_hidden, plan.staged)]:
                self._remove_expired(hidden)
                plan = Plan(state, operation)  # That has taken the revision which the outcome names.
            self._write(plan.staged)
        return [msgpack.packb(plan.outcome)]

    def _end_numbered(self, leases: list[NumberedLease]) -> None:
        for lease in leases:
            self._state.numbered.remove(lease)
            self._state.keys.end_lease(lease.id)
        self._remove_expired(sorted(islice(self._state.keys.hidden(), MOST_ITEMS)))

    # ------------------------------------------------------------------------------------ leases

    def _grant(self, request: v1.Request, time: float) -> Result:
        if request.lease in self._state.keys.ended_leases:
            raise LeaseLost("the lease was granted before")
        lease = LeaseState(request.lease, request.ttl, time + request.ttl, PLAIN, waits=True)
        if isinstance(request, v1.StoreLockV1):
            lease.kind, lease.name, lease.limit, lease.value = LOCK, request.name, request.limit, request.value
        elif isinstance(request, v1.StoreTakeV1):
            lease.kind, lease.name = TAKE, request.queue
        else:
            lease.grant, lease.waits = (b"", b"", 0), False
        if isinstance(request, v2.StoreLockV2 | v2.StoreTakeV2):
            lease.renewed = time
        if isinstance(request, v2.StoreTakeV2):
            lease.attempts, lease.backoff = request.attempts, request.backoff
        self._state.leases.grant(lease, may_wait=getattr(request, "wait", True))
        return self._grant_of(lease)

    def _grant_of(self, lease: LeaseState) -> Result:
        if lease.grant is None or (job := self._state.leases.job_of(lease)) is None:
            return None if lease.grant is None else [*lease.grant]
        return [job.id, job.value, job.attempts + 1, *([] if lease.renewed is None else [job.error])]

    def _release(self, command: v1.StoreReleaseV1 | v2.StoreReleaseV2, outcome: Outcome, error: bytes) -> Result:
        leases = self._state.leases
        lease = leases.by_id.get(command.lease)
        if lease is None:
            with contextlib.suppress(StoreFull):
                leases.grant(LeaseState(command.lease, command.ttl, leases.time + min(command.ttl, 60), RELEASED))
        elif lease.kind != RELEASED and (TAKE, lease.name + FAILED) in self._end([lease], outcome, error):
            return [1]
        return None

    def _work(self, command: v3.StoreWorkV3) -> Result:
        work = Work(self._state, command)
        self._upgrade(3)
        result = work.run()
        if self._state.keys.ended_leases:
            self._end([])
        return result

    def _apply_format_3(self, command: v3.NewCommand) -> Result:
        schedules = self._state.schedules
        if isinstance(command, v3.StoreWorkV3):
            return self._work(command)
        if isinstance(command, v3.StoreClaimV3):
            schedules.check(command)
            self._upgrade(3)
            return [msgpack.packb(schedules.claim(command, self._write))]
        if isinstance(command, v3.StoreRestoredV3):
            self._upgrade(3)
        elif isinstance(command, v3.StoreRepairJobV3):
            self._repair_job(command, self._state.leases.time, command.prefix)
        elif isinstance(command, v3.StoreEndRunV3):
            schedules.end_run(command, self._write)
        else:
            schedules.repair(command, self._write)
        return None

    def _repair(self, command: v2.StoreRepairJobV2 | v2.StoreEndLockV2, time: float) -> None:
        if isinstance(command, v2.StoreEndLockV2):
            self._end_lock(command)
        else:
            self._repair_job(command, time)

    def _repair_job(self, command: v2.StoreRepairJobV2 | v3.StoreRepairJobV3, time: float, prefix: str = "") -> None:
        leases, jobs = self._state.leases, self._state.jobs
        if (job := jobs.get(command.job)) is None or not is_queue(prefix, job.queue):
            place = f" in the namespace {prefix.strip('/')!r}" if prefix else ""
            raise Conflict(f"there is no job {as_text(command.job)}{place}. It may be finished or deleted")
        if prefix:
            self._upgrade(3)
        if (taker := jobs.takers.get(job.id)) is None:
            jobs.remove(job.id)
        else:
            leases.finish(leases.by_id[taker])
            self._end([leases.by_id[taker]])
        if not command.delete:
            jobs.add(
                again := JobState(job.queue.removesuffix(FAILED) or job.queue, time, job.id, job.value, error=job.error)
            )
            leases.serve(TAKE, again.queue)
        leases.serve(TAKE, job.queue)

    def _end_lock(self, command: v2.StoreEndLockV2) -> None:
        holders = [each for each in self._state.leases.holders(command.name) if command.token in (each.grant or ())]
        if not holders:
            raise Conflict(f"the lock {command.name!r} has no holder with the token {as_text(command.token)}")
        self._end(holders)

    def _end(self, leases: list[LeaseState], outcome: Outcome = Outcome.UNUSED, error: bytes = b"") -> list[LineName]:
        """Returns the lines that were served."""
        state, lines = self._state, list[LineName]()
        for lease in leases:
            state.keys.end_lease(lease.id)
            lines += state.leases.end(lease, outcome, error)
        for kind, name in dict.fromkeys(lines):
            state.leases.serve(kind, name)
        # In the same step, so that a list agrees with the watches at its revision, unless very many keys end.
        self._remove_expired(list(islice(state.keys.hidden(), MOST_ITEMS)))
        return lines

    # ------------------------------------------------------------------------------------ expiry

    def next_expiry(self) -> float:
        state = self._state
        leases = min(state.leases.next_expiry(), state.numbered.next_expiry())
        return min(state.keys.next_expiry(), leases, state.schedules.next_expiry)

    def expire(self, time: float, term: int) -> None:
        state, leases = self._state, self._state.leases
        leases.term, leases.time, state.keys.time = term, time, time
        self._end(
            leases.overdue(),
            Outcome.LOST if state.format > 2 else Outcome.FAILED,
            b"" if state.format == 1 else _EXPIRED,
        )
        leases.serve_due_jobs()
        state.schedules.expire()
        if overdue := state.numbered.tick(time, term):
            self._end_numbered(overdue)

    def _remove_expired(self, keys: list[str]) -> None:
        revision = self._state.next_revision()
        self._publish([(key, revision, EXPIRED, self._state.keys.remove(key)) for key in keys])

    # ------------------------------------------------------------------------------------ queries

    def query(self, question: Query) -> Answer:
        question.validate()
        state = self._state
        match question:
            case v1.StoreGetV1():
                record = state.keys.get_plain(question.key)
                answer: Answer = [record, state.history.revision] if record else []
                return answer if isinstance(question, v2.StoreGetV2) else answer[:1]
            case v2.StoreGetsV2():
                return self._records(question.keys)
            case v1.StoreListV1() | v2.StoreJobsV2():
                return page(state, question)
            case v1.StoreWatchV1():
                return self._watch(question)
            case v1.StoreGrantV1():
                lease = state.leases.get(question.lease)
                if isinstance(question, v2.StoreEndV2) or (lease.grant is None and not lease.asked_in):
                    raise NotYet(question.lease)
                return [*(self._grant_of(lease) or [])]
            case v3.StoreJobV3() | v3.StoreSharesV3() | v3.StoreDueV3():
                return self._answer_format_3(question)
            case v1.StoreHoldersV1():
                return tokens_and_values(state.leases.holders(question.name))
            case v1.StoreLengthV1():
                return [state.jobs.count(question.queue)]
            case v1.StoreUsageV1():
                leases = len(state.leases.by_id) if state.format == 1 else state.leases.count
                return [len(state.keys.records), len(state.jobs), leases, state.size, state.quota]
            case _:
                return answer_raw(state, question, self._wait_for)

    def _answer_format_3(self, question: v3.StoreJobV3 | v3.StoreSharesV3 | v3.StoreDueV3) -> Answer:
        if isinstance(question, v3.StoreJobV3):
            return job_status(self._state, question)
        if isinstance(question, v3.StoreSharesV3):
            return shares(self._state, question)
        return self._state.schedules.when_due(question.name)

    def status_figures(self, time: float) -> Iterable[Figure]:
        return figures_of(self._state, time)

    def _records(self, keys: list[str]) -> Answer:
        answer: Answer = [self._state.history.revision]
        size = 0
        for record in map(self._state.keys.get_plain, keys):
            answer.append(record)
            if (size := size + len(record)) >= v1.ANSWER_BYTES:
                break
        return answer

    def _watch(self, question: v1.StoreWatchV1) -> Answer:
        history, prefix, without_tail = self._state.history, question.prefix, self._state.keys.without_tail

        def view(change: KeyChange) -> KeyChange:
            key, record, kind, _ = change
            return key, without_tail(record) if kind == PUT else record, kind, b""

        revision, changes = history.after(question.after, prefix, prefix + AFTER_ALL_KEYS, view)
        if revision == question.after and question.wait:
            raise self._wait_for(prefix)
        answer: Answer = [revision if changes else history.revision]
        for change in changes:
            answer += change[:3]
        return answer

    def _wait_for(self, prefix: str) -> NotYet:
        self._state.watched_lengths.add(len(prefix))
        return NotYet((prefix,), _ALL_WATCHES)

    # ------------------------------------------------------------------------------------ snapshots

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PlainStore) and self.state_digest() == other.state_digest()

    __hash__ = None  # type: ignore[assignment]

    def state_digest(self) -> object:
        return self._state.format, self._state.capture()

    def snapshot(self) -> Iterator[bytes]:
        return self._state.snapshot()

    def restore(self, state: SavedState) -> None:
        self._state = State(self.notify)
        self._state.restore(state.version, unpacked(state))
        self._note_format()


def _as_integer(key: str, value: bytes) -> int:
    number: object = None
    if len(value) <= 9:  # No integer is longer.
        try:  # noqa: SIM105  # ``suppress`` would take a tenth of an ``add``.
            number = msgpack.unpackb(value)
        except Exception:
            pass  # A client may have stored any bytes.
    if type(number) is not int:
        raise InvalidArgument(f"the key {key!r} is no counter: its value is not an integer")
    return number
