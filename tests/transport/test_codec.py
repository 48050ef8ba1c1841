"""Frames: golden bytes, round trips, every way to be malformed, and every way to be cut up.

``raw_frame`` builds frames that no honest peer sends, with a checksum that fits, so that each test reaches the check
that it is about.
"""

import itertools
import math
import struct
import tracemalloc
import zlib
from typing import Any

import attrs
import hypothesis
import hypothesis.strategies as st
import msgpack
import pytest

from tests.golden.frames import DIRECTORY, MESSAGES, REQUEST_ID, golden
from trio_raft._errors import ProtocolError
from trio_raft._transport.frames import (
    HANDSHAKE_HEADER_BYTES,
    MAGIC,
    MAX_HEADER_BYTES,
    MESSAGE_TYPES,
    Frame,
    FrameDecoder,
    UnknownFrame,
    encode_frame,
)
from trio_raft._types.entry import MAX_ENTRIES, Entry, EntryKind, make_entry
from trio_raft._types.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapStatement,
    Heartbeat,
    HeartbeatReply,
    HelloReply,
    Incarnation,
    InstallSnapshot,
    InstallSnapshotReply,
    JoinReply,
    LogIndex,
    Message,
    Rejection,
    RequestVote,
    ServerId,
    SnapshotStatus,
    Term,
)

TYPE_NUMBERS = {message_class: number for number, message_class in MESSAGE_TYPES.items()}

HEARTBEAT: dict[str, Any] = {"term": 3, "leader": "n1", "round": 0}
HEARTBEAT_REPLY: dict[str, Any] = {"term": 3, "round": 0, "ready": True, "lease_promise": 0.0}
APPEND_ENTRIES: dict[str, Any] = {
    "term": 3,
    "leader": "n1",
    "prev_log_index": 5,
    "prev_log_term": 2,
    "leader_commit": 5,
}
REPLY: dict[str, Any] = {"term": 3, "success": True, "match_index": 5, "rejection": ""}


def raw_frame(
    message_type: int,
    header: bytes,
    body: bytes = b"",
    *,
    magic: bytes = MAGIC,
    version: int = 1,
    flags: int = 0,
    group: int = 0,
    request_id: int = 1,
    header_length: int | None = None,
    body_length: int | None = None,
) -> bytes:
    """Return a frame with these fields and a matching checksum."""
    fixed = struct.pack(
        "<4sBBHIQII",
        magic,
        version,
        message_type,
        flags,
        group,
        request_id,
        len(header) if header_length is None else header_length,
        len(body) if body_length is None else body_length,
    )
    return fixed + struct.pack("<I", zlib.crc32(fixed + header)) + header + body


def frame_of(message_class: type[Message], fields: object, body: bytes = b"") -> bytes:
    """A frame of that type whose header is any msgpack value."""
    return raw_frame(TYPE_NUMBERS[message_class], msgpack.packb(fields), body)


def decode(data: bytes, *, max_body: int = 1 << 20) -> Frame | UnknownFrame | None:
    """The first frame of these bytes."""
    decoder = FrameDecoder(peer="n2", max_body=max_body)
    decoder.feed(data)
    return decoder.next_frame()


def decode_message(data: bytes) -> Message:
    """The message of a valid frame."""
    frame = decode(data)
    assert isinstance(frame, Frame)
    return frame.message


def drain(decoder: FrameDecoder) -> list[Frame | UnknownFrame]:
    """All whole frames that the decoder holds."""
    frames: list[Frame | UnknownFrame] = []
    while (frame := decoder.next_frame()) is not None:
        frames.append(frame)
    return frames


def refusal(data: bytes, *, max_body: int = 1 << 20) -> str:
    """Why these bytes are refused."""
    with pytest.raises(ProtocolError) as caught:
        decode(data, max_body=max_body)
    assert caught.value.peer == "n2"
    return caught.value.reason


def entry(index: int, term: int, kind: EntryKind = EntryKind.COMMAND, data: bytes = b"x") -> Entry:
    return make_entry(index=LogIndex(index), term=Term(term), kind=kind, data=data)


# ------------------------------------------------------------------------------------------------ golden


@pytest.mark.parametrize("name", MESSAGES)
def test_encode_golden_frame(name: str) -> None:
    """Encoding a message gives the bytes that the last release reads."""
    file = f"{name}_sent" if (DIRECTORY / f"{name}_sent.hex").exists() else name
    assert encode_frame(MESSAGES[name], request_id=REQUEST_ID) == golden(file)


