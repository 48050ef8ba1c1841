"""``recover`` and ``snapshot restore``: the proposed survivor, the new directory, and refusals.  Each test compares the
survivors byte for byte before and after.
"""

import itertools
import json
from pathlib import Path

import attrs
import pytest

from tests.storage.support import append, commands, entry, save
from tests.tools.faults import FailingFiles, Killed
from tests.tools.support import (
    FILES,
    MEMBERS,
    SEGMENT_BYTES,
    Reopened,
    add_snapshot,
    contents,
    flip,
    is_only_reserved,
    make_directory,
    owner,
    position,
    reopen,
    simple_directory,
    start_of,
    with_node,
)
from trio_raft import recovery
from trio_raft._cli.offline.output import survey_lines
from trio_raft._errors import (
    ConfigurationError,
    DirectoryInUse,
    DirectoryMismatch,
    IncompatibleVersion,
    LogCorrupt,
    RaftError,
    RecoveryRefused,
    SnapshotCorrupt,
    StorageError,
    StorageFull,
)
from trio_raft._recovery import rebuild
from trio_raft._recovery.rebuild import Target, recover_to, restore_to
from trio_raft._settings.config import Config
from trio_raft._storage import log_format
from trio_raft._storage.files import SECTOR_BYTES, STAGING_NAME
from trio_raft._storage.log_format import BATCH_HEADER_BYTES
from trio_raft._storage.log_segments import segment_path
from trio_raft._storage.log_store import FileLogStore
from trio_raft._transport.handshake import Handshake
from trio_raft._types.configuration import Configuration
from trio_raft._types.entry import NO_TIME, RECORD_HEADER_BYTES, EntryKind, LogIndex, Term, log_time, make_entry
from trio_raft._types.messages import Incarnation, Purpose, ServerId
from trio_raft.abc import SaveSnapshot, SaveVote, StoreIdentity


@attrs.frozen
class Place:
    """The directories of survivors, each called old…, and the path of the new directory."""

    root: Path

    @property
    def to(self) -> Path:
        return self.root / "new"

    @property
    def old(self) -> list[Path]:
        return sorted(self.root.glob("old*"))

    def target(self, *, cluster_id: str = "new") -> Target:
        return Target(directory=self.to, node_id="n9", cluster_id=cluster_id)

    def recover(
        self, *, cluster_id: str = "new", accept_data_loss: bool = True, survivor: Path | None = None
    ) -> recovery.Recovery:
        """Survey all directories."""
        before = self.image()
        try:
            return recovery.recover(
                self.old,
                to=self.to,
                node_id="n9",
                cluster_id=cluster_id,
                accept_data_loss=accept_data_loss,
                survivor=survivor,
            )
        finally:
            assert self.image() == before

    def image(self) -> dict[Path, dict[str, bytes]]:
        """The bytes of all survivors."""
        return {directory: contents(directory) for directory in self.old}

    def check_refused(self, error: type[RaftError], match: str, *, cluster_id: str = "new") -> None:
        """A recovery is refused, and nothing is created."""
        with pytest.raises(error, match=match):
            self.recover(cluster_id=cluster_id)
        self.check_nothing_made()

    def check_nothing_made(self) -> None:
        """Beside the survivors there is only the target, which is reserved and has no data (O7)."""
        assert [path for path in self.root.iterdir() if path.is_dir() and path not in self.old] == [self.to]
        assert is_only_reserved(self.to)

    def reopen(self, created: recovery.NewCluster) -> Reopened:
        """What the new node recovers."""
        return reopen(self.to, StoreIdentity(created.cluster_id, created.node_id, Incarnation("unused")))


@pytest.fixture
def place(tmp_path: Path) -> Place:
    return Place(tmp_path)


def directory_with_snapshot(directory: Path) -> Path:
    """A survivor with the entries 1 to 9, and a snapshot up to 6."""
    simple_directory(directory)
    add_snapshot(directory, 6, 1, b"state ", b"at 6")
    return directory


# ------------------------------------------------------------------------------------ the survey


def test_propose_compares_last_term_then_last_index(place: Place) -> None:
    """A log with a later last term is more up to date, even if it is shorter; in one term, the longer log is (E3)."""
    make_directory(place.root / "old1", start_of(1), [commands(1, 20, term=1)])
    make_directory(place.root / "old2", start_of(2), [commands(1, 5, term=2)])
    make_directory(place.root / "old3", start_of(9), [commands(1, 6, term=2)])
    survey = recovery.survey(place.old)
    assert [each.last for each in survey.survivors] == [position(20, 1), position(5, 2), position(6, 2)]
    assert recovery.propose(survey).directory == place.root / "old3"
    assert survey.highest_term == 9


