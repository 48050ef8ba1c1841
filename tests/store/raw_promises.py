"""Checks the notes of ``raw_workload``, and the native calls on the same keys, across restores.

The reference is the history of each cluster, taken from its state machines: a cluster that is lost answers no call.
A call that lasts through a restore may have its answer from the old cluster or from the new one.
"""

import math
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import groupby, pairwise

import attrs

from tests.store.promises import at_least
from tests.store.raw_workload import LEASE_TTL, POLL
from tests.store.workload import Note
from trio_raft.store import StoreMachine
from trio_raft.store._format.commands_v1 import STAMP, as_text
from trio_raft.store._format.records import PUT, as_bytes, number_of, revision_of
from trio_raft.store.raw import Record

MOST_IN_LUA = 10**14
"""Lua writes a number with 14 digits."""

LATE = 2.0
"""Seconds beyond its ttl that a numbered lease may last after an election (``docs/etcd.md``)."""


@attrs.define
class Era:
    """One cluster, from its founding, restore or recovery to the next."""

    began: float
    how: str = "found"
    machines: list[StoreMachine] = attrs.Factory(list)
    """Those of all lives of its members; or one that has applied everything."""


@attrs.frozen
class _Revision:
    number: int
    text: str
    changes: tuple[tuple[str, bytes | None], ...]


def _revisions_in(machine: StoreMachine) -> list[_Revision]:
    plain, revisions = machine._state.keys.without_tail, []
    for stamp, group in groupby(machine._state.history.changes(), key=revision_of):
        changes = [(key, as_bytes(plain(new)[STAMP.size :]) if kind == PUT else None) for key, new, kind, _ in group]
        revisions.append(_Revision(number_of(stamp), as_text(stamp), tuple(changes)))
    return revisions


class _History:
    """Of one cluster.  A *place* is a number of revisions.  The records are worked out here, from the values alone."""

    def __init__(self, era: Era, ended: float, calls: dict[str, Note]) -> None:
        self.era, self.ended = era, ended
        self.copies = [_revisions_in(machine) for machine in era.machines]
        self.revisions = max(self.copies, key=len)
        self.numbers = [1, *(revision.number for revision in self.revisions)]
        self.places = {name: at for at, each in enumerate(self.revisions, 1) for name in (each.number, each.text)}
        self.states: list[dict[str, Record]] = [{}]
        self.events: list[tuple[Record, Record | None]] = []
        self.written: dict[str, int] = {}
        """The place of each call that was applied."""
        for place, revision in enumerate(self.revisions, 1):
            self.states.append(state := dict(self.states[-1]))
            for key, value in revision.changes:
                old, new = state.pop(key, None), Record(key, b"", 0, revision.number, 0, 0)
                if value is not None:
                    if call := calls.get(value.decode(), {}):
                        self.written[call["id"]] = place
                    created, version = (old.created, old.version + 1) if old else (revision.number, 1)
                    new = state[key] = Record(key, value, created, revision.number, version, call.get("lease", 0))
                self.events.append((new, old))

    def was_there(self, began: float, ended: float) -> bool:
        return self.era.began <= ended and began < self.ended

    def places_of_range(self, note: Note) -> list[int]:
        place = 0 if note["revision"] == 1 else self.places.get(note["revision"])
        if place is None:
            return []
        records = [record for key, record in sorted(self.states[place].items()) if note["start"] <= key < note["end"]]
        return [place] if (note["records"], note["count"]) == (records, len(records)) else []

    def places_of_call(self, call: Note, end: Note) -> list[int]:
        """The places at which the call can have had this end."""
        kind, key, result = call["kind"], call["key"], end["result"]

        def is_expected(place: int) -> bool:
            record = self.states[place].get(key)
            return self.places[record.modified] == self.places.get(call["expect"]) if record else not call["expect"]

        if kind in ("get", "add"):
            wanted = None if result is None else str(result).encode()
            values = (state[key].value if key in state else None for state in self.states)
            return [place for place, value in enumerate(values) if value == wanted][: 1 if kind == "add" else None]
        if end["outcome"] == "Conflict":
            return [] if call["id"] in self.written else [at for at in range(len(self.states)) if not is_expected(at)]
        place = self.written.get(call["id"])
        is_right = place and place == self.places.get(result) and (kind != "swap" or is_expected(place - 1))
        return [place] if is_right else []

    def has_lost(self, since: int) -> bool:
        """Is this revision neither in the history, nor right after one that is?"""
        return since not in self.places and since - 1 not in self.numbers

    def gives(self, note: Note) -> bool:
        """Is this the right answer to a watch?"""
        since = note["since"]
        if note["what"] == "gone":
            following = [*self.numbers[bisect_left(self.numbers, since) :], math.inf][0]
            # An election may have moved the next revision since.
            return self.has_lost(since) and since < note["first"] <= following
        wanted = [
            (new, old if note["previous"] else None)
            for new, old in self.events
            if since <= new.modified < note["next"] and note["start"] <= new.key < note["end"]
        ]
        is_skipping = self.has_lost(since) and since < self.numbers[-1] and (wanted or note["next"] > since)
        return note["items"] == wanted and note["next"] >= since and not is_skipping


