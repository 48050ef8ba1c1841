"""Just enough HTTP/2 (RFC 9113) to tell a gRPC client, such as etcdctl, that it is not served."""

from trio_raft._etcd.replies import Code

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
TEXT = "trio-raft does not serve gRPC or HTTP/2; use a client of etcd's JSON gateway, over HTTP/1.1"

_HEADERS, _SETTINGS, _GOAWAY = 1, 4, 7
_ACK, _END_STREAM_AND_HEADERS = 1, 5


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def _literal(name: str, value: str) -> bytes:
    """Encode an HTTP/2 header as an HPACK literal.  ``name`` and ``value`` must each be shorter than 127 bytes."""
    return bytes([0, len(name), *name.encode(), len(value), *value.encode()])


def has_call(received: bytes) -> bool:
    """Has the client begun its first gRPC call?  ``received`` is all that it has sent, from the HTTP/2 preface on."""
    at = len(PREFACE)
    while at + 3 < len(received) and received[at + 3] != _HEADERS:
        at += 9 + int.from_bytes(received[at : at + 3])
    return at + 3 < len(received)


_FIELDS = {
    ":status": "200",
    "content-type": "application/grpc",
    "grpc-status": str(Code.UNIMPLEMENTED),
    "grpc-message": TEXT,
}

GREETING = _frame(_SETTINGS, 0, 0) + _frame(_SETTINGS, _ACK, 0)
"""The server's HTTP/2 SETTINGS frames, for which a gRPC client waits before its first call."""

REFUSAL = _frame(_HEADERS, _END_STREAM_AND_HEADERS, 1, b"".join(map(_literal, _FIELDS, _FIELDS.values()))) + _frame(
    _GOAWAY, 0, 0, (1).to_bytes(4) + bytes(4)
)
"""The HTTP/2 frames that fail the client's first gRPC call with UNIMPLEMENTED, and end the connection."""