def test_propose_counts_a_snapshot_beyond_its_log(place: Place) -> None:
    """If a snapshot ends after its log, its last entry is the server's last entry (E3, N1)."""
    simple_directory(place.root / "old1")
    make_directory(place.root / "old2", start_of(1), [commands(1, 3, term=1)])
    add_snapshot(place.root / "old2", 50, 2)
    survey = recovery.survey(place.old)
    assert [each.last for each in survey.survivors] == [position(9, 2), position(50, 2)]
    assert recovery.propose(survey).directory == place.root / "old2"


def test_propose_of_equals_takes_the_newer_snapshot_then_the_first_named(place: Place) -> None:
    """Of equally up-to-date logs the one with the newer snapshot is proposed, then the first that was named."""
    for name in ("old1", "old2"):
        simple_directory(place.root / name)
    assert recovery.propose(recovery.survey(reversed(place.old))).directory == place.root / "old2"
    add_snapshot(place.root / "old1", 6, 1)
    assert recovery.propose(recovery.survey(reversed(place.old))).directory == place.root / "old1"


def test_survey_shows_damage_and_does_not_propose_it(place: Place) -> None:
    """A damaged directory is reported with its damage, and with owner and term as far as they can be read."""
    simple_directory(place.root / "old1")
    make_directory(place.root / "old2", start_of(7), [commands(1, 40, term=7)], [SaveVote(Term(8), None)])
    flip(segment_path(place.root / "old2", 1), 2 * SECTOR_BYTES + 100)
    survey = recovery.survey(place.old)
    damaged = survey.survivors[1]
    assert isinstance(damaged.damage, LogCorrupt)
    assert (damaged.damage.path, damaged.damage.offset) == (segment_path(place.root / "old2", 1), 2 * SECTOR_BYTES)
    assert (damaged.node_id, damaged.cluster_id, damaged.last) == ("n1", "old", position(0, 0))
    assert recovery.propose(survey).directory == place.root / "old1"


def test_survey_names_damaged_snapshots(place: Place) -> None:
    """If the newest snapshot is damaged and an older one covers the log's beginning, the older one is used, and the
    damage is reported.
    """
    directory = directory_with_snapshot(place.root / "old1")
    newest = add_snapshot(directory, 8, 2)
    flip(Path(newest.name), 100)
    [survivor] = recovery.survey(place.old).survivors
    assert survivor.snapshot is not None
    assert (survivor.snapshot.index, survivor.damage) == (6, None)
    assert [type(error) for error in survivor.damaged_snapshots] == [SnapshotCorrupt]


def test_survey_of_a_snapshot_of_another_cluster(place: Place) -> None:
    """A directory with another cluster's snapshot cannot be used."""
    simple_directory(place.root / "old1")
    add_snapshot(place.root / "old1", 6, 1, cluster_id="other")
    [survivor] = recovery.survey(place.old).survivors
    assert isinstance(survivor.damage, DirectoryMismatch)
    place.check_refused(RecoveryRefused, "any of these directories")


# ------------------------------------------------------------------------------------ the new directory


def test_recovered_directory_holds_the_survivors_entries_and_state(place: Place) -> None:
    """Snapshot and entries are those of the survivor; cluster, incarnation, term and members are new."""
    directory_with_snapshot(place.root / "old1")
    make_directory(place.root / "old2", start_of(5), [commands(1, 2, term=1)], node_id="n2")
    recovered = place.recover()
    created = recovered.created
    assert recovered.survivor.directory == place.root / "old1"
    assert (created.cluster_id, created.node_id, created.term, created.last) == ("new", "n9", 6, position(9, 2))
    node = place.reopen(created)
    assert node.found.incarnation == created.incarnation
    assert created.incarnation not in MEMBERS.values()
    assert (node.found.term, node.found.voted_for) == (6, None)
    assert node.found.bootstrap is not None
    assert (node.found.bootstrap.incarnations, node.found.bootstrap.done) == ({"n9": created.incarnation}, True)
    assert (node.found.base, node.found.superseded) == (position(6, 1), False)
    assert node.commands == [(index, 2, b"command") for index in (7, 8, 9)]
    assert node.snapshot is not None
    assert (node.snapshot.meta.cluster_id, node.snapshot.position, node.state) == ("new", position(6, 1), b"state at 6")
    configuration = node.snapshot.meta.configuration
    assert (configuration.index, configuration.voters, configuration.learners) == (0, ("n9",), ())
    assert configuration.incarnations == {"n9": created.incarnation}
    assert node.snapshot.meta.state_version == 3


