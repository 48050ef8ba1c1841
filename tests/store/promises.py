"""Checks the notes of ``workload`` against the promises of the store.

The store's own history, read at the end, is the reference.  It is checked first: it must have every revision, lead to
the final state, and agree with what each writer was told.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable
from itertools import pairwise
from typing import Any

from tests.store.workload import ATTEMPTS, BACKOFF, COUNTERS, ENDED, FAILED_QUEUE, LOCKS, QUEUE, TTL, Note
from trio_raft._server.applying.log_time import RESOLUTION, SLEW
from trio_raft.store._format.records import number_of
from trio_raft.testing import UNKNOWN, History, Model, check_linearizable

SAFE_SECONDS = (0.9 * TTL - 0.5) * 0.95
"""A worker gives up no lease sooner."""


class BrokenPromise(AssertionError):
    """``promises``: the names of all that are broken."""

    def __init__(self, problems: dict[str, str]) -> None:
        super().__init__("\n".join(f"{promise}: {problem}" for promise, problem in problems.items()))
        self.promises = set(problems)


class Key(Model[tuple[Any], tuple[str, Any, Any]]):
    """Actions: kind, value and expected value.  Values are unique, so each stands for its revision."""

    def initial(self) -> tuple[Any]:
        return (None,)

    def step(self, state: tuple[Any], action: tuple[str, Any, Any], result: Any) -> tuple[Any] | None:
        kind, value, expected = action
        if kind == "get":
            after, right = state, state[0]
        elif kind == "erase":
            after, right = (None,), True
        elif kind == "add":
            right = (state[0] or 0) + 1
            after = (right,)
        else:
            right = kind == "put" or state[0] == expected
            after = (value,) if right else state
        return after if result is UNKNOWN or result == right else None

    def only_read(self, action: tuple[str, Any, Any], result: Any) -> bool:
        return action[0] == "get" or result is False


def check_promises(notes: list[Note], known: dict[str, str] | None = None) -> Counter[str]:
    """Raises BrokenPromise, also for the ``known`` problems.  Returns how often each thing happened."""
    run = _Run(sorted(notes, key=lambda note: note["time"]))
    checks = {
        "history": run.check_history,
        "writes": run.check_writes,
        "linearizable": run.check_keys,
        "watches": run.check_watches,
        "counters": run.check_counters,
        "exclusion": run.check_exclusion,
        "tokens": run.check_tokens,
        "fencing": run.check_fencing,
        "no job lost": run.check_jobs,
        "finished once": run.check_finishes,
        "not early": run.check_delays,
        "attempts": run.check_attempts,
    }
    problems = {name: problem for name, check in checks.items() if (problem := next(iter(check()), None))}
    if problems := problems | (known or {}):
        raise BrokenPromise(problems)
    return run.counts()


class _Run:
    """Each check yields its problems."""

    def __init__(self, notes: list[Note]) -> None:
        self.notes = notes
        [self.final] = self.all("final")
        self.history = self.all("history")
        self.calls = {note["id"]: note for note in self.all("begin")}
        self.ends = {note["id"]: note for note in self.all("end")}
        self.applied = [
            (batch["revision"], self.calls[value])
            for batch in self.history
            for _, _, value in batch["changes"]
            if value in self.calls
        ]
        """The writes in the store's history, each with its revision."""
        self.holds: dict[str, dict[str, list[Note]]] = {name: {} for name in LOCKS}
        for note in self.all("held"):
            self.holds[note["lock"]].setdefault(note["token"], []).append(note)

    def all(self, what: str) -> list[Note]:
        return [note for note in self.notes if note["what"] == what]

    def applied_of(self, kind: str) -> list[tuple[str, Note]]:
        return [(revision, call) for revision, call in self.applied if call["kind"] == kind]

    def calls_of(self, kind: str, *outcomes: str | None) -> list[Note]:
        """Those with one of these outcomes.  None: without an answer."""
        calls = (call for call in self.calls.values() if call["kind"] == kind)
        return [call for call in calls if self.ends.get(call["id"], {}).get("outcome") in outcomes]

    def state_at(self, revision: str, prefix: str = "") -> dict[str, Any]:
        state = {}
        for batch in self.history:
            if batch["revision"] > revision:
                break
            for kind, key, value in batch["changes"]:
                state[key] = value
                if kind != "put":
                    del state[key]
        return {key: value for key, value in state.items() if key.startswith(prefix)}

    def counts(self) -> Counter[str]:
        counts = Counter(
            f"{call['kind']}: {self.ends[name]['outcome'] if name in self.ends else 'no answer'}"
            for name, call in self.calls.items()
        )
        counted = "batch", "resumed", "lease lost", "no job due", "counted", "prefix deleted", "listed"
        counts.update(note["what"] for note in self.notes if note["what"] in counted)
        counts["jobs delayed"] = sum(call["delay"] > 0 for _, call in self.applied_of("push"))
        counts["jobs failed"] = len({note["job"] for note in self.notes if note.get("queue") == FAILED_QUEUE})
        counts["attempts without a delivery"] = self.unseen_attempts().total()
        counts["locks held"] = sum(map(len, self.holds.values()))
        counts["jobs delivered again"] = sum(note["used"] > 0 for note in self.all("taken"))
        counts["applied without an answer"] = sum(call["id"] not in self.ends for _, call in self.applied)
        return counts

    # ------------------------------------------------------------------------------------ keys and watches

    def check_history(self) -> Iterable[str]:
        revisions = [self.final["first"], *(batch["revision"] for batch in self.history)]
        for before, after in pairwise(revisions):
            # The second half of a revision counts.
            if after <= before or int(after[17:], 16) != int(before[17:], 16) + 1:
                yield f"the revision {after} follows {before}"
        if (state := self.state_at(self.final["revision"])) != self.final["items"]:
            yield f"the changes lead to {state}, but the store has {self.final['items']}"

    def check_writes(self) -> Iterable[str]:
        revisions: dict[str, list[str]] = {}
        for revision, call in self.applied:
            revisions.setdefault(call["id"], []).append(revision)
        for name, call in self.calls.items():
            found, end = revisions.get(name, []), self.ends.get(name)
            if call["kind"] in ("get", "add", "requeue", "delete", "end lock"):
                continue
            if call.get("is_raw"):
                found = [number_of(bytes.fromhex(revision.replace("-", ""))) for revision in found]
            if len(found) > 1 or (end and found != ([end["result"]] if end["outcome"] == "done" else [])):
                yield f"{call} ended with {end}, and was applied at {found}"

    def check_keys(self) -> Iterable[str]:
        history, running = History(), {}
        applied = {call["id"] for _, call in self.applied}
        for note in self.notes:
            if note["what"] == "begin" and note["key"].startswith("key/"):
                name, kind = note["id"], note["kind"]
                # Calls without an answer make the search slow, so those that had no effect are left out.
                if name in self.ends or name in applied or kind == "add":
                    action = kind, name if kind in ("put", "swap") else None, note.get("expected")
                    running[name] = history.begin(note["who"], note["key"], action)
            elif note["what"] == "end" and note["id"] in running:
                call, kind = running[note["id"]], self.calls[note["id"]]["kind"]
                if note["outcome"] == "NoLeader":
                    call.fail()
                elif note["outcome"] != "done" and (kind, note["outcome"]) != ("swap", "Conflict"):
                    yield f"{self.calls[note['id']]} cannot end with {note['outcome']}"
                else:
                    call.complete(note["result"] if kind in ("get", "add") else note["outcome"] == "done")
        for key in history.keys():  # noqa: SIM118  # no dict
            history.begin("the end", key, ("get", None, None)).complete(self.final["items"].get(key))
        if not (verdict := check_linearizable(history, Key())):
            yield verdict.explanation

    def check_counters(self) -> Iterable[str]:
        """They count from 1 in each life, ``delete_prefix`` deletes all at once, and none outlives its ttl."""
        state, totals, deletes = dict[str, int](), Counter[tuple[str, int]](), Counter[int]()
        for batch in self.history:
            changes = [change for change in batch["changes"] if change[1].startswith(COUNTERS)]
            for kind, key, value in changes:
                before = state.pop(key, 0)
                if kind == "put":
                    state[key] = value
                    totals[key, value] += 1
                    if value != before + 1:
                        yield f"{key} went from {before} to {value} at {batch['revision']}"
            if deleted := sum(kind == "deleted" for kind, _, _ in changes):
                deletes[deleted] += 1
                if state:
                    yield f"delete_prefix left {state} at {batch['revision']}"
        if wrong := Counter((note["key"], note["total"]) for note in self.all("counted")) - totals:
            yield f"add returned sums that the history lacks: {wrong}"
        if wrong := Counter(note["keys"] for note in self.all("prefix deleted") if note["keys"]) - deletes:
            yield f"delete_prefix returned numbers that the history lacks: {wrong}"
        yield from (f"{note['keys']} outlived their ttl" for note in self.all("outlived") if note["keys"])

    def check_watches(self) -> Iterable[str]:
        matching: dict[str, list[tuple[str, list[Any]]]] = {}
        for note in self.all("batch"):
            prefix, got = note["prefix"], (note["revision"], note["changes"])
            if prefix not in matching:
                matching[prefix] = [
                    (batch["revision"], changes)
                    for batch in self.history
                    if (changes := [change for change in batch["changes"] if change[1].startswith(prefix)])
                ]
            if note["after"] is None:
                wanted = self.present_items(note)
            else:
                place = bisect_right(matching[prefix], note["after"], key=lambda batch: batch[0])
                wanted = matching[prefix][place] if place < len(matching[prefix]) else None
            if got != wanted:
                yield f"{note['who']} got {got} after {note['after']}, instead of {wanted}"

    def present_items(self, batch: Note) -> tuple[str, list[Any]]:
        state = self.state_at(batch["revision"], batch["prefix"])
        return batch["revision"], [["put", key, state[key]] for key in sorted(state)]

    # ------------------------------------------------------------------------------------ locks

    def check_exclusion(self) -> Iterable[str]:
        for name, holds in self.holds.items():
            spans = {token: (notes[0]["time"], notes[-1]["time"]) for token, notes in holds.items()}
            if name != ENDED:
                yield from _overlaps(name, spans)

    def check_tokens(self) -> Iterable[str]:
        for name, holds in self.holds.items():
            firsts = [notes[0] for notes in holds.values()]
            for token, notes in holds.items():
                if len({(note["who"], note["asked"]) for note in notes}) > 1:
                    yield f"several holders of {name} had the token {token}"
            for place, later in enumerate(firsts):
                # Holders that may overlap may learn of their grants in any order.
                since = later["time"] if LOCKS[name] == 1 and name != ENDED else later["asked"]
                for earlier in firsts[:place]:
                    if earlier["time"] < since and earlier["token"] > later["token"]:
                        yield f"{later} came after {earlier}"

    def check_fencing(self) -> Iterable[str]:
        ended = {key: b["revision"] for b in self.history for kind, key, _ in b["changes"] if kind == "expired"}
        taken_at = {call["token"]: self.ends[call["id"]]["time"] for call in self.calls_of("end lock", "done")}
        for name in LOCKS:
            spans: dict[str, tuple[str, str]] = {}
            for revision, call in self.applied_of("fenced"):
                token = call["token"]
                if call["key"] != f"fenced/{name}":
                    continue
                if ended.get(f"holder/{token}", revision) < revision:
                    yield f"{call} was applied at {revision}, after its lease had ended"
                if token in taken_at and taken_at[token] <= call["time"]:
                    yield f"{call} began after end_lock had returned, and was applied"
                if LOCKS[name] == 1 and token < max(spans, default=token):
                    yield f"{call} was applied at {revision}, after a write with the token {max(spans)}"
                spans[token] = spans.get(token, (revision,))[0], revision
            yield from _overlaps(name, spans)

    # ------------------------------------------------------------------------------------ queues

    def check_jobs(self) -> Iterable[str]:
        pushed = {call["id"] for _, call in self.applied_of("push")}
        done = {note["job"] for note in self.all("worked")} | {call["job"] for _, call in self.applied_of("finish")}
        lost = pushed - done - {call["job"] for call in self.calls_of("delete", "done", None)}
        # A cancelled push may arrive after the last job was done.
        left_over = {job for note in self.all("left over") for job in note["jobs"]}
        lost -= left_over & {call["id"] for call in self.calls_of("push", None)}
        if lost or done - pushed:
            yield f"never done: {sorted(lost)}; never pushed: {sorted(done - pushed)}"

    def check_delays(self) -> Iterable[str]:
        """A job waits for its delay, and for the backoff after each attempt, unless it is requeued."""
        requeued = {call["job"] for call in self.calls_of("requeue", "done", None)}
        failures = {(note["job"], note["attempt"]): note["time"] for note in self.all("failing")}
        for note in self.all("taken"):
            if (job := note["job"]) in requeued or note["queue"] != QUEUE:
                continue
            if note["time"] < self.calls[job]["time"] + at_least(self.calls[job]["delay"]):
                yield f"{note} came before the delay of {self.calls[job]} was over"
            failed_at = failures.get((job, note["used"]))
            if failed_at is not None and note["time"] < failed_at + at_least(BACKOFF * 2 ** (note["used"] - 1)):
                yield f"{note} came before the backoff of its failure at {failed_at} was over"

    def check_attempts(self) -> Iterable[str]:
        """Only a worker that dies or loses its lease while it accepts a job uses an attempt without a delivery.

        The notes do not show that moment, so this counts each request that can have had it.  The scene with dead
        waiters allows none.
        """
        ends, excuses = {note["id"]: note for note in self.all("taken") + self.all("not taken")}, 0
        last_notes = {note["who"]: note for note in self.notes}
        for request in self.all("asking"):
            end = ends.get(request["id"], last_notes[request["who"]])
            excuses += request["id"] not in ends or (end["what"] == "not taken" and not end["is_refused"])
            excuses += int((end["time"] - request["time"]) / SAFE_SECONDS)  # It queues again after a lost lease.
        if (unseen := self.unseen_attempts()).total() > excuses:
            yield f"attempts without a delivery: {dict(unseen)}; at most {excuses} workers were lost while accepting"
        for note in self.all("taken") + self.all("listed"):
            if note["queue"] == QUEUE and note["used"] >= ATTEMPTS:
                yield f"{note} has used all its attempts, and is not in the failed queue"

    def unseen_attempts(self) -> Counter[str]:
        """Job → by how many its attempts have exceeded its deliveries."""
        deliveries, unseen = Counter(note["job"] for note in self.all("taken")), Counter[str]()
        for note in self.all("taken") + self.all("listed"):
            used = note["used"] + ATTEMPTS * (note["queue"] == FAILED_QUEUE) + (note["what"] == "taken")
            unseen[note["job"]] = max(unseen[note["job"]], used - deliveries[note["job"]])
        return +unseen

    def check_finishes(self) -> Iterable[str]:
        finishes = Counter(call["job"] for _, call in self.applied_of("finish"))
        yield from (f"the job {job} was finished {count} times" for job, count in finishes.items() if count > 1)
        removals = finishes + Counter(call["job"] for call in self.calls_of("delete", "done"))
        yield from (f"the job {job} outlived its deletion" for job in removals if removals[job] > max(finishes[job], 1))
        if (counted := self.final["items"].get("finishes", 0)) != len(finishes):
            yield f"{len(finishes)} jobs were finished, and their counter is {counted}"


def at_least(seconds: float) -> float:
    """How long so much log time takes.  It may run fast, and a command's time is a little old."""
    return (seconds - RESOLUTION) / (1 + SLEW)


def _overlaps(lock: str, spans: dict[str, tuple[Any, Any]]) -> Iterable[str]:
    """``spans``: token → first and last moment."""
    inside: dict[str, tuple[Any, Any]] = {}
    for token, span in sorted(spans.items(), key=lambda item: item[1]):
        inside = {other: each for other, each in inside.items() if each[1] > span[0]} | {token: span}
        if len(inside) > LOCKS[lock]:
            yield f"{lock} had these holders at once: {inside}"
