"""The invariants of snapshots: each one finds a deliberate violation, and none complains about a correct install."""

from collections.abc import Callable

import attrs
import pytest

from tests.simulation.observed_servers import N1, N2, N3, Bench, make_bench
from tests.tasks.parts import make_config
from trio_raft._types.entry import LogIndex, Term
from trio_raft._types.messages import InstallSnapshot, InstallSnapshotReply, SnapshotStatus
from trio_raft.abc import Configuration, LogPosition, SavedState, SaveSnapshot, SnapshotMeta, StoredSnapshot
from trio_raft.testing._checks.durable_state import LogStartsAfter
from trio_raft.testing._checks.snapshot_checks import INSTALLS_IN_A_ROW

POINT = LogPosition(LogIndex(3), Term(1))
"""The last committed entry in these tests."""

SIZE = 100


def snapshot_up_to(index: int, term: int = 1) -> StoredSnapshot:
    configuration = Configuration((N1, N2, N3), (), LogIndex(0), {})
    point = LogPosition(LogIndex(index), Term(term))
    meta = SnapshotMeta(make_config(N1).cluster_id, point, configuration, 1)
    return StoredSnapshot(meta, SIZE, "ab", "the snapshot")


async def set_stage_with_commands() -> Bench:
    """n1 leads term 1, and its no-op and two commands are committed; n3 has no entries."""
    bench = await make_bench()
    bench.settle_in()
    for _ in range(2):
        bench[N1].proposals.submit_nowait(b"a command")
    bench.sync(N1)
    bench.replicate(N1, N2)
    return bench


def receive(bench: Bench, index: int = POINT.index) -> None:
    """The leader has offered a snapshot to n3, and it is durable there."""
    bench.disks[N3].snapshot = LogPosition(LogIndex(index), Term(1))
    bench.invariants.watch_send(N1, offer(index), N3)


def offer(index: int) -> InstallSnapshot:
    return InstallSnapshot(Term(1), N1, "t", LogIndex(index), Term(1), "ab", SIZE, 0, b"")


def installed() -> InstallSnapshotReply:
    return InstallSnapshotReply(Term(1), SnapshotStatus.INSTALLED, SIZE)


def restore(bench: Bench, index: int, digest: str | None = None) -> None:
    state = SavedState(LogIndex(index), Term(1), 1, iter(()))
    bench.invariants._checks[N3].snapshots.restored(type(bench.machines[N3]), state, digest)


@pytest.mark.real_clock
async def test_install_is_left_alone() -> None:
    """A correct install violates nothing (N8, S7)."""
    bench = await set_stage_with_commands()
    receive(bench)
    bench[N3].accept_leader(Term(1), N1)
    bench[N3].snapshots.install(snapshot_up_to(3))
    bench.sync(N3)
    bench.invariants.watch_send(N3, installed())
    restore(bench, 3)
    bench[N3].note_restored(LogIndex(3))
    bench[N1].require_leadership().followers[N3].progress.match_index = LogIndex(3)
    bench[N1].advance_commit()
    bench.invariants.sweep()
    assert bench[N3].state.log.base_index == 3
    assert bench.violation == ""


@pytest.mark.real_clock
async def test_log_that_begins_with_a_later_segment_is_left_alone() -> None:
    """The disk may still hold any part of a compacted log, if a snapshot covers the rest (S6, S7)."""
    bench = await set_stage_with_commands()
    bench.disks[N1].snapshot = POINT
    for entry in range(1, 4):
        bench.give(N1, bench.entry(N1, entry)) if entry > 1 else None
    bench[N1].note_applied(LogIndex(3))
    bench[N1].snapshots.note_taken(snapshot_up_to(3), 0.1)
    bench[N1].state.log.compact(LogIndex(2))
    bench[N1].journal.compact(LogIndex(2))
    bench.sync(N1)
    assert bench.violation == ""


# ---------------------------------------------------------------------------------------------- the violations

Deed = Callable[[Bench], object]


def cut_without_snapshot(bench: Bench) -> None:
    bench[N1].journal.compact(LogIndex(1))


def segments_gone_without_snapshot(bench: Bench) -> None:
    bench.disks[N1].cut_up_to = 2
    bench.sync(N1)


def snapshot_of_what_is_not_committed(bench: Bench) -> None:
    bench.disks[N1].snapshot = LogPosition(LogIndex(4), Term(1))
    bench.sync(N1)


def snapshot_that_vanishes(bench: Bench) -> None:
    bench.disks[N1].snapshot = POINT
    bench.sync(N1)
    bench.disks[N1].snapshot = LogPosition(LogIndex(2), Term(1))
    bench.sync(N1)


def taken_and_not_durable(bench: Bench) -> None:
    bench[N1].snapshots.note_taken(snapshot_up_to(3), 0.1)


def taken_with_a_later_configuration(bench: Bench) -> None:
    bench.disks[N1].snapshot = POINT
    taken = snapshot_up_to(3)
    configuration = attrs.evolve(taken.meta.configuration, index=LogIndex(4))
    bench[N1].snapshots.note_taken(attrs.evolve(taken, meta=attrs.evolve(taken.meta, configuration=configuration)), 0.1)


def install_of_what_is_not_whole(bench: Bench) -> None:
    receive(bench)
    bench.disks[N3].damaged_snapshots.append("snapshot-3")
    bench[N3].snapshots.install(snapshot_up_to(3))


def install_before_it_is_durable(bench: Bench) -> None:
    bench[N3].snapshots.install(snapshot_up_to(3))


