"""Judges the notes of the store's users, with the checks of ``tests.store.promises``. Nothing here waits or writes.

After each fault, ``compare`` checks what can be decided while the users go on. ``check_end`` checks everything.
"""

from collections.abc import Iterable, Mapping
from itertools import pairwise
from operator import itemgetter

from tests.store.promises import BrokenPromise, _Run, check_promises
from tests.store.workload import LOCKS, Note
from tests.torture.store_load import BURST_KEYS, BURST_TOTAL

WRITES = ("put", "swap", "burst", "fenced", "push", "finish")
"""The kinds of calls that write a unique value, by which the history shows whether the store has them."""

COUNTERS = {BURST_KEYS: BURST_TOTAL, "finished": "finishes"}
"""Each write of a key with such a prefix also adds 1 to this counter."""


def compare(notes: list[Note], dumps: Mapping[str, list[Note]]) -> tuple[int, list[str]]:
    """Compare each member's history and keys with the notes from before its dump began.

    Returns how many acknowledged writes some member lacks, and the first example of each broken promise.
    """
    in_order, lost, problems = sorted(notes, key=itemgetter("time")), set[str](), dict[str, str]()
    writes = acknowledged(notes)
    for member, dump in dumps.items():
        run = _Run(in_order + dump)
        lacking = sorted(writes.keys() - {call["id"] for _, call in run.applied})
        lost.update(lacking)
        checks = {
            "lost": (f"{writes[name]} was acknowledged, but is not there" for name in lacking),
            "history": run.check_history(),
            "writes": () if lacking else run.check_writes(),
            "counted once": _check_counters(run),
            "exclusion": run.check_exclusion(),
            "tokens": run.check_tokens(),
            "fencing": run.check_fencing(),
        }
        for promise, found in checks.items():
            if promise not in problems and (problem := next(iter(found), "")):
                problems[promise] = f"{promise} ({member}): {problem}"
    return len(lost), list(problems.values())


def check_end(notes: list[Note]) -> list[str]:
    """The broken promises, after ``finish_run`` has done the remaining jobs."""
    try:
        check_promises(notes)
    except BrokenPromise as error:
        return str(error).splitlines()
    return []


def acknowledged(notes: list[Note]) -> dict[str, Note]:
    """The beginning of each acknowledged write, by its id."""
    done = {note["id"] for note in notes if note["what"] == "end" and note["outcome"] == "done"}
    begun = (note for note in notes if note["what"] == "begin" and note["kind"] in WRITES)
    return {note["id"]: note for note in begun if note["id"] in done}


def count_handovers(notes: list[Note]) -> int:
    """How often an exclusive lock went to a user who had asked for it while another user held it."""
    handovers = 0
    for name in (name for name, limit in LOCKS.items() if limit == 1):
        held = sorted(
            (note for note in notes if note["what"] == "held" and note["lock"] == name), key=itemgetter("time")
        )
        handovers += sum(old["who"] != new["who"] and new["asked"] < old["time"] for old, new in pairwise(held))
    return handovers


def _check_counters(run: _Run) -> Iterable[str]:
    """A write that was applied twice, or only in part, shows here even if its call is not in the notes yet."""
    changes = [change for batch in run.history for change in batch["changes"]]
    for prefix, counter in COUNTERS.items():
        writes = len({value for _, key, value in changes if key.startswith(prefix)})
        if (total := run.final["items"].get(counter, 0)) != writes:
            yield f"{writes} different writes have added 1 to {counter}, which is {total}"
