"""Judges the calls of a run.  Each check raises AssertionError, with a text that begins with the broken promise."""

import math
from collections import defaultdict

from trio_raft.testing import History, Model, check_linearizable

HALF_A_COMMAND = "a read has seen half a command"
NOT_LINEARIZABLE = "the history is not linearizable"
BACKWARDS = "a stale read has gone backwards"


def check(cluster):
    """Returns how often each thing happened."""
    said = cluster.said
    places = places_of_receipts(said)
    check_writes(said, places)
    check_states(said["read"], places)
    check_stale_reads(said["read"])
    check_history(said, places)
    counts = count(cluster)
    missing = [what for what, times in counts.items() if not times]
    assert not missing, f"these never happened: {missing}"
    return counts


def places_of_receipts(said):
    """Counted from 1.  A member reads its receipts after its last call, so the longest list covers all calls."""
    *shorter, receipts = sorted((each["receipts"] for each in said["receipts"]), key=len)
    assert all(each == receipts[: len(each)] for each in shorter), "the members have different receipts"
    assert len(set(receipts)) == len(receipts), "a write was applied twice"
    return {receipt: place for place, receipt in enumerate(receipts, start=1)}


def check_writes(said, places):
    for write in said["acknowledged"]:
        assert places.get(write["receipt"]) == write["count"], f"an acknowledged write is not in its place: {write}"
    for write in said["refused"]:
        assert write["receipt"] not in places, f"a refused write was applied: {write}"


def check_states(reads, places):
    for read in reads:
        assert read["length"] == read["count"], f"{HALF_A_COMMAND}: {read}"
        assert places.get(read["last"], 0) == read["count"], f"a read has seen a state that was not committed: {read}"


def check_stale_reads(reads):
    """Each shows at least what all reads of its process have shown that ended before it began."""
    newest = defaultdict(int)
    floors = {}
    for moment, number in in_order_of_time(reads):
        read = reads[number]
        if moment == "began":
            floors[number] = newest[read["process"]]
        else:
            newest[read["process"]] = max(newest[read["process"]], read["count"])
            is_in_order = read["consistency"] != "stale" or read["count"] >= floors[number]
            assert is_in_order, f"{BACKWARDS}, from {floors[number]}: {read}"


class Length(Model):
    """The state is the number of receipts.  The final list gives each write its place, which spares the search."""

    def initial(self):
        return 0

    def step(self, state, action, result):
        if self.only_read(action, result):
            return state if result == state else None
        return action if action == state + 1 else None

    def only_read(self, action, result):
        return isinstance(action, str)


def check_history(said, places):
    acknowledged = {write["receipt"]: write for write in said["acknowledged"]}
    # A write that was never applied has no place in the history.
    writes = [acknowledged.get(write["receipt"], write) for write in said["write"] if write["receipt"] in places]
    calls = writes + [read for read in said["read"] if read["consistency"] != "stale"]
    history = History()
    running = {}
    for moment, number in in_order_of_time(calls):
        call = calls[number]
        if moment == "began":
            action = call["kind"] if call["event"] == "read" else places[call["receipt"]]
            running[number] = history.begin(call["process"], "receipts", action)
        else:
            running.pop(number).complete(call["count"])
    verdict = check_linearizable(history, Length(), seconds=math.inf)
    assert verdict.outcome != "not_linearizable", f"{NOT_LINEARIZABLE}: {verdict.explanation}"
    assert verdict, verdict.explanation


def in_order_of_time(calls):
    """Yields "began" or "ended", and the number of the call.  Calls that touch count as overlapping."""
    moments = [
        (call[moment], moment, number)
        for number, call in enumerate(calls)
        for moment in ("began", "ended")
        if moment in call
    ]
    for _, moment, number in sorted(moments):
        yield moment, number


def count(cluster):
    """Has a key for all that must happen in each run."""
    said = cluster.said
    counts = cluster.faults.copy()
    counts.update(cluster.reads)
    counts["acknowledged writes"] = len(said["acknowledged"])
    counts["installed snapshots"] = len(said["installed"])
    return counts
