"""Messages of every type, whose encoded frames are in ``frames_<version>/``; several where a field is optional.

Each released version of the protocol keeps its directory for ever: a later version must still read these bytes.  A
message here is never changed; a new field gets a new message.

A server may also send the fields that have their default value.  ``*_all_fields.hex`` are such frames.

Where this release sends a message in other bytes than the first one did, those are in ``*_sent.hex``.
"""

from pathlib import Path

from trio_raft._types.clients import ClientConnection, ClientUsage
from trio_raft._types.entry import CommandId, EntryKind, in_session, log_time, make_entry
from trio_raft._types.messages import (
    AppendEntries,
    AppendEntriesReply,
    BootstrapReply,
    BootstrapStatement,
    ClientAsks,
    ClientCall,
    ClientCalls,
    ClientReplies,
    ClientReply,
    ClientsReply,
    ClientsRequest,
    CommandsReply,
    Confirm,
    ConfirmReply,
    ForwardedCall,
    ForwardedCallReply,
    ForwardedCommands,
    Heartbeat,
    HeartbeatReply,
    Hello,
    HelloReply,
    Incarnation,
    InstallSnapshot,
    InstallSnapshotReply,
    JoinReply,
    JoinRequest,
    LogIndex,
    LossNotice,
    LossNoticeReply,
    Message,
    Problem,
    Rejection,
    RepairOrder,
    RequestVote,
    RequestVoteReply,
    ServerId,
    SnapshotStatus,
    StatusReply,
    StatusRequest,
    Term,
    TimeoutNow,
    TimeoutNowReply,
    Unsupported,
)

DIRECTORY = Path(__file__).parent / "frames_1"

REQUEST_ID = 0x0102030405060708

_HIGHEST = (1 << 63) - 1
_INCARNATIONS = {ServerId("n1"): Incarnation("a1"), ServerId("n2"): Incarnation("b2")}