@pytest.mark.parametrize("file", sorted(path.stem for path in DIRECTORY.iterdir()))
def test_decode_golden_frame(file: str) -> None:
    """Decoding the bytes of version 1 gives the message that was encoded, its request id and its size."""
    data = golden(file)
    frame = decode(data)
    assert isinstance(frame, Frame)
    expected = MESSAGES[file.removesuffix("_all_fields").removesuffix("_sent")]
    if isinstance(expected, AppendEntries):
        assert isinstance(frame.message, AppendEntries)
        assert list(frame.message.entries) == list(expected.entries)
        assert frame.message.prev_log_index == expected.prev_log_index
        assert frame.message.leader_commit == expected.leader_commit
    else:
        assert frame.message == expected
    assert (frame.request_id, frame.size) == (REQUEST_ID, len(data))


def test_golden_frames_cover_every_type() -> None:
    """There is a golden frame for each type that version 1 knows, each under its own number."""
    assert {type(message) for message in MESSAGES.values()} == set(MESSAGE_TYPES.values())
    numbers = {type(message): golden(name)[5] for name, message in MESSAGES.items()}
    assert numbers == TYPE_NUMBERS


# ------------------------------------------------------------------------------------------- round trips

numbers = st.integers(0, (1 << 63) - 1)
ids = st.text(max_size=20).filter(str.isprintable)
plain_messages = st.one_of(
    st.builds(
        RequestVote,
        term=numbers,
        candidate=ids,
        last_log_index=numbers,
        last_log_term=numbers,
        pre_vote=st.booleans(),
    ),
    st.builds(AppendEntriesReply, term=numbers, success=st.just(True), match_index=numbers),
    st.builds(
        AppendEntriesReply,
        term=numbers,
        success=st.just(False),
        match_index=numbers,
        rejection=st.sampled_from(Rejection),
        conflict_index=numbers,
        conflict_term=numbers,
    ),
    st.builds(
        HeartbeatReply,
        term=numbers,
        round=numbers,
        ready=st.booleans(),
        lease_promise=st.floats(allow_nan=False, allow_infinity=False),
    ),
    st.builds(
        InstallSnapshotReply,
        term=numbers,
        status=st.sampled_from(SnapshotStatus),
        offset=numbers,
        reason=ids,
        is_busy=st.booleans(),
    ),
    st.builds(
        BootstrapStatement,
        incarnations=st.dictionaries(ids, ids, max_size=5),
        done=st.booleans(),
    ),
)


@st.composite
def append_entries(draw: st.DrawFn) -> AppendEntries:
    """A request that a correct leader can send."""
    prev_index = draw(st.integers(0, 1 << 40))
    terms = sorted(draw(st.lists(st.integers(0, 1 << 40), min_size=2, max_size=8)))
    entries = [
        entry(
            prev_index + offset,
            term,
            draw(st.sampled_from([EntryKind.COMMAND, EntryKind.NO_OP, EntryKind.CONFIGURATION])),
            draw(st.binary(max_size=40)),
        )
        for offset, term in enumerate(terms[1:-1], start=1)
    ]
    return AppendEntries(
        term=Term(terms[-1]),
        leader=ServerId(draw(ids)),
        prev_log_index=LogIndex(prev_index),
        prev_log_term=Term(terms[0]),
        leader_commit=LogIndex(draw(numbers)),
        entries=entries,
    )


@st.composite
def install_snapshots(draw: st.DrawFn) -> InstallSnapshot:
    """A piece, or a question without data, that a correct leader can send."""
    data = draw(st.binary(max_size=100))
    offset = draw(st.integers(0, 1 << 40))
    return InstallSnapshot(
        term=Term(draw(numbers)),
        leader=ServerId(draw(ids)),
        transfer=draw(ids),
        last_included_index=LogIndex(draw(numbers)),
        last_included_term=Term(draw(numbers)),
        digest=draw(ids),
        total=offset + len(data) + draw(st.integers(0, 1 << 40)),
        offset=offset,
        data=data,
    )


any_message = st.one_of(plain_messages, append_entries(), install_snapshots())


@hypothesis.settings(max_examples=100)  # There are many kinds of messages.
@hypothesis.given(message=any_message, request_id=st.integers(0, (1 << 64) - 1))
def test_round_trip_any_message(message: Message, request_id: int) -> None:
    """Decoding returns the encoded message, for any message that a server can make."""
    data = encode_frame(message, request_id=request_id)
    assert decode(data) == Frame(request_id, message, len(data))


