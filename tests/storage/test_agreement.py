"""What the members agree on is one record from format 6 on, and has the layouts of release 0.19.0 before that (C7)."""

import json
from random import Random

import attrs
import msgpack
import pytest

from trio_raft import IncompatibleVersion, recovery
from trio_raft._calls.versions import agreement_in, naming_code, switch_to
from trio_raft._formats import LATEST_FORMAT
from trio_raft._storage.snapshot_format import HEADER, SnapshotEncoder, SnapshotParser
from trio_raft._types.agreement import Agreement, Pause, Secret, decode_agreement, encode_agreement
from trio_raft._types.configuration import decode_configuration, encode_configuration, with_pause
from trio_raft._types.entry import BadRecord, EntryKind, make_entry
from trio_raft.abc import (
    Configuration,
    LogPosition,
    SnapshotMeta,
    StoredSnapshot,
    agreement_of,
    packed,
    unpacked,
    with_agreement,
)

MEMBERS = Configuration(("n1",), ("n2",), 7, {"n1": "a", "n2": "b"}, spares=("n2",))
SECRET = Secret(1, "5e" * 32)
OLD = Agreement(version=2, format=5, secret=SECRET, pause=Pause(2, 7), lineage="one two", guest_version=3)
NEW = attrs.evolve(OLD, format=6, code=b"\xff hashes")
LATER = LATEST_FORMAT + 1


def meta_with(agreement):
    return with_agreement(SnapshotMeta("app", LogPosition(9, 1), MEMBERS, 2, upgraded=True), agreement)


def header_of(meta):
    return msgpack.unpackb(SnapshotEncoder(meta).header()[HEADER.size :])


def entry_with(data, kind=EntryKind.NO_OP):
    return make_entry(index=7, term=1, kind=kind, data=data)


def test_the_bytes_of_the_record_are_frozen():
    assert msgpack.unpackb(encode_agreement(NEW)) == {
        "version": 2,
        "format": 6,
        "secret": {"since": 1, "digits": SECRET.digits},
        "pause": {"version": 2, "since": 7},
        "lineage": "one two",
        "guest_version": 3,
        "code": b"\xff hashes",
    }
    assert naming_code(b"x") == b"agreement \x81\xa4code\xc4\x01x"


@pytest.mark.parametrize("data", [b"", b"\x90", encode_agreement(NEW)[:-1], msgpack.packb({"code": SECRET.digits})])
def test_an_invalid_record_is_refused_without_showing_the_secret(data):
    with pytest.raises(ValueError, match="is invalid") as caught:
        decode_agreement(data)
    assert "5e5e" not in f"{caught.value} {NEW} {meta_with(NEW)}"


@pytest.mark.parametrize("number", range(1, 7))
def test_a_switch_of_each_format_is_read_back(number):
    digits = Random(0).randbytes(32).hex() if number >= 5 else ""
    expected = Agreement(version=12, format=number, secret=Secret(0, digits), code=b"hashes" if number == 6 else b"")
    assert agreement_in(entry_with(switch_to(12, number, Random(0), b"hashes")).record) == expected


def test_a_command_cannot_pass_for_a_record():
    data = naming_code(b"hashes")
    assert agreement_in(entry_with(data).record) == Agreement(code=b"hashes")
    assert agreement_in(entry_with(data, EntryKind.COMMAND).record) == Agreement()


@pytest.mark.parametrize("agreement", [OLD, NEW, attrs.evolve(NEW, code=bytes(48 << 10))], ids=["old", "new", "large"])
def test_a_header_keeps_every_fact_and_its_incarnations_name_only_members(agreement):
    parser = SnapshotParser()
    parser.feed(b"".join(SnapshotEncoder(packed(meta_with(agreement))).encode([b"state"])))
    meta = parser.check_end()
    assert (agreement_of(meta), meta.configuration.incarnations) == (agreement, MEMBERS.incarnations)