MESSAGES: dict[str, Message] = {
    "hello": Hello(
        lowest_version=1,
        highest_version=1,
        cluster_id="demo",
        bootstrap_digest="d1",
        bootstrap_done=False,
        sender=ServerId("n1"),
        receiver=ServerId("n2"),
        incarnation=Incarnation("a1"),
        boot_id="boot",
        purpose="replication",
        max_frame_body=8 << 20,
        features=0,
    ),
    "hello_reply": HelloReply(
        accepted=True,
        version=1,
        sender=ServerId("n2"),
        incarnation=Incarnation("b2"),
        boot_id="boot-2",
        bootstrap_done=True,
        max_frame_body=8 << 20,
        features=0,
    ),
    "hello_reply_refused": HelloReply(accepted=False, refusal="n1 belongs to cluster “demo”", refusal_code="cluster"),
    "hello_reply_role": HelloReply(
        accepted=True,
        version=1,
        sender=ServerId("n2"),
        incarnation=Incarnation("b2"),
        boot_id="boot-2",
        bootstrap_done=True,
        max_frame_body=8 << 20,
        role="leader",
    ),
    "request_vote": RequestVote(
        term=Term(7),
        candidate=ServerId("n1"),
        last_log_index=LogIndex(100),
        last_log_term=Term(6),
        pre_vote=True,
    ),
    "request_vote_reply": RequestVoteReply(
        term=Term(7), granted=False, pre_vote=True, requested_term=Term(8), reason="its log is shorter"
    ),
    "request_vote_reply_acknowledged": RequestVoteReply(
        term=Term(8),
        granted=True,
        pre_vote=False,
        requested_term=Term(8),
        acknowledged={Incarnation("c3"): LogIndex(90)},
    ),
    "append_entries_probe": AppendEntries(
        term=Term(7),
        leader=ServerId("n1"),
        prev_log_index=LogIndex(_HIGHEST),
        prev_log_term=Term(6),
        leader_commit=LogIndex(90),
    ),
    "append_entries": AppendEntries(
        term=Term(7),
        leader=ServerId("n1"),
        prev_log_index=LogIndex(41),
        prev_log_term=Term(6),
        leader_commit=LogIndex(40),
        entries=[
            make_entry(index=LogIndex(42), term=Term(6), kind=EntryKind.COMMAND, data=b"set x"),
            make_entry(index=LogIndex(43), term=Term(7), kind=EntryKind.NO_OP, data=b""),
            make_entry(index=LogIndex(44), term=Term(7), kind=EntryKind.CONFIGURATION, data=b"\x00" * 8),
        ],
    ),
    "append_entries_session": AppendEntries(
        term=Term(7),
        leader=ServerId("n1"),
        prev_log_index=LogIndex(41),
        prev_log_term=Term(6),
        leader_commit=LogIndex(40),
        entries=[
            make_entry(
                index=LogIndex(42),
                term=Term(7),
                kind=EntryKind.SESSION_COMMAND,
                data=in_session(CommandId(30, 6, 12, acknowledged_through=9), b"set x"),
                time=log_time(1_800_000_000.5),
            ),
        ],
    ),
    "append_entries_reply": AppendEntriesReply(term=Term(7), success=True, match_index=LogIndex(44)),
    "append_entries_reply_mismatch": AppendEntriesReply(
        term=Term(7),
        success=False,
        rejection=Rejection.LOG_MISMATCH,
        conflict_index=LogIndex(30),
        conflict_term=Term(5),
    ),
    "append_entries_reply_lost_data": AppendEntriesReply(
        term=Term(7), success=False, match_index=LogIndex(44), rejection=Rejection.NOT_READY
    ),
    "heartbeat": Heartbeat(term=Term(7), leader=ServerId("n1"), round=12),
    "heartbeat_lease": Heartbeat(term=Term(7), leader=ServerId("n1"), round=12, needs_lease=True),
    "heartbeat_reply": HeartbeatReply(term=Term(7), round=12, ready=False, lease_promise=0.25),
    "heartbeat_reply_clock": HeartbeatReply(term=Term(7), round=12, clock=1_800_000_000.5),
    "bootstrap_statement": BootstrapStatement(incarnations=_INCARNATIONS, done=False),
    "bootstrap_reply": BootstrapReply(incarnations={}, done=True),
    "join_request": JoinRequest(address="10.0.0.4:7000"),
    "join_reply": JoinReply(
        incarnations=_INCARNATIONS,
        leader=ServerId("n2"),
        members={ServerId("n2"): "10.0.0.2:7000"},
        problem="it is no member yet",
    ),
    "install_snapshot_question": InstallSnapshot(
        term=Term(7),
        leader=ServerId("n1"),
        transfer="00c0ffee",
        last_included_index=LogIndex(_HIGHEST),
        last_included_term=Term(6),
        digest="d1" * 32,
        total=5 << 30,
        offset=0,
    ),
    "install_snapshot": InstallSnapshot(
        term=Term(7),
        leader=ServerId("n1"),
        transfer="00c0ffee",
        last_included_index=LogIndex(40),
        last_included_term=Term(6),
        digest="d1" * 32,
        total=5 << 30,
        offset=4 << 30,
        data=b"a piece of the file",
    ),
    "install_snapshot_reply": InstallSnapshotReply(term=Term(7), status=SnapshotStatus.WANTED, offset=4 << 30),
    "install_snapshot_reply_finishing": InstallSnapshotReply(
        term=Term(7), status=SnapshotStatus.FINISHING, offset=5 << 30
    ),
    "install_snapshot_reply_installed": InstallSnapshotReply(
        term=Term(7), status=SnapshotStatus.INSTALLED, offset=5 << 30
    ),
    "install_snapshot_reply_refused": InstallSnapshotReply(
        term=Term(8), status=SnapshotStatus.REFUSED, reason="the sender's term is over"
    ),
    "loss_notice": LossNotice(term=Term(7), leader=ServerId("n1"), until=LogIndex(45)),
    "loss_notice_reply": LossNoticeReply(term=Term(7), noted=True),
    "request_vote_transfer": RequestVote(
        term=Term(8),
        candidate=ServerId("n2"),
        last_log_index=LogIndex(44),
        last_log_term=Term(7),
        pre_vote=False,
        transfer=True,
    ),
    "timeout_now": TimeoutNow(term=Term(7), leader=ServerId("n1")),
    "timeout_now_reply": TimeoutNowReply(term=Term(7), accepted=True),
    "timeout_now_reply_refused": TimeoutNowReply(term=Term(7), accepted=False, reason="it is no voter"),
    "forwarded_commands": ForwardedCommands(
        first=41, kinds=b"\x01\x01\x04", commands=[b"set a", b"", bytes(range(40))]
    ),
    "commands_reply": CommandsReply(first=41, count=2, term=Term(7), index=LogIndex(45)),
    "commands_reply_refused": CommandsReply(first=43, count=1, term=Term(7), error=b"why"),
    "forwarded_call": ForwardedCall(call=b"read index"),
    "forwarded_call_reply": ForwardedCallReply(result=b"\x2d"),
    "client_call": ClientCall(ClientAsks.COMMAND, bytes(range(40))),
    "client_reply": ClientReply(index=LogIndex(45), term=Term(7), data=b"\x00\x01"),
    "client_reply_members": ClientReply(members={ServerId("n1"): "10.0.0.1:7101"}),
    "client_reply_failed": ClientReply(failed=True, data=b"why"),
    "client_reply_leader": ClientReply(members={ServerId("n1"): "10.0.0.1:7101"}, leader=ServerId("n1")),
    "client_calls": ClientCalls(first=41, asks=b"\0\1", cancelled=(7, 9), data=(bytes(range(40)), b"\x03")),
    "client_replies": ClientReplies(
        (
            (41, 0, LogIndex(45), Term(7), b"\0\1"),
            (42, 2, LogIndex(0), Term(0), b""),
            (8, 1, LogIndex(0), Term(0), b"why"),
        )
    ),
    "status_request": StatusRequest(),
    "status_reply": StatusReply(
        role="leader",
        term=Term(7),
        commit_index=LogIndex(45),
        last_applied=LogIndex(44),
        version="1.2.3",
        votes=True,
        why_no_leader="none",
        disk_used=5 << 30,
        disk_free=1 << 20,
        certificate_expires=1.8e9,
        match_indexes={ServerId("n2"): LogIndex(43)},
        contact_ages={ServerId("n2"): 0.25},
        has_digests=True,
        digests={"40": "1:d1", "44": ""},
        problems=(Problem("disk_low", ServerId("n1"), "what", "remedy", degrades=False),),
        commit_seconds=1.5,
        commits_timed=300,
    ),
    "status_reply_usage": StatusReply(
        role="follower",
        term=Term(7),
        commit_index=LogIndex(45),
        last_applied=LogIndex(44),
        version="1.2.3",
        votes=True,
        usage=(ClientUsage("connections", 5, 24, {"shop": 3, "": 2}), ClientUsage("watches", 0)),
    ),
    "clients_request": ClientsRequest(),
    "clients_reply": ClientsReply(
        (ClientConnection("n1", "shop", "10.0.0.9:50000", 1.5, "native", 2),), has_more=True, missing={"n2": "why"}
    ),
    "clients_reply_denial": ClientsReply(denial="why"),
    "confirm": Confirm(term=Term(7), round=12),
    "confirm_reply": ConfirmReply(term=Term(7), round=12),
    "repair_order": RepairOrder((ServerId("n1"), ServerId("n3")), LogIndex(44), paused_at=LogIndex(40)),
    "status_reply_repair": StatusReply(
        role="follower",
        term=Term(7),
        commit_index=LogIndex(45),
        last_applied=LogIndex(44),
        version="1.2.3",
        votes=True,
        taken_at=41,
        has_refused=True,
        differed={ServerId("n2"): LogIndex(17)},
        doubted_at=20,
        copied_from="n1",
        kept_file="fenced-state.notes",
        kept_bytes=300,
        state_bytes=400,
        database_free=1 << 20,
    ),
    "status_reply_tie": StatusReply(
        role="follower",
        term=Term(7),
        commit_index=LogIndex(45),
        last_applied=LogIndex(44),
        version="1.2.3",
        votes=True,
        trust="disputed",
        is_tied=True,
    ),
    "status_reply_refused_edit": StatusReply(
        role="follower",
        term=Term(7),
        commit_index=LogIndex(45),
        last_applied=LogIndex(44),
        version="1.2.3",
        votes=True,
        has_refused=True,
        has_refused_edit=True,
    ),
    "unsupported": Unsupported(message_type=77),
}
"""File name → the message that it holds, with ``REQUEST_ID``."""


def golden(name: str) -> bytes:
    """The bytes of a file: hexadecimal, in lines of 32 bytes."""
    return bytes.fromhex((DIRECTORY / f"{name}.hex").read_text())