@hypothesis.given(
    messages=st.lists(any_message, min_size=1, max_size=4),
    cuts=st.lists(st.integers(0, 4000), max_size=12),
)
def test_decoder_any_cuts(messages: list[Message], cuts: list[int]) -> None:
    """A stream of frames gives the same messages in the same order, however it is split on the way (W1)."""
    stream = b"".join(encode_frame(message, request_id=number) for number, message in enumerate(messages))
    edges = sorted({0, len(stream), *(cut for cut in cuts if cut < len(stream))})
    decoder = FrameDecoder(peer="n2", max_body=1 << 20)
    found: list[Message] = []
    for start, end in itertools.pairwise(edges):
        decoder.feed(stream[start:end])
        while (frame := decoder.next_frame()) is not None:
            assert isinstance(frame, Frame)
            assert frame.request_id == len(found)
            found.append(frame.message)
    assert found == messages
    assert not decoder.mid_frame


@pytest.mark.parametrize("step", [1 << 20, 65536, 5000, 4096, 100])
def test_decoder_large_frames_in_steps(step: int) -> None:
    """Frames with large bodies come out complete and in order, however they are split on the way (W1)."""
    pieces = [decode_message(piece(bytes([number]) * size, total=1 << 30)) for number, size in enumerate(LARGE_SIZES)]
    stream = b"".join(encode_frame(message, request_id=number) for number, message in enumerate(pieces))
    decoder = FrameDecoder(peer="n2", max_body=1 << 20)
    found: list[Frame | UnknownFrame] = []
    for start in range(0, len(stream), step):
        decoder.feed(stream[start : start + step])
        found += drain(decoder)
    assert [(each.request_id, each.message) for each in found if isinstance(each, Frame)] == list(enumerate(pieces))
    assert not decoder.mid_frame


def test_decoder_wants_the_rest_of_a_large_frame() -> None:
    """While a large body arrives, the decoder asks for its missing bytes, at most one mebibyte at a time."""
    data = piece(bytes(3 << 20), total=1 << 30)
    decoder = FrameDecoder(peer="n2", max_body=4 << 20)
    assert decoder.wanted == 0
    decoder.feed(data[:1000])
    assert decoder.next_frame() is None
    assert decoder.mid_frame
    assert decoder.wanted == 1 << 20
    decoder.feed(data[1000:-10])
    assert decoder.next_frame() is None
    assert decoder.wanted == 10
    decoder.feed(data[-10:])
    assert len(drain(decoder)) == 1
    assert decoder.wanted == 0


def test_decoder_damaged_header_of_a_large_frame() -> None:
    """A wrong checksum of the header is refused before the body arrives, so that no memory is spent on it (W1)."""
    data = bytearray(piece(bytes(100_000), total=1 << 30)[:1000])
    data[40] ^= 1
    assert "a frame whose header does not match its checksum" in refusal(bytes(data), max_body=1 << 20)


def test_decoder_every_split_point() -> None:
    """Two frames split at any place: each comes out when it is complete, and a partial frame is reported (W1)."""
    first, second = golden("append_entries"), golden("heartbeat")
    stream = first + second
    for cut in range(len(stream) + 1):
        decoder = FrameDecoder(peer="n2", max_body=1 << 20)
        decoder.feed(stream[:cut])
        before = drain(decoder)
        assert len(before) == (cut >= len(first)) + (cut >= len(stream))
        assert decoder.mid_frame == (cut not in (0, len(first), len(stream)))
        decoder.feed(stream[cut:])
        after = drain(decoder)
        assert [frame.size for frame in before + after] == [len(first), len(second)]
        assert not decoder.mid_frame


def test_decoder_byte_by_byte() -> None:
    """A frame that arrives one byte at a time is decoded at its last byte."""
    data = golden("append_entries")
    decoder = FrameDecoder(peer="n2", max_body=1 << 20)
    for position in range(len(data) - 1):
        decoder.feed(data[position : position + 1])
        assert decoder.next_frame() is None
    decoder.feed(data[-1:])
    assert decoder.next_frame() is not None


# ------------------------------------------------------------------------------------- the fixed header


@pytest.mark.parametrize("data", [b"G", b"GET / HTTP/1.1\r\n", b"\xabRfT", b"\x16\x02\x01\x02\x00", b"\x00" * 40])
def test_decoder_bad_magic(data: bytes) -> None:
    """Bytes that cannot begin a frame are refused at once, before a complete fixed header has arrived (W1)."""
    assert refusal(data) == "it sent bytes that do not begin a frame; it may be another kind of program"


@pytest.mark.parametrize("data", [b"\x16\x03\x01\x02\x00", b"\x15\x03\x03" + b"\x00" * 60])
def test_decoder_tls(data: bytes) -> None:
    """A peer that begins a TLS handshake, or refuses one, is told from other programs."""
    assert refusal(data) == "it speaks TLS, but this node does not"