def test_recovered_directory_without_a_snapshot(place: Place) -> None:
    """A log that was never compacted is copied from its first entry on, across many files."""
    batches = [[commands(first, first + 4, term=1, data=b"x" * 300)] for first in range(1, 100, 5)]
    make_directory(place.root / "old1", start_of(1), *batches)
    node = place.reopen(place.recover().created)
    assert (node.found.base, node.snapshot) == (position(0, 0), None)
    assert node.commands == [(index, 1, b"x" * 300) for index in range(1, 101)]


def test_recovered_directory_of_a_snapshot_that_supersedes_its_log(place: Place) -> None:
    """If the snapshot ends after the log, only the snapshot is copied (N1)."""
    make_directory(place.root / "old1", start_of(1), [commands(1, 3, term=1)])
    add_snapshot(place.root / "old1", 50, 2, b"state")
    created = place.recover().created
    node = place.reopen(created)
    assert (created.last, node.found.base, node.found.last_index, node.state) == (
        position(50, 2),
        position(50, 2),
        51,
        b"state",
    )


def test_recovered_directory_names_no_old_member(place: Place) -> None:
    """Configurations of the old cluster are replaced by no-ops at the same indexes, with the same times (C2)."""
    kind, time = EntryKind.CONFIGURATION, log_time(5)
    old = make_entry(index=LogIndex(2), term=Term(1), kind=kind, data=b"voters: n1, n2, n3", time=time)
    make_directory(place.root / "old1", start_of(1), [append(entry(1, 1), old, entry(3, 1))])
    node = place.reopen(place.recover().created)
    assert [(each.kind, each.data, each.time) for each in node.found.tail] == [
        (EntryKind.COMMAND, b"command", NO_TIME),
        (EntryKind.NO_OP, b"", time),
        (EntryKind.COMMAND, b"command", NO_TIME),
        (EntryKind.NO_OP, (3).to_bytes(8, "little"), NO_TIME),
    ]


def test_recovered_directory_takes_entries_as_long_as_a_segment(place: Place) -> None:
    """Every entry that fitted into the survivor's files fits into the new ones, even with longer ids."""
    longest = SEGMENT_BYTES - SECTOR_BYTES - BATCH_HEADER_BYTES - RECORD_HEADER_BYTES
    make_directory(place.root / "old1", start_of(1), [commands(1, 1, term=1, data=b"x" * longest)])
    node = place.reopen(place.recover(cluster_id="new" * 300).created)
    assert node.commands == [(1, 1, b"x" * longest)]


def test_recovered_directory_is_no_old_members(place: Place) -> None:
    """Neither the old node nor the new one can open the other's directory."""
    simple_directory(place.root / "old1")
    created = place.recover().created
    for directory, identity in ((place.to, owner()), (place.root / "old1", owner("n9", cluster_id=created.cluster_id))):
        store = FileLogStore(directory, segment_bytes=SEGMENT_BYTES, files=FILES)
        with pytest.raises(DirectoryMismatch, match="cluster_id"):
            store.open(identity, memory_bytes=0)


def test_recovered_directory_shakes_hands_with_no_old_member(place: Place) -> None:
    """An old member and the new one refuse each other in the handshake, whichever side dials (W2)."""
    simple_directory(place.root / "old1")
    created = place.recover().created
    old, new = handshake("n1", "old", "aa"), handshake(created.node_id, created.cluster_id, created.incarnation)
    for dialler, listener in ((old, new), (new, old)):
        hello = dialler.hello(receiver=listener.config.node_id, purpose=Purpose.CONTROL)
        assert listener.answer(hello).refusal_code == "cluster"


def handshake(node_id: str, cluster_id: str, incarnation: str) -> Handshake:
    """The handshake of a server that has finished bootstrap."""
    members = {"n1": "host:1", "n9": "host:9"}
    return Handshake(
        config=Config(node_id=node_id, cluster_id=cluster_id, members=members, data_directory=Path("unused")),
        incarnation=Incarnation(incarnation),
        boot_id="boot",
        bootstrap_done=lambda: True,
        configuration=Configuration,
        committed_configuration=Configuration,
        commit_index=lambda: LogIndex(0),
        named_at=lambda: LogIndex(0),
    )


