"""Why a connection failed, in words that follow "connecting failed: ".

House rule: an error number belongs to a table.  The errors of ``ssl`` and ``socket.gaierror`` are OSErrors, too, but
have tables of their own.  In the system's table the same number means something else.
"""

import enum
import os
import socket
import ssl

_UNKNOWN_SIGNER = (7, 18, 19, 20, 21)
"""OpenSSL's codes for a certificate that is self-signed, or signed by a CA that is not known here.  7: a CA with the
same name is known, but has another key."""

_EXPIRED = 10

_NO_TLS = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "UNKNOWN_PROTOCOL", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
_NO_CERTIFICATE = "PEER_DID_NOT_RETURN_A_CERTIFICATE"

_TLS_REASONS = {
    _NO_CERTIFICATE: "it has no certificate, or sent none",
    "NO_SHARED_CIPHER": "TLS found no shared cipher; perhaps this node has no certificate",
    **dict.fromkeys(_NO_TLS, "it does not speak TLS"),
}
"""A plain explanation for each of these OpenSSL error reasons."""


_ALERTS = {
    "unknown ca": ", which means that it does not trust the CA of this node's certificate",
    "decrypt error": ", which may mean that it trusts another CA with the same name",
    "certificate required": ", which means that this node has sent none",
    "certificate expired": ", which refers to this node's certificate. If that is still valid, compare the clocks",
}
"""The explanation to append to each of these TLS alerts when a peer sends it."""


class Cause(enum.IntEnum):
    """Why a peer could not be reached or used, with the most informative kind first."""

    REFUSED = enum.auto()
    """One side does not accept the other's certificate or settings.  Waiting does not help."""
    ANSWERED = enum.auto()
    """The peer has said why it cannot serve now."""
    HUNG_UP = enum.auto()
    """The peer accepted the connection, then closed it without a reply: it is stopping, or only one side uses TLS."""
    UNKNOWN_NAME = enum.auto()
    UNREACHABLE = enum.auto()


def reason(error: BaseException) -> str:
    """Describe in words why a connection failed.  In the text, "it" is the peer."""
    if isinstance(error, ssl.SSLError):
        return _tls_reason(error)
    if isinstance(error, socket.gaierror):
        text = error.strerror or str(error)
    elif isinstance(error, OSError) and error.errno:
        text = os.strerror(error.errno)
    else:
        text = str(error)
    return text[:1].lower() + text[1:] or type(error).__name__


def _tls_reason(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        problem = error.verify_message.removesuffix(".")
        if error.verify_code in _UNKNOWN_SIGNER:
            return f"its certificate is not signed by a CA that this node trusts ({problem})"
        return f"its certificate is not accepted: {problem}"
    if _is_silent_end(error):
        return (
            "it ended the TLS connection without a reason. If it always does, it does not speak TLS, or does not "
            "accept this node's certificate: see its log"
        )
    name: str = getattr(error, "reason", None) or ""
    words = name.replace("_", " ").lower() or error.strerror or str(error)
    if "_ALERT_" in name:
        alert = words.partition(" alert ")[2]
        return f"it refused TLS: {alert}{_ALERTS.get(alert, '')}"
    return _TLS_REASONS.get(name, f"TLS failed: {words}")


def is_tls_refusal(error: BaseException | None) -> bool:
    """Did this server refuse the peer's TLS, or the peer's certificate?  A connection that only ended is no refusal."""
    return isinstance(error, ssl.SSLError) and not _is_silent_end(error)


def is_tls_failure(error: BaseException) -> bool:
    """Did TLS fail, on either side?"""
    return isinstance(error, ssl.SSLError)


def has_peer_expired(error: BaseException) -> bool:
    """Did this server find the peer's certificate expired?"""
    return isinstance(error, ssl.SSLCertVerificationError) and error.verify_code == _EXPIRED


def _is_silent_end(error: ssl.SSLError) -> bool:
    # Python 3.11.2 may also report it as a plain SSLError.
    is_named = getattr(error, "reason", None) == "UNEXPECTED_EOF_WHILE_READING"
    return is_named or isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError)


def may_be_health_check(error: BaseException | None) -> bool:
    """Could this TLS error come from a health check?  True if the peer speaks no TLS, or sent no certificate."""
    return isinstance(error, ssl.SSLError) and getattr(error, "reason", None) in (*_NO_TLS, _NO_CERTIFICATE)