@pytest.mark.parametrize("version", [0, 2, 255])
def test_decoder_other_version(version: int) -> None:
    """A frame of another version is refused, and the refusal names both versions (W2)."""
    data = raw_frame(7, msgpack.packb(HEARTBEAT), version=version)
    assert refusal(data) == f"it sent a frame of version {version}, but this node knows only version 1"


@pytest.mark.parametrize(("flags", "group"), [(1, 0), (0x8000, 0), (0, 1)])
def test_decoder_reserved_bits(flags: int, group: int) -> None:
    """Reserved flags and groups are refused, never skipped (W1)."""
    data = raw_frame(7, msgpack.packb(HEARTBEAT), flags=flags, group=group)
    assert "reserved" in refusal(data)


@pytest.mark.parametrize("length", [MAX_HEADER_BYTES + 1, (1 << 32) - 1])
def test_decoder_header_too_long(length: int) -> None:
    """A header that claims more than the limit is refused from the fixed header alone (W1)."""
    data = raw_frame(7, b"", header_length=length)
    assert refusal(data) == f"it sent a frame header of {length} bytes, but the limit is {MAX_HEADER_BYTES}"


@pytest.mark.parametrize("length", [1001, (1 << 32) - 1])
def test_decoder_body_too_long(length: int) -> None:
    """A body that claims more than the limit is refused from the fixed header alone (W1)."""
    data = raw_frame(5, b"", body_length=length)
    assert refusal(data, max_body=1000) == f"it sent a frame body of {length} bytes, but the limit is 1000"


def test_decoder_allocates_what_arrived() -> None:
    """A frame that announces 256 MiB, within the limit, uses no memory before its bytes arrive (W1)."""
    data = raw_frame(5, msgpack.packb(APPEND_ENTRIES), body_length=256 << 20)
    decoder = FrameDecoder(peer="n2", max_body=1 << 30)
    tracemalloc.start()
    try:
        decoder.feed(data)
        assert decoder.next_frame() is None
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 64 << 10


def test_decoder_every_flipped_byte() -> None:
    """No byte of a frame can change unnoticed; a longer announced length leaves it unfinished (W1)."""
    data = golden("heartbeat")
    for position in range(len(data)):
        damaged = bytearray(data)
        damaged[position] ^= 0x01
        decoder = FrameDecoder(peer="n2", max_body=1 << 20)
        decoder.feed(bytes(damaged))
        try:
            frame = decoder.next_frame()
        except ProtocolError:
            continue
        assert frame is None, f"byte {position} was changed and the frame accepted"
        assert decoder.mid_frame


def test_decoder_after_error_stays_refused() -> None:
    """After wrong bytes the decoder raises the same error again; it never accepts a later frame."""
    decoder = FrameDecoder(peer="n2", max_body=1 << 20)
    decoder.feed(b"nonsense" * 10)
    for _ in range(2):
        with pytest.raises(ProtocolError):
            decoder.next_frame()
        decoder.feed(golden("heartbeat"))


def test_decoder_unknown_type() -> None:
    """A valid frame of an unknown type is no error: its number is returned, and the next frame follows."""
    decoder = FrameDecoder(peer="n2", max_body=1 << 20)
    strange = raw_frame(77, b"anything", b"and a body", request_id=9)
    decoder.feed(strange + golden("heartbeat"))
    assert decoder.next_frame() == UnknownFrame(request_id=9, message_type=77, size=len(strange))
    assert isinstance(decoder.next_frame(), Frame)


# ------------------------------------------------------------------------------------------- the header


@pytest.mark.parametrize("header", [b"", b"\xc1", msgpack.packb([1, 2]), msgpack.packb(7), b"\x81\xa4term"])
def test_header_not_a_map(header: bytes) -> None:
    """A header that is not one msgpack map is refused (W5)."""
    assert refusal(raw_frame(7, header)).startswith("it sent a malformed Heartbeat")


def test_header_trailing_bytes() -> None:
    """A header with further bytes after its map is refused (W5)."""
    assert "ExtraData" in refusal(raw_frame(7, msgpack.packb(HEARTBEAT) + b"\x00"))


def test_header_integer_keys() -> None:
    """A header whose keys are not strings is refused (W5)."""
    assert refusal(frame_of(Heartbeat, {1: 2})).startswith("it sent a malformed Heartbeat")