@attrs.frozen
class _Answer:
    note: Note
    since: float
    """It must show all that was acknowledged before this time."""
    time: float
    places: dict[_History, list[int]]
    is_write: bool = False


class RawRun:
    """``problems``: promise → how it was first broken.  Each check yields its problems."""

    def __init__(self, notes: list[Note], eras: list[Era]) -> None:
        self.notes = sorted(notes, key=lambda note: note["time"])
        self.calls = {note["id"]: note for note in self.all("begin")}
        ends = [*(era.began for era in eras[1:]), math.inf]
        self.histories = [_History(era, ended, self.calls) for era, ended in zip(eras, ends, strict=True)]
        self.counts = Counter(era.how for era in eras[1:])
        self.counts += Counter(f"raw {call['kind']}" for call in self.calls.values() if call.get("is_raw"))
        wrong = list(self.wrong_answers())
        checks = {
            "one change": self.check_repeats(),
            "revisions grow": self.check_growth(),
            "14 digits": (f"the revision {h.numbers[-1]}" for h in self.histories if max(h.numbers) >= MOST_IN_LUA),
            "linearizable": (problem for is_stale, problem in wrong if not is_stale),
            "caught up": (problem for is_stale, problem in wrong if is_stale),
            "raw watches": self.check_watches(),
            "lease lasts": self.check_early_ends(),
            "lease ends": self.check_late_ends(),
        }
        self.problems = {name: problem for name, check in checks.items() if (problem := next(check, None))}

    def all(self, *kinds: str) -> list[Note]:
        return [note for note in self.notes if note["what"] in kinds]

    def during(self, began: float, ended: float) -> list[_History]:
        return [history for history in self.histories if history.was_there(began, ended)]

    # ------------------------------------------------------------------------------------ revisions

    def check_repeats(self) -> Iterator[str]:
        known: dict[int, _Revision] = {}
        for history in self.histories:
            for revision in (each for copy in history.copies for each in copy):
                first = known.setdefault(revision.number, revision)
                if first != revision and not self._is_replaced_write(first, revision):
                    yield f"{first} and {revision} have the same number"

    def _is_replaced_write(self, first: _Revision, second: _Revision) -> bool:
        """The exception that ``store.raw`` names: ``recover`` has kept a write that a later leader had replaced.

        It holds only for the first cluster.  In later ones, each term has its own numbers.
        """
        founded, *later = self.histories
        is_kept = bool(later) and later[0].era.how == "recover" and second in later[0].revisions
        return is_kept and first in founded.revisions and second.text < first.text

    def check_growth(self) -> Iterator[str]:
        """What a restored cluster writes comes after all that the earlier ones wrote."""
        earlier, highest = set[str](), 0
        for history in self.histories:
            yield from (f"{after} follows {before}" for before, after in pairwise(history.numbers) if after <= before)
            # A recovery may keep writes that the old cluster had not applied.  They are older than its own.
            own = [each for each in history.revisions if each.text not in earlier and self._is_own(history, each)]
            if own and own[0].number <= highest:
                yield f"{own[0]} came after a cluster that had reached {highest}"
            earlier.update(revision.text for revision in history.revisions)
            highest = max(highest, *history.numbers)

    def _is_own(self, history: _History, revision: _Revision) -> bool:
        calls = (self.calls.get((value or b"").decode()) for _, value in revision.changes)
        return history.era.how != "recover" or any(call and call["time"] >= history.era.began for call in calls)

    # ------------------------------------------------------------------------------------ keys and watches

    def answers(self) -> Iterator[_Answer]:
        for note in self.all("range", "end"):
            if note["what"] == "range":
                places = {each: each.places_of_range(note) for each in self.during(note["began"], note["time"])}
                self.counts["stale reads" if note["since"] < note["began"] else "ranges"] += 1
                self.counts["stale reads on a new directory"] += 0 < note["since"] < note["began"]
                yield _Answer(note, note["since"], note["time"], places)
            elif (call := self.calls[note["id"]])["key"].startswith("key/") and note["outcome"] != "NoLeader":
                places = {each: each.places_of_call(call, note) for each in self.during(call["time"], note["time"])}
                is_write = call["kind"] != "get" and note["outcome"] == "done"
                yield _Answer(call | note, call["time"], note["time"], places, is_write)

    def wrong_answers(self) -> Iterable[tuple[bool, str]]:
        """Each answer takes the first place that fits, and is not before those of the answers that preceded its call.

        Yields whether it was a stale read, and the problem.
        """
        reached = {history: [(-math.inf, 0)] for history in self.histories}
        for answer in self.answers():
            is_stale, fitting = answer.since < answer.note.get("began", answer.since), {}
            for history, places in answer.places.items():
                _, least = reached[history][bisect_left(reached[history], (answer.since,)) - 1]
                if later := [place for place in places if place >= least + answer.is_write]:
                    fitting[history] = later[0]
            if not fitting:
                how = "is older than an answer before" if any(answer.places.values()) else "fits no revision after"
                yield is_stale, f"{answer.note} {how} {answer.since}"
            elif len(fitting) == 1:
                [(history, place)] = fitting.items()
                reached[history].append((answer.time, max(place, reached[history][-1][1])))

    def check_watches(self) -> Iterator[str]:
        went_on: dict[str, int] = {}
        for note in self.all("changes", "gone"):
            if not any(history.gives(note) for history in self.during(note["began"], note["time"])):
                yield f"{note} is not what the history has"
            is_first = went_on.get(note["who"]) == note["since"]
            self.counts[f"raw watch: {note['what']}{' from first_revision' * is_first}"] += 1
            went_on[note["who"]] = note.get("first", 0)

    # ------------------------------------------------------------------------------------ numbered leases

    def leases(self) -> dict[str, list[Note]]:
        """The notes of each lease that got its key, by the call that wrote it."""
        done = [note["id"] for note in self.all("end") if note["outcome"] == "done"]
        writes, notes = {self.calls[name].get("lease"): name for name in done}, defaultdict(list)
        for note in self.all("renewing", "renewed", "lease seen"):
            if note["lease"] in writes:
                notes[writes[note["lease"]]].append(note)
        return notes

    def check_early_ends(self) -> Iterator[str]:
        """A lease lasts for its ttl after a renewal, and after an outage.  A restore may lose that, or its key."""
        for write, notes in self.leases().items():
            renewed = None
            for note in notes:
                if note["what"] == "renewed":
                    renewed = note["began"]
                elif note.get("is_alive") is False and renewed is not None:
                    history, *later = self.during(renewed, note["time"])
                    if later or write not in history.written:
                        continue
                    self.counts["numbered leases ended"] += 1
                    if note["time"] < renewed + at_least(LEASE_TTL):
                        yield f"{note} was renewed at {renewed}"

    def check_late_ends(self) -> Iterator[str]:
        """Reads in short intervals under one leader prove that there was no outage."""
        for notes in self.leases().values():
            unanswered, calm = 0, list[Note]()
            for note in notes:
                # A renewal without an answer may arrive at any time.
                unanswered += {"renewing": 1, "renewed": -1}.get(note["what"], 0)
                if unanswered or not (note.get("is_alive") and note["term"]):
                    calm = []
                    continue
                if calm and (note["term"] != calm[-1]["term"] or note["time"] > calm[-1]["time"] + 3 * POLL):
                    calm = []
                calm.append(note)
                if note["began"] > calm[0]["time"] + LEASE_TTL + LATE:
                    yield f"{note} has had no renewal and no outage since {calm[0]['time']}"