def test_recovered_directory_takes_more(place: Place) -> None:
    """The new node continues after the placeholders."""
    directory_with_snapshot(place.root / "old1")
    created = place.recover().created
    store = FileLogStore(place.to, segment_bytes=SEGMENT_BYTES, files=FILES)
    identity = StoreIdentity("new", ServerId("n9"), Incarnation("unused"))
    store.open(identity, memory_bytes=0, snapshot=position(6, 1))
    save(store, commands(11, 12, term=created.term))
    store.close()
    assert place.reopen(created).found.last_index == 12


def test_recovery_is_audited(place: Place) -> None:
    """The audit line has the time, the survivor, the new node, and what was accepted."""
    directory_with_snapshot(place.root / "old1")
    created = place.recover().created
    [line] = (place.to / "audit.jsonl").read_text().splitlines()
    audit = json.loads(line)
    assert (audit["action"], audit["directories"]) == ("recover", [str(place.root / "old1")])
    assert audit["when"].endswith("+00:00")
    old, new = audit["survivor"], audit["created"]
    assert (old["cluster_id"], old["node_id"], old["incarnation"], old["term"]) == ("old", "n1", "aa", 2)
    assert (old["last"], old["snapshot"]["index"]) == ({"index": 9, "term": 2}, 6)
    assert (new["cluster_id"], new["incarnation"], new["term"]) == ("new", created.incarnation, 3)
    assert new["directory"] == str(place.to)
    assert "must stay down permanently" in audit["accepted"]
    assert audit["version"] != ""


def test_recover_from_the_one_that_was_named(place: Place) -> None:
    """Another survivor than the best one can be selected; the new term is still above all others."""
    simple_directory(place.root / "old1", last=9)
    simple_directory(place.root / "old2", last=20, term=6)
    created = place.recover(survivor=place.root / "old1").created
    assert (created.last, created.term) == (position(9, 2), 7)


def test_recover_later_than_any_lost_term(place: Place, unix_time: list[int]) -> None:
    """The new term is the Unix time, because the members that are lost may have been in a later term (O2)."""
    simple_directory(place.root / "old1", last=9)
    unix_time[0] = 1_800_000_000
    assert place.recover().created.term == 1_800_000_000


def test_recover_after_a_later_term_than_the_time(place: Place, unix_time: list[int]) -> None:
    """If a survivor has seen a term after the Unix time, the new term is above that (O2)."""
    simple_directory(place.root / "old1", last=9, term=1_800_000_007)
    unix_time[0] = 1_800_000_000
    assert place.recover().created.term == 1_800_000_008


# ------------------------------------------------------------------------------------ refusals


def test_recover_needs_the_loss_accepted(place: Place) -> None:
    """Without ``accept_data_loss`` nothing is created, and the error says what may be lost."""
    simple_directory(place.root / "old1")
    with pytest.raises(RecoveryRefused, match="may be lost"):
        place.recover(accept_data_loss=False)
    place.check_nothing_made()


def test_recover_refuses_the_old_cluster_id(place: Place) -> None:
    """The id of the old cluster is refused."""
    simple_directory(place.root / "old1")
    place.check_refused(RecoveryRefused, "is the id of the old cluster", cluster_id="old")


def test_recover_refuses_different_clusters(place: Place) -> None:
    """Directories of different clusters are refused."""
    simple_directory(place.root / "old1")
    make_directory(place.root / "old2", start_of(1), [commands(1, 2, term=1)], cluster_id="other")
    place.check_refused(RecoveryRefused, "different clusters: old, other")


def test_recover_refuses_a_directory_in_use(place: Place) -> None:
    """A directory that a node has open is refused (S10)."""
    simple_directory(place.root / "old1")
    store = with_node(place.root / "old2", start_of(1))
    place.check_refused(DirectoryInUse, "in use")
    store.close()


