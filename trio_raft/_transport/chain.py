"""When do a certificate and the CAs above it expire?

For a server's own chain, this follows the issuers' names, because it needs the file of each CA.  Two CAs may have one
name while the first is replaced; a handshake in memory shows which of them has signed.

House rule: no I/O.  ``credentials.py`` reads the files.
"""

import math
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import attrs

CURVE = "prime256v1"
"""The only curve that is allowed for the TLS key exchange.

An unauthenticated peer must not choose: one handshake step with ffdhe8192 blocks the event loop for 0.1 s (A3).
"""

DAY = 86400

WARNINGS = ((4, 20 * DAY), (10, 3 * DAY), (math.inf, 0))
"""Warn when a quarter of a certificate's lifetime is left, or 20 days if that is less; again at a tenth or 3 days; and
when it has expired.  Programs that renew certificates do it when a third is left, or 30 days: that needs no warning."""

Certificate = Mapping[str, Any]
"""A decoded certificate, as ``ssl.SSLSocket.getpeercert`` returns it."""


@attrs.frozen
class Validity:
    """When one certificate of a chain is valid, in seconds since 1970."""

    begins: float
    ends: float
    authority: str
    """The subject and the file of a CA; empty for the server's own certificate."""

    @property
    def overdue_at(self) -> float:
        """When the first warning of this certificate's expiry is due."""
        part, seconds = WARNINGS[0]
        return self.ends - min((self.ends - self.begins) / part, seconds)

    def warnings_due(self, now: float) -> int:
        """How many of the successive expiry warnings in ``WARNINGS`` are due at ``now``."""
        lifetime, left = self.ends - self.begins, self.ends - now
        return sum(left <= min(lifetime / part, seconds) for part, seconds in WARNINGS)


def chain_of(
    presented: Certificate, sources: Sequence[tuple[Path, ssl.SSLContext]], is_trusted_by: Callable[[bytes], bool]
) -> tuple[Validity, ...]:
    """The validity periods of a certificate and of the CAs above it.

    ``sources``: files, each with a context that has loaded its CAs.  The first one that has an issuer counts.
    ``is_trusted_by``: would a peer that trusts only this CA, in DER format, accept the certificate now?
    """
    certificate, own = presented, _validity(presented)
    chain: dict[object, Validity] = {}
    while (issuer := certificate["issuer"]) not in chain:
        for path, source in sources:
            authorities = zip(source.get_ca_certs(), source.get_ca_certs(binary_form=True), strict=True)
            if found := [each for each, der in authorities if each["subject"] == issuer and is_trusted_by(der)]:
                certificate = max(found, key=lambda each: _validity(each).ends)
                name = ", ".join(value for part in issuer for _, value in part)
                chain[issuer] = _validity(certificate, f"{name!r} in {path}")
                break
        else:
            break
    # A self-signed certificate is its own CA, and needs only one warning.
    return (own,) if certificate == presented else (own, *chain.values())


def peer_chain_ends(tls: ssl.SSLSocket) -> float:
    """After a handshake: when the first certificate in the peer's verified chain expires, in seconds since 1970."""
    # Since Python 3.10.  The public method of 3.13 returns only bytes, which ``ssl`` cannot parse.
    verified_chain = getattr(getattr(tls, "_sslobj", None), "get_verified_chain", None)
    chain: list[Any] = [each.get_info() for each in verified_chain()] if verified_chain else [tls.getpeercert()]
    return min(ssl.cert_time_to_seconds(each["notAfter"]) for each in chain)


def shake_hands(dialling: ssl.SSLContext, accepting: ssl.SSLContext) -> Certificate:
    """A handshake in memory; returns the certificate of ``dialling``.  Raises OSError, ValueError."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dialling.wrap_bio(to_client, to_server)
    server = accepting.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return server.getpeercert() or {}


def _validity(certificate: Certificate, authority: str = "") -> Validity:
    begins, ends = (ssl.cert_time_to_seconds(certificate[field]) for field in ("notBefore", "notAfter"))
    return Validity(begins, ends, authority)