@pytest.mark.parametrize("marker", [b"\xdc\xff\xff", b"\xdd\xff\xff\xff\xff", b"\xde\xff\xff", b"\xdf\xff\xff\xff\xff"])
def test_header_nested_claims(marker: bytes) -> None:
    """Nested arrays and maps that claim to be huge cause no allocation (W1)."""
    tracemalloc.start()
    try:
        reason = refusal(raw_frame(7, marker * (MAX_HEADER_BYTES // len(marker))))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert reason.startswith("it sent a malformed Heartbeat")
    assert peak < 2 << 20


def test_header_nested_claims_within_the_limit() -> None:
    """Nested arrays that each claim the most that is allowed take little memory together (W1, A2)."""
    header = b"\xdc\x01\x00" * (HANDSHAKE_HEADER_BYTES // 3)
    tracemalloc.start()
    try:
        reason = refusal(raw_frame(1, header))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert reason.startswith("it sent a malformed Hello")
    assert peak < 3 << 20


def test_header_unknown_keys_are_ignored() -> None:
    """A newer peer's additional field does not disturb an older server."""
    data = frame_of(Heartbeat, HEARTBEAT | {"invented_later": [1, {"a": None}]})
    assert decode_message(data) == Heartbeat(Term(3), ServerId("n1"), 0)


def test_header_missing_field_takes_default() -> None:
    """An older peer's header, without a newer field, gets that field's default."""
    assert decode_message(frame_of(HeartbeatReply, {"term": 3, "round": 4})) == HeartbeatReply(Term(3), 4)


def test_header_missing_required_field() -> None:
    """A header without a field that has no default is refused (W5)."""
    assert "leader" in refusal(frame_of(Heartbeat, {"term": 3, "round": 0}))


@pytest.mark.parametrize("value", [-1, 1 << 63, (1 << 64) - 1, True, False, 3.0, "3", b"3", None, [3], {"3": 3}])
def test_header_integer_not_coerced(value: object) -> None:
    """An integer field accepts only integers from 0 to 2^63 - 1; nothing is converted (W5)."""
    assert refusal(frame_of(Heartbeat, HEARTBEAT | {"term": value})).startswith("it sent a malformed Heartbeat")


@pytest.mark.parametrize("value", [0, (1 << 63) - 1])
def test_header_integer_range_ends(value: int) -> None:
    """Both ends of the range of integers are allowed."""
    message = decode_message(frame_of(Heartbeat, HEARTBEAT | {"term": value}))
    assert message == Heartbeat(Term(value), ServerId("n1"), 0)


@pytest.mark.parametrize("value", [5, True, b"n1", 1.5, None, ["n", "1"], {"n": 1}])
def test_header_text_not_coerced(value: object) -> None:
    """A text field accepts only text; nothing is converted (W5)."""
    assert refusal(frame_of(Heartbeat, HEARTBEAT | {"leader": value})).startswith("it sent a malformed Heartbeat")


@pytest.mark.parametrize(
    ("sent", "received"),
    [
        ("n1\nERROR the disk is lost", "n1?ERROR the disk is lost"),
        ("\x1b[2J", "?[2J"),
        ("right to left: \u202e", "right to left: ?"),
        ("x" * 40_000, "x" * 1000),
        ("Zoë 節點", "Zoë 節點"),
    ],
)
def test_header_text_may_be_logged(sent: str, received: str) -> None:
    """Text in a message is cut, and control characters are replaced, so that it cannot forge a line of a log (A4)."""
    assert decode_message(frame_of(Heartbeat, HEARTBEAT | {"leader": sent})) == Heartbeat(
        Term(3), ServerId(received), 0
    )


def test_header_text_does_not_grow() -> None:
    """What fits into a message takes no more room in a log file, whatever characters the ids have (W1)."""
    sent = {chr(first) + chr(second) + 200 * "\x00": "a1" for first in range(65, 80) for second in range(65, 80)}
    received = decode_message(frame_of(JoinReply, {"incarnations": sent}))
    assert isinstance(received, JoinReply)
    assert sorted(map(len, received.incarnations)) == sorted(map(len, sent))


def test_header_text_not_unicode() -> None:
    """Text that is not UTF-8 is refused (W5)."""
    header = msgpack.packb(HEARTBEAT).replace(b"\xa2n1", b"\xa2\xff\xfe")
    assert "UnicodeDecodeError" in refusal(raw_frame(7, header))


@pytest.mark.parametrize("value", [0, 1, "false", "", None, [], 0.0])
def test_header_bool_not_coerced(value: object) -> None:
    """A bool field accepts only true and false, not "false" or 1 (W5)."""
    assert refusal(frame_of(HeartbeatReply, HEARTBEAT_REPLY | {"ready": value})).startswith(
        "it sent a malformed HeartbeatReply"
    )


@pytest.mark.parametrize("value", [math.nan, math.inf, -math.inf, 1, True, "1.0", None])
def test_header_float_not_coerced(value: object) -> None:
    """A float field accepts only finite floats, not NaN, infinity or an int (W5)."""
    fields = HEARTBEAT_REPLY | {"lease_promise": value}
    assert refusal(frame_of(HeartbeatReply, fields)).startswith("it sent a malformed HeartbeatReply")


@pytest.mark.parametrize("value", ["abc", b"abc", 3, None, {"1": 2}, ["1"], [True], [-1], [1.0], [[1]]])
def test_header_tuple_not_coerced(value: object) -> None:
    """A tuple field accepts only a list of items of its type; "abc" is not three items (W5)."""
    fields = {"accepted": True, "fingerprints": [1]}
    assert decode_message(frame_of(HelloReply, fields)) == HelloReply(accepted=True, fingerprints=(1,))
    assert refusal(frame_of(HelloReply, fields | {"fingerprints": value})).startswith("it sent a malformed HelloReply")


@pytest.mark.parametrize("value", ["n1", [["n1", "a"]], 3, None, {"n1": 5}, {"n1": b"a"}, {b"n1": "a"}])
def test_header_mapping_not_coerced(value: object) -> None:
    """A mapping field accepts only a map with keys and values of its types (W5)."""
    fields = {"incarnations": value, "done": True}
    assert refusal(frame_of(BootstrapStatement, fields)).startswith("it sent a malformed BootstrapStatement")


@pytest.mark.parametrize("value", ["", "log_mismatch"])
def test_header_enum_values(value: str) -> None:
    """An enum field is encoded as the value of the member."""
    message = decode_message(frame_of(AppendEntriesReply, REPLY | {"rejection": value}))
    assert isinstance(message, AppendEntriesReply)
    assert message.rejection is Rejection(value)


@pytest.mark.parametrize("value", ["invented", "NONE", None, 0, False, [], {}])
def test_header_enum_not_coerced(value: object) -> None:
    """An enum field accepts only its members' values (W5)."""
    fields = REPLY | {"rejection": value}
    assert refusal(frame_of(AppendEntriesReply, fields)).startswith("it sent a malformed AppendEntriesReply")


def test_refusal_is_short() -> None:
    """The error for a malformed frame quotes only a part of its data, so that a peer cannot fill the log."""
    data = frame_of(Heartbeat, HEARTBEAT | {"term": "x" * 60_000})
    assert len(refusal(data)) < 200


@hypothesis.given(header=st.binary(max_size=200), body=st.binary(max_size=200), kind=st.sampled_from([*MESSAGE_TYPES]))
def test_decoder_any_bytes(header: bytes, body: bytes, kind: int) -> None:
    """Any bytes in a frame give a message or a ProtocolError, never another exception (W1, W5)."""
    try:
        decode(raw_frame(kind, header, body))
    except ProtocolError as error:
        assert error.peer == "n2"  # noqa: PT017  # either outcome is right


# --------------------------------------------------------------------------------------------- the body


def append_frame(*entries: Entry, **fields: object) -> bytes:
    """AppendEntries after (5, 2) in term 3."""
    body = b"".join(item.record for item in entries)
    return frame_of(AppendEntries, APPEND_ENTRIES | fields, body)


def test_body_with_too_many_entries() -> None:
    """A message with so many entries that checking them would delay others is refused (A3)."""
    for kinds in ([EntryKind.NO_OP], [EntryKind.NO_OP, EntryKind.COMMAND]):
        entries = [entry(6 + index, 2, kinds[index % len(kinds)], b"") for index in range(MAX_ENTRIES + 1)]
        assert isinstance(decode_message(append_frame(*entries[:-1])), AppendEntries)
        assert f"more than {MAX_ENTRIES} records" in refusal(append_frame(*entries))


def test_body_where_none_belongs() -> None:
    """Only AppendEntries has a body (W1)."""
    assert "a body of 1 bytes" in refusal(frame_of(Heartbeat, HEARTBEAT, b"x"))


def test_body_entries_are_their_records() -> None:
    """Decoded entries have the same bytes as in the frame."""
    sent = [entry(6, 2), entry(7, 3, EntryKind.NO_OP, b"")]
    message = decode_message(append_frame(*sent))
    assert isinstance(message, AppendEntries)
    assert [item.record for item in message.entries] == [item.record for item in sent]


def test_body_header_cannot_bring_entries() -> None:
    """A field ``entries`` in the header is ignored: entries come only from the body, which has checksums (W5)."""
    message = decode_message(append_frame(entries=["x"]))
    assert isinstance(message, AppendEntries)
    assert message.entries == []


@pytest.mark.parametrize("indexes", [(5,), (7,), (0,), (6, 6), (6, 8), (6, 7, 9), (7, 6), ((1 << 64) - 1,)])
def test_body_indexes_not_contiguous(indexes: tuple[int, ...]) -> None:
    """Entries that do not follow prev_log_index without a gap are refused (R9)."""
    assert "in the place of entry" in refusal(append_frame(*(entry(index, 3) for index in indexes)))


@pytest.mark.parametrize("terms", [(1,), (3, 2), (2, 3, 2)])
def test_body_terms_fall(terms: tuple[int, ...]) -> None:
    """Entries with a falling term are refused, beginning with prev_log_term (R9)."""
    frame = append_frame(*(entry(index, term) for index, term in enumerate(terms, start=6)))
    assert "follows an entry of term" in refusal(frame)


@pytest.mark.parametrize("terms", [(4,), (3, 4), ((1 << 64) - 1,)])
def test_body_terms_above_the_leader(terms: tuple[int, ...]) -> None:
    """An entry with a term above the leader's is refused (R9)."""
    frame = append_frame(*(entry(index, term) for index, term in enumerate(terms, start=6)))
    assert "above the leader's term 3" in refusal(frame)


def test_body_prev_term_above_the_leader() -> None:
    """A probe whose previous term is above the leader's is refused too (R9)."""
    assert "above the leader's term 3" in refusal(append_frame(prev_log_term=4))


@pytest.mark.parametrize("kind", [EntryKind.VOTE, EntryKind.SNAPSHOT_MARKER, EntryKind.BOOTSTRAP])
def test_body_log_file_kinds(kind: EntryKind) -> None:
    """Kinds of records that are allowed only in log files are refused from a peer (W1)."""
    assert "is allowed in log files only" in refusal(append_frame(entry(6, 3), entry(7, 3, kind)))


def test_body_every_flipped_byte() -> None:
    """Each byte of the entries is covered by a checksum (W1)."""
    data = append_frame(entry(6, 3, data=b"hello"), entry(7, 3))
    body_start = len(data) - len(entry(6, 3, data=b"hello").record) - len(entry(7, 3).record)
    for position in range(body_start, len(data)):
        damaged = bytearray(data)
        damaged[position] ^= 0x80
        assert "AppendEntries" in refusal(bytes(damaged))


@pytest.mark.parametrize("cut", [1, 8, 31, 32, 39])
def test_body_record_cut_short(cut: int) -> None:
    """A body that ends inside a record is refused (W1)."""
    record = entry(6, 3).record
    frame = frame_of(AppendEntries, APPEND_ENTRIES, record[: len(record) - cut])
    assert refusal(frame).startswith("it sent AppendEntries with malformed entries") or cut == len(record)


# --------------------------------------------------------------------------------------------- encoding


def test_encode_header_too_large() -> None:
    """Encoding a message with a header above the limit raises ValueError."""
    incarnations = {ServerId(f"n{number}"): Incarnation("a" * 64) for number in range(2000)}
    with pytest.raises(ValueError, match="the header of BootstrapStatement has"):
        encode_frame(BootstrapStatement(incarnations, done=False), request_id=1)


def test_encode_entries_are_copied_not_encoded() -> None:
    """The frame ends with the entries' own records, byte for byte."""
    entries = [entry(6, 3), entry(7, 3)]
    message = AppendEntries(Term(3), ServerId("n1"), LogIndex(5), Term(2), LogIndex(5), entries)
    records = b"".join(item.record for item in entries)
    assert encode_frame(message, request_id=1).endswith(records)


# ------------------------------------------------------------------------------------------- pieces of snapshots

LARGE_SIZES = [0, 10, 32 << 10, (32 << 10) - 1, 300_000, 1, 70_000]

PIECE: dict[str, Any] = {
    "term": 3,
    "leader": "n1",
    "transfer": "t1",
    "last_included_index": 40,
    "last_included_term": 2,
    "digest": "d1",
    "total": 100,
    "offset": 95,
}


def piece(data: bytes, /, **fields: object) -> bytes:
    """A frame with a piece of a snapshot."""
    return frame_of(InstallSnapshot, {**PIECE, **fields}, data)


def test_piece_up_to_the_last_byte() -> None:
    """A piece may reach the end of the snapshot, and no further (N5, W1)."""
    message = decode_message(piece(b"12345"))
    assert isinstance(message, InstallSnapshot)
    assert (message.offset, message.data) == (95, b"12345")
    assert "6 bytes at offset 95 exceed the snapshot's 100 bytes" in refusal(piece(b"123456"))


def test_piece_header_cannot_bring_data() -> None:
    """The data of a piece is the body; a field ``data`` in the header is ignored (W1)."""
    message = decode_message(piece(b"12", data=b"no"))
    assert isinstance(message, InstallSnapshot)
    assert message.data == b"12"


def test_piece_status_is_known() -> None:
    """An unknown status is refused (W5)."""
    assert "it sent a malformed InstallSnapshotReply" in refusal(
        frame_of(InstallSnapshotReply, {"term": 3, "status": "probably", "offset": 0, "reason": ""})
    )


# ------------------------------------------------------------------------------------------ compact headers


def compact_header(*values: int) -> bytes:
    return b"".join(value.to_bytes(8, "little", signed=True) for value in values)


def test_compact_headers_have_the_documented_layout() -> None:
    """The two compact headers never change, because earlier versions read them."""
    request = AppendEntries(Term(3), ServerId("nö"), LogIndex(5), Term(2), LogIndex(4), [entry(6, 3)])
    frames: list[tuple[Message, bytes]] = [
        (request, raw_frame(25, compact_header(3, 5, 2, 4) + "nö".encode(), entry(6, 3).record)),
        (AppendEntriesReply(Term(3), True, LogIndex(6)), raw_frame(26, compact_header(3, 6))),
    ]
    for message, data in frames:
        assert encode_frame(message, request_id=1) == data
        assert decode_message(data) == message


def test_compact_headers_know_every_field() -> None:
    """If these messages get another field, ``encode_message`` must use the map when it is set."""
    request, reply = (" ".join(attrs.fields_dict(each)) for each in (AppendEntries, AppendEntriesReply))
    assert request == "term leader prev_log_index prev_log_term leader_commit entries"
    assert reply == "term success match_index rejection conflict_index conflict_term"


def test_rejection_has_no_compact_header() -> None:
    """A rejection keeps its reason, also if it has a match index."""
    reply = AppendEntriesReply(Term(3), False, LogIndex(6), Rejection.NOT_READY)
    assert decode_message(encode_frame(reply, request_id=1)) == reply


@pytest.mark.parametrize(
    ("number", "header", "body", "reason"),
    [
        (25, compact_header(3, 5, 2), b"", "malformed AppendEntries"),
        (25, compact_header(-1, 5, 2, 4), b"", "negative number"),
        (25, compact_header(3, -1, 2, 4), b"", "negative number"),
        (25, compact_header(3, 5, -1, 4), b"", "negative number"),
        (25, compact_header(3, 5, 2, -1), b"", "negative number"),
        (25, compact_header(3, 5, 2, 4) + b"\xff", b"", "UnicodeDecodeError"),
        (25, compact_header(3, 5, 2, 4), entry(7, 3).record, "in the place of entry 6"),
        (25, compact_header(3, 5, 2, 4), entry(6, 4).record, "above the leader's term"),
        (25, compact_header(3, 5, 2, 4), entry(6, 3).record[:-1], "malformed entries"),
        (26, compact_header(3, 5, 0), b"", "malformed AppendEntriesReply"),
        (26, compact_header(-1, 5), b"", "negative number"),
        (26, compact_header(3, -1), b"", "negative number"),
        (26, compact_header(3, 5), b"x", "must not have one"),
    ],
)
def test_compact_header_malformed(number: int, header: bytes, body: bytes, reason: str) -> None:
    """A compact header is checked as strictly as a map."""
    assert reason in refusal(raw_frame(number, header, body))


def test_compact_header_cannot_forge_log_lines() -> None:
    """Control characters in the leader's id are replaced."""
    message = decode_message(raw_frame(25, compact_header(3, 5, 2, 4) + b"n1\nERROR"))
    assert isinstance(message, AppendEntries)
    assert message.leader == "n1?ERROR"


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (27, [0, b"\0", [], [b"a"]]),
        (27, [True, b"\0", [], [b"a"]]),
        (27, [1, b"\5", [], [b"a"]]),
        (27, [1, b"\0\0", [], [b"a"]]),
        (27, [1, b"\0", [[1]], [b"a"]]),
        (27, [1, b"\0", [], ["a"]]),
        (27, [1, b"\0", [], [bytes(129 << 10)]]),
        (27, [1, bytes(1025), [], [b""] * 1025]),
        (27, [1, b"\0", []]),
        (27, [1, b"\0", [], [b"a"], 1]),
        (27, [1, b"\0", [], [b"a"], True, True]),
        (28, [[[1, 4, 0, 0, b""]]]),
        (28, [[[1, 0, -1, 0, b""]]]),
        (28, [[[1, 0, 0, 0, "text"]]]),
        (28, [[[1, 0, 0, 0]]]),
        (28, [{}]),
    ],
)
def test_malformed_batch_of_a_client(kind, fields):
    """A batch with a field of a wrong type, or beyond its bounds, is refused (W5)."""
    with pytest.raises(ProtocolError, match="malformed Client"):
        decode(raw_frame(kind, b"", msgpack.packb(fields)))