def test_recover_keeps_nodes_from_starting_meanwhile(place: Place) -> None:
    """No node can open the survivors while they are read (S10)."""
    directory = simple_directory(place.root / "old1")
    refusals: list[DirectoryInUse] = []

    def try_to_open(_what: str, _done: int, _whole: int) -> None:
        store = FileLogStore(directory, segment_bytes=SEGMENT_BYTES, files=FILES)
        try:
            store.open(owner(), memory_bytes=0)
        except DirectoryInUse as error:
            refusals.append(error)
        finally:
            store.close()

    recover_to([directory], place.target(), accept_data_loss=True, files=FILES, progress=try_to_open)
    assert len(refusals) >= 1


def test_recover_notices_a_node_that_starts_on_a_copy(place: Place) -> None:
    """A directory without a lock file cannot be locked; if a node opens it meanwhile, the recovery is refused."""
    directory = simple_directory(place.root / "old1")
    (directory / "lock").unlink()

    def start_node(what: str, _done: int, _whole: int) -> None:
        if what == "copying entries":
            (directory / "lock").write_bytes(b"")

    with pytest.raises(DirectoryInUse, match="a node opened it"):
        recover_to([directory], place.target(), accept_data_loss=True, files=FILES, progress=start_node)
    place.check_nothing_made()


def test_recover_refuses_what_is_damaged(place: Place) -> None:
    """If all survivors are damaged or empty, nothing is created; a damaged one cannot be selected."""
    directory = simple_directory(place.root / "old1")
    flip(segment_path(directory, 1), 2 * SECTOR_BYTES + 100)
    place.check_refused(
        RecoveryRefused, "cannot recover from any of these directories. .*segment is damaged at byte 1024"
    )
    simple_directory(place.root / "old2")
    with pytest.raises(RecoveryRefused, match="cannot recover from"):
        place.recover(survivor=directory)
    with pytest.raises(RecoveryRefused, match="not one of the directories that were given"):
        place.recover(survivor=place.root)
    place.check_nothing_made()