def install_at_commit(bench: Bench) -> None:
    bench.disks[N2].snapshot = POINT
    bench[N2].journal.save_snapshot(LogPosition(LogIndex(1), Term(1)), keep=True)


def install_keeps_what_is_not_there(bench: Bench) -> None:
    receive(bench)
    bench[N3].journal.save_snapshot(POINT, keep=True)


def install_changes_memory_alone(bench: Bench) -> None:
    receive(bench)
    bench[N3].journal.save_snapshot = lambda *_, **__: 0  # type: ignore[method-assign]
    bench[N3].snapshots.install(snapshot_up_to(3))


def installed_before_the_marker(bench: Bench) -> None:
    receive(bench)
    bench[N3].snapshots.install(snapshot_up_to(3))
    bench.invariants.watch_send(N3, installed())


def installed_without_an_offer(bench: Bench) -> None:
    bench.invariants.watch_send(N3, installed())


def restore_of_a_foreign_state(bench: Bench) -> None:
    receive(bench)
    bench[N3].snapshots.install(snapshot_up_to(3))
    restore(bench, 3, digest="of nobody's state")


def restore_backwards(bench: Bench) -> None:
    receive(bench)
    bench[N3].snapshots.install(snapshot_up_to(3))
    restore(bench, 3)
    restore(bench, 2)


def restore_skipped(bench: Bench) -> None:
    receive(bench)
    bench[N3].snapshots.install(snapshot_up_to(3))
    bench[N3].note_restored(LogIndex(3))


def base_of_another_term(bench: Bench) -> None:
    receive(bench)
    bench[N3].snapshots.install(snapshot_up_to(3))
    bench[N3].state.log.base_term = Term(0)
    bench.invariants.sweep()


def installs_for_ever(bench: Bench) -> None:
    for index in range(4, 5 + INSTALLS_IN_A_ROW):
        bench[N1].proposals.submit_nowait(b"a command")
        bench.sync(N1)
        bench.replicate(N1, N2)
        receive(bench, index)
        bench[N3].snapshots.install(snapshot_up_to(index))
        bench.sync(N3)
        restore(bench, index)
        bench[N3].note_restored(LogIndex(index))


def marker_of_what_is_not_committed(bench: Bench) -> None:
    bench.disks[N3].write(SaveSnapshot(snapshot_up_to(9).position, keep=False))
    bench.sync(N3)


def marker_discards_a_matching_log(bench: Bench) -> None:
    bench.disks[N2].write(SaveSnapshot(POINT, keep=False))
    bench.sync(N2)


def log_starts_after_the_committed(bench: Bench) -> None:
    bench.disks[N3]._news.append(LogStartsAfter(9))
    bench.sync(N3)


def install_of_what_is_not_committed(bench: Bench) -> None:
    bench[N3].snapshots.install(snapshot_up_to(9))


def taken_in_another_term(bench: Bench) -> None:
    bench[N1].snapshots.note_taken(snapshot_up_to(3, term=2), 0.1)


def restore_of_what_is_not_committed(bench: Bench) -> None:
    restore(bench, 9)


DEEDS: list[tuple[Deed, str]] = [
    (cut_without_snapshot, "A snapshot is durable before the log is compacted (S7, N8)"),
    (segments_gone_without_snapshot, "A snapshot is durable before the log is compacted (S6, S7)"),
    (snapshot_of_what_is_not_committed, "A snapshot covers only committed entries"),
    (snapshot_that_vanishes, "A server's newest snapshot never gets older"),
    (taken_and_not_durable, "A snapshot is durable before it is used"),
    (taken_with_a_later_configuration, "A snapshot contains the configuration of its last entry (N6)"),
    (install_of_what_is_not_whole, "Only a complete snapshot is installed (N5)"),
    (install_before_it_is_durable, "A snapshot is durable before it is installed"),
    (install_at_commit, "A snapshot at or below the commit index changes nothing (N2)"),
    (install_keeps_what_is_not_there, "A snapshot keeps the log only if the log holds its last entry (N1)"),
    (install_changes_memory_alone, "The log in memory and the journal agree (S5, N8)"),
    (installed_before_the_marker, "A message leaves only after the state that it promises is durable (N8)"),
    (installed_without_an_offer, "INSTALLED answers an offered snapshot (N5)"),
    (restore_of_a_foreign_state, "A snapshot holds the state after its last entry"),
    (restore_backwards, "A restore moves forward, to a committed index (N3)"),
    (restore_skipped, "The state machine received every command up to the applied index"),
    (base_of_another_term, "The term before the first entry of the log is known (R9)"),
    (installs_for_ever, "After an install, a follower catches up from the log (N7)"),
    (marker_of_what_is_not_committed, "A snapshot covers only committed entries"),
    (marker_discards_a_matching_log, "a marker that discards the log"),
    (log_starts_after_the_committed, "Only committed entries are compacted (S7)"),
    (install_of_what_is_not_committed, "A snapshot covers only committed entries"),
    (taken_in_another_term, "A snapshot covers only committed entries"),
    (restore_of_what_is_not_committed, "A snapshot covers only committed entries"),
]


@pytest.mark.real_clock
@pytest.mark.parametrize(("deed", "rule"), DEEDS, ids=[deed.__name__ for deed, _ in DEEDS])
async def test_violation_is_found(deed: Deed, rule: str) -> None:
    """Each violation of a rule for snapshots is found (N1, N2, N3, N5, N6, N7, N8, R9, S7)."""
    bench = await set_stage_with_commands()
    bench[N3].accept_leader(Term(1), N1)
    bench.sync(N3)
    assert bench.violation == ""
    deed(bench)
    assert rule in bench.violation
