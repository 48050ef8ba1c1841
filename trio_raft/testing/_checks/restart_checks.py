"""Checks of a restart: the server agrees with its disk, and the disk with what was durable before (E1, S1, S6).

House rule: only this module looks at a whole log, once at each start of a server.
"""

from trio_raft._types.entry import LogIndex
from trio_raft.events import SnapshotIgnored
from trio_raft.testing._checks.durable_state import DurableState
from trio_raft.testing._checks.observed_server import ObservedLife


def check_recovered(life: ObservedLife, before: DurableState | None) -> None:
    """Check that a server which has just started agrees with its disk, and that the disk has lost nothing durable.

    ``before`` is what was last known to be durable; None at the first start, or if a fault replaced the disk.
    """
    if before is not None:
        _check_disk(life, before)
    state, durable = life.server.state, life.durable
    if (state.current_term, state.voted_for) != (durable.term, durable.voted_for):
        life.fail(
            "Term and vote survive a restart (E1)",
            expected=f"the content of its disk: term {durable.term}, vote for {durable.voted_for or 'no server'}",
            seen=f"term {state.current_term}, vote for {state.voted_for or 'no server'}",
        )
    _check_log(life)
    _check_snapshot(life)
    _check_map(life)
    life.check_configuration()


def _check_log(life: ObservedLife) -> None:
    """Check that the recovered log matches the log on disk, or the snapshot if that replaces the log (N1)."""
    log, slots = life.server.state.log, life.slots
    if log.base_index > log.last_index or log.last_index != slots[-1].index:
        life.fail(
            "The log survives a restart (S1, S6, N1)",
            expected=f"the entries on its disk, up to {slots[-1]}",
            seen=f"a log that starts at {log.first_index} and ends at {log.last_index}:{log.last_term}",
        )
        return
    terms = [slot.term for slot in slots[log.base_index :]]
    found = [log.term_at(LogIndex(index)) for index in range(log.base_index, log.last_index + 1)]
    if found != terms:
        life.fail(
            "The log survives a restart (S1, S6, N1)",
            expected=f"the entries on its disk, up to {slots[-1]}, with these terms after {log.base_index}: {terms}",
            seen=f"a log that ends at {log.last_index}:{log.last_term}, with these terms: {found}",
        )
        return
    for index in range(log.memory_first, log.last_index + 1):
        entry = log.entry(LogIndex(index))
        if entry is None or entry.record != slots[index].record:
            life.fail(
                "The log survives a restart (S1, S6)", expected=f"{slots[index]} as it was created", seen=f"{entry}"
            )


def _check_snapshot(life: ObservedLife) -> None:
    """Check that the server found the newest intact snapshot, and counts only committed entries as committed."""
    server, durable = life.server, life.durable
    newest = server.snapshots.newest
    found = (newest.position.index, newest.position.term) if newest is not None else (0, 0)
    if found != (durable.snapshot.index, durable.snapshot.term):
        life.fail(
            "A start finds the newest intact snapshot (S7, N4)",
            expected=f"the snapshot up to {durable.snapshot}, which is on its disk",
            seen=f"a snapshot up to {found[0]}:{found[1]}",
        )
    for name in durable.damaged_snapshots:
        if not life.explained(SnapshotIgnored(name, "damaged")):
            life.fail(
                "A snapshot file with a final name is complete (S7)",
                expected="a complete snapshot: it is synced before its file gets the final name",
                seen=f"{name} is damaged or incomplete, and no injected fault explains it",
            )
    index, committed = server.state.commit_index, life.truth.committed
    if index >= len(committed) or life.slots[index] is not committed[index]:
        life.fail(
            "What counts as committed after a start is committed (R2, R3)",
            expected=f"a commit index of at most {committed[-1].index}, and the committed entries up to there",
            seen=f"{index}, where its log has {life.slots[index]}",
        )


def _check_disk(life: ObservedLife, before: DurableState) -> None:
    """Check that all durable writes have survived the restart, in order.  One more write may have reached the disk."""
    now, was = life.durable, before
    gone = max(now.first_write - was.first_write, 0)
    if now.first_write < was.first_write or now.history[: len(was.history) - gone] != was.history[gone:]:
        life.fail(
            "Durable writes survive a crash (S1, S4, S6)",
            expected=f"the durable writes {was.first_write} to {was.first_write + len(was.history) - 1}, of which only "
            f"the oldest may be removed: {was.describe()}",
            seen=f"other writes, {now.first_write} to {now.first_write + len(now.history) - 1}: {now.describe()}",
        )
    if now.snapshot.index < was.snapshot.index and not now.damaged_snapshots:
        life.fail(
            "A durable snapshot survives a crash (S7)",
            expected=f"the snapshot up to {was.snapshot}, or a newer one",
            seen=f"the newest snapshot on its disk covers entries up to {now.snapshot}",
        )


def _check_map(life: ObservedLife) -> None:
    saved, statement = life.durable.bootstrap, life.server.standing.bootstrap
    known = dict(saved.incarnations) if saved is not None else {}
    if saved is None and not life.server.config.join:
        known = dict([life.identity])
    if dict(statement.incarnations) != known or statement.done != (saved is not None and saved.done):
        life.fail("The map of members survives a restart (O1)", expected=f"{saved or known}", seen=f"{statement}")