def test_recover_refuses_a_newer_format(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    """A log of a later version is reported, and not recovered from."""
    monkeypatch.setattr(log_format, "FIRST_VERSION", 4)
    simple_directory(place.root / "old1")
    monkeypatch.undo()
    [survivor] = recovery.survey(place.old).survivors
    assert isinstance(survivor.damage, IncompatibleVersion)
    place.check_refused(RecoveryRefused, "any of these directories")


def test_recover_refuses_a_snapshot_that_is_missing(place: Place) -> None:
    """If the log begins after the only undamaged snapshot, the error names the damaged snapshot (N4)."""
    directory = make_directory(place.root / "old1", start_of(1), [commands(1, 9, term=1)])
    newest = add_snapshot(directory, 50, 2)
    store = FileLogStore(directory, segment_bytes=SEGMENT_BYTES, files=FILES)
    store.open(owner(), memory_bytes=0, snapshot=newest.position)
    save(store, SaveSnapshot(newest.position, keep=False), commands(51, 52, term=2))
    store.close()
    add_snapshot(directory, 6, 1)
    flip(Path(newest.name), 100)
    survey = recovery.survey(place.old)
    [survivor] = survey.survivors
    assert isinstance(survivor.damage, SnapshotCorrupt)
    # Reported once, though it is the problem of both the log and the snapshots.
    assert len([line for line in survey_lines(survey) if "DAMAGED" in line]) == 1
    assert (survivor.damage.path, survivor.damage.offset) == (Path(newest.name), 0)
    with pytest.raises(SnapshotCorrupt, match="the checksum of its header is wrong"):
        recovery.inspect_log(directory)
    # If the log is damaged too, the error names the log.
    flip(segment_path(directory, 1), 2 * SECTOR_BYTES + 100)
    with pytest.raises(LogCorrupt):
        recovery.inspect_log(directory)
    place.check_refused(RecoveryRefused, "any of these directories")


def test_recover_refuses_a_place_that_is_taken(place: Place) -> None:
    """A directory keeps its content.  No node starts on it, since that content is no node's data (O7)."""
    simple_directory(place.root / "old1")
    (place.to / "other").mkdir(parents=True)
    with pytest.raises(RecoveryRefused, match="exists already"):
        place.recover()
    (place.to / "other").rmdir()
    place.check_nothing_made()


def test_recover_refuses_a_place_inside_a_survivor(place: Place) -> None:
    """The new directory must not be inside a survivor, not even through a link."""
    directory = simple_directory(place.root / "old1")
    (place.root / "link").symlink_to(directory)
    before = place.image()
    for to in (directory / "new", place.root / "link" / "new"):
        with pytest.raises(RecoveryRefused, match="must not be changed"):
            recovery.recover([directory], to=to, node_id="n9", cluster_id="new", accept_data_loss=True)
    assert place.image() == before


def test_recover_refuses_what_makes_no_sense(place: Place) -> None:
    """Empty ids, a wrong address and missing directories are refused, each with its name."""
    directory = simple_directory(place.root / "old1")
    for change, key in (
        ({"node_id": ""}, "node_id"),
        ({"cluster_id": ""}, "cluster_id"),
        ({"address": "nowhere"}, "address"),
        ({"directory": place.root / "missing" / "new"}, "does not exist"),
    ):
        target = attrs.evolve(place.target(), **change)
        with pytest.raises(ConfigurationError, match=key):
            recover_to([directory], target, accept_data_loss=True, files=FILES)
    empty = place.root / "old-empty"
    empty.mkdir()
    for directories in ([], [place.root / "missing"], [directory, empty]):
        with pytest.raises(ConfigurationError, match=r"no directory|does not exist|has no log"):
            recover_to(directories, place.target(), accept_data_loss=True, files=FILES)
    place.check_nothing_made()


# ------------------------------------------------------------------------------------ crashes and full disks


@pytest.mark.slow
def test_recover_killed_at_any_point(place: Place) -> None:
    """After a kill at any point, the target is complete, or is reserved and takes the same command again (O7).

    Only a kill before the reservation leaves it empty.  The survivors are unchanged.
    """
    directory = directory_with_snapshot(place.root / "old1")
    before = place.image()
    states: list[str] = []
    for number in range(200):
        files = FailingFiles()
        files.killed_before(number)
        target = attrs.evolve(place.target(), directory=place.root / f"new{number}")
        try:
            recover_to([directory], target, accept_data_loss=True, files=files)
        except Killed:
            names = {path.name for path in target.directory.glob("*")}
            states.append("reserved" if STAGING_NAME in names else "complete" if names else "empty")
        else:
            break
        if states[-1] != "complete":
            recover_to([directory], target, accept_data_loss=True, files=FILES)
        report = recovery.inspect_log(target.directory, verify=True)
        assert (report.last, report.members_confirmed) == (position(10, 3), True)
        assert (target.directory / "audit.jsonl").exists()
    assert [state for state, _ in itertools.groupby(states)] == ["empty", "reserved", "complete"]
    assert states.count("empty") <= 4
    assert place.image() == before


def test_recover_makes_everything_durable_before_a_node_may_start(place: Place) -> None:
    """The files and their names are durable before the reservation goes (S7)."""
    directory = directory_with_snapshot(place.root / "old1")
    files = FailingFiles()
    recover_to([directory], place.target(), accept_data_loss=True, files=files)
    end = files.operations.index(f"remove_directory {STAGING_NAME}")
    assert files.operations.index("sync audit.jsonl") < files.operations.index("rename audit.jsonl") < end
    assert files.operations[end - 1] == files.operations[end + 1] == "sync_directory new"


@pytest.mark.slow
def test_recover_on_a_full_disk(place: Place) -> None:
    """On a full disk, at any write, the error names a file, and no data is left behind."""
    directory = directory_with_snapshot(place.root / "old1")
    place.check_refused(RecoveryRefused, "is the id of the old cluster", cluster_id="old")
    before = place.image()
    named: list[Path] = []
    for number in range(200):
        files = FailingFiles()
        files.full_before(number)
        try:
            recover_to([directory], place.target(), accept_data_loss=True, files=files)
        except (StorageFull, StorageError) as error:
            named.append(error.path)
            place.check_nothing_made()
        else:
            break
    assert len(named) > 10
    assert {path.parent for path in named} == {place.to, place.to / STAGING_NAME}
    assert place.image() == before


def test_recover_interrupted_leaves_nothing(place: Place) -> None:
    """Ctrl-C during the copy removes all data that was written."""
    directory = directory_with_snapshot(place.root / "old1")

    def interrupt(what: str, _done: int, _whole: int) -> None:
        if what == "copying entries":
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        recover_to([directory], place.target(), accept_data_loss=True, files=FILES, progress=interrupt)
    place.check_nothing_made()


# ------------------------------------------------------------------------------------ restoring a snapshot


def test_restore_twice(place: Place, unix_time: list[int]) -> None:
    """A snapshot that is restored again later begins in a later term than the first time (O2)."""
    directory_with_snapshot(place.root / "old1")
    recovery.save_snapshot(place.root / "old1", place.root / "saved", accept_data_loss=True)
    terms: list[int] = []
    for unix_time[0] in (1_800_000_000, 1_800_000_100):
        to = place.root / f"new{unix_time[0]}"
        restored = recovery.restore_snapshot(place.root / "saved", to=to, node_id="n9", cluster_id="new")
        terms.append(restored.created.term)
    assert terms == [1_800_000_000, 1_800_000_100]


def test_restore_makes_a_cluster_of_the_state(place: Place) -> None:
    """The state is that of the snapshot; cluster, incarnation, term and members are new."""
    directory = directory_with_snapshot(place.root / "old1")
    recovery.save_snapshot(directory, place.root / "saved", accept_data_loss=True)
    saved = (place.root / "saved").read_bytes()
    restored = recovery.restore_snapshot(place.root / "saved", to=place.to, node_id="n9", cluster_id="new")
    assert (restored.snapshot.index, restored.created.term, restored.created.last) == (6, 2, position(6, 1))
    node = place.reopen(restored.created)
    assert (node.state, node.found.base, node.found.last_index) == (b"state at 6", position(1_000_006, 1), 1_000_006)
    assert (node.found.term, node.found.voted_for, node.found.superseded) == (2, None, False)
    assert node.found.bootstrap is not None
    assert node.found.bootstrap.incarnations == {"n9": restored.created.incarnation}
    assert (place.root / "saved").read_bytes() == saved
    audit = json.loads((place.to / "audit.jsonl").read_text())
    assert (audit["action"], audit["snapshot"]["cluster_id"], audit["snapshot"]["index"]) == ("restore", "old", 6)


def test_restore_refuses_bad_input(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    """A damaged, newer or missing snapshot and the id of the old cluster are refused, and nothing is created."""
    path = Path(add_snapshot(simple_directory(place.root / "old1"), 6, 1, b"state").name)
    whole = path.read_bytes()
    cases: list[tuple[bytes, type[RaftError], str]] = [
        (whole[:-1], SnapshotCorrupt, "ends in the middle"),
        (whole[:-30] + bytes([whole[-30] ^ 1]) + whole[-29:], SnapshotCorrupt, "damaged at byte"),
        (b"", SnapshotCorrupt, "ends in the middle"),
        (whole + b"!", SnapshotCorrupt, "after its end"),
        (whole, RecoveryRefused, "is the id of the old cluster"),
    ]
    for content, error, match in cases:
        (place.root / "file").write_bytes(content)
        with pytest.raises(error, match=match):
            restore_to(place.root / "file", place.target(cluster_id="old"), files=FILES)
        assert (place.root / "file").read_bytes() == content
    with pytest.raises(ConfigurationError, match="does not exist"):
        restore_to(place.root / "missing", place.target(), files=FILES)
    place.check_nothing_made()


# ------------------------------------------------------------------------------------ rare cases


def test_recover_log_of_several_segments(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A log that needs several writes and several new segments is copied completely."""
    monkeypatch.setattr(rebuild, "COPY_BYTES", 3000)
    monkeypatch.setattr(rebuild, "MAX_SEGMENT_HEADER_BYTES", 0)
    data = b"x" * 2000
    make_directory(tmp_path / "old", start_of(1), *([commands(index, index, term=1, data=data)] for index in (1, 2, 3)))
    place = Place(tmp_path)
    place.recover()
    assert len(recovery.inspect_log(place.to).segments) == 3
    assert reopen(place.to, owner("n9", cluster_id="new")).commands == reopen(place.old[0], owner()).commands


def test_recover_checks_its_own_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A copy that lacks entries never becomes the new directory."""

    def copy_nothing(*_: object, **__: object) -> None:
        pass

    monkeypatch.setattr(rebuild, "_append", copy_nothing)
    simple_directory(tmp_path / "old")
    place = Place(tmp_path)
    with pytest.raises(AssertionError, match="the new directory has"):
        place.recover()
    place.check_nothing_made()


def test_begin_cluster_without_an_id(tmp_path: Path) -> None:
    """An empty id is refused before anything is created."""
    with pytest.raises(ConfigurationError, match="cluster_id: must not be empty"):
        rebuild.begin_cluster(tmp_path / "new", node_id="n1", cluster_id="", files=FILES)
    assert not (tmp_path / "new").exists()