def test_a_header_has_marks_only_before_format_6():
    members = {"n1": "a", "n2": "b", "n2 (spare)": "spare"}
    new = header_of(meta_with(NEW))
    assert (decode_agreement(new["agreement"]), new["configuration"]["incarnations"]) == (NEW, members)
    old = header_of(meta_with(attrs.evolve(NEW, format=5)))
    assert "agreement" not in old
    assert old["configuration"]["incarnations"] == members | {
        "(version in force)": "2",
        "(second format)": "5",
        "(secret)": f"1 {SECRET.digits}",
        "(paused in version)": "02 7",
        "(lineage of the cluster)": "one two",
        "(version of the guest)": "3",
    }


@pytest.mark.parametrize("pause", [Pause(), Pause(2, 7), Pause(0, 3)])
@pytest.mark.parametrize("number", [1, 5, 6])
def test_a_configuration_entry_keeps_its_pause(pause, number):
    data = encode_configuration(with_pause(MEMBERS, pause), number)
    decoded = decode_configuration(entry_with(data, EntryKind.CONFIGURATION))
    assert (decoded.pause, with_pause(decoded, Pause())) == (pause, MEMBERS)
    assert (b"(paused in version)" in data) == (pause.since > 0 and number < 6)


def as_stored(meta):
    return StoredSnapshot(meta, 0, "", "").meta


@pytest.mark.parametrize("agreement", [OLD, NEW])
@pytest.mark.parametrize("saved", [lambda given: given, as_stored], ids=["given", "returned"])
def test_a_store_that_writes_all_fields_as_json_gets_no_new_one(agreement, saved):
    fields = json.loads(json.dumps(attrs.asdict(saved(packed(meta_with(agreement))))))
    names = (
        "cluster_id position configuration state_version time has_sessions upgraded lineage version_in_force "
        "guest_version has_second_format machine_format secret"
    )
    assert list(fields) == names.split()
    del fields["configuration"]["voter_sets"]
    meta = SnapshotMeta(**fields | {"configuration": Configuration(**fields["configuration"])})
    assert agreement_of(unpacked(as_stored(meta))) == agreement


def test_a_store_that_keeps_only_the_first_fields_loses_nothing_that_the_node_needs():
    given = packed(meta_with(NEW))
    meta = SnapshotMeta(given.cluster_id, given.position, given.configuration, given.state_version)
    assert agreement_of(unpacked(as_stored(meta))) == attrs.evolve(NEW, lineage="", guest_version=1)


def test_a_stored_snapshot_has_the_classes_and_marks_of_release_0_19():
    """So a store that pickles it can be upgraded and go back, also in a pause."""
    meta = as_stored(packed(meta_with(OLD)))
    marked = attrs.evolve(MEMBERS, incarnations={**MEMBERS.incarnations, "(paused in version)": "02 7"})
    assert (type(meta), meta.configuration) == (SnapshotMeta, marked)
    assert SECRET.digits not in repr(meta)


@pytest.mark.parametrize("mark", ["2", "-2 7", f"2 {1 << 64}", "two 7"])
def test_an_invalid_mark_of_a_pause_is_refused(mark):
    data = encode_configuration(attrs.evolve(MEMBERS, incarnations={"(paused in version)": mark}))
    with pytest.raises(BadRecord, match="no valid configuration"):
        decode_configuration(entry_with(data, EntryKind.CONFIGURATION))


def test_a_record_of_a_later_format_is_read_so_that_its_number_can_be_refused():
    later = {"version": 1, "format": LATER, "news": [1], "pause": {"version": 2, "since": 7, "reason": "a deploy"}}
    assert decode_agreement(msgpack.packb(later)) == Agreement(version=1, format=LATER, pause=Pause(2, 7))


def test_a_backup_of_a_later_format_is_not_restored(tmp_path):
    """Its new header would lack the fields that this release does not know."""
    backup = tmp_path / "backup"
    backup.write_bytes(b"".join(SnapshotEncoder(meta_with(attrs.evolve(NEW, format=LATER))).encode([b"state"])))
    with pytest.raises(IncompatibleVersion):
        recovery.restore_snapshot(backup, to=tmp_path / "new", node_id="n1", cluster_id="new")
    assert not list(tmp_path.rglob("*.snapshot"))
