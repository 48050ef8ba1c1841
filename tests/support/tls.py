"""Certificates for tests: ``Authority`` issues them; and a transport over TLS, as a user writes it.

``certificates/`` has an authority (``ca.pem``) and certificates with their keys, for tests only, valid for a hundred
years: ``node.pem`` for 127.0.0.1 and localhost; ``elsewhere.pem`` for another host; ``stranger.pem`` for 127.0.0.1, but
signed by an authority that nobody trusts.
"""

import datetime
import ipaddress
import ssl
from collections.abc import Collection, Sequence
from pathlib import Path

import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from trio_raft import TLS, Config, TCPTransport, Transport, certificate_names
from trio_raft._transport.credentials import CurrentCredentials, load_credentials
from trio_raft._transport.tls import TLSTransport as BuiltInTransport
from trio_raft.testing import MemoryNetwork

CERTIFICATES = Path(__file__).parent / "certificates"


class Authority:
    """Issues certificates, and writes them into a directory."""

    def __init__(
        self, directory: Path, name: str = "authority", *, signed_by: "Authority | None" = None, days: float = 3650
    ) -> None:
        """``signed_by``: then this is an intermediate authority, and certificates have it behind them."""
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.file = directory / f"{name}.pem"
        self.file.write_bytes(
            (signed_by or self)._signed(self.name, self.key, x509.BasicConstraints(True, None), [], days=(-100, days))
        )
        self.chain = self.file.read_bytes() if signed_by else b""

    def issue(
        self,
        node_id: str,
        *names: str,
        required: bool = True,
        days: tuple[float, float] = (-1, 90),
        for_clients: bool = True,
        for_servers: bool = True,
        password: bytes = b"",
    ) -> TLS:
        """Settings with a new certificate, which has these names, or else the id.

        ``days``: from when until when it is valid, from now on.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        wanted = {ExtendedKeyUsageOID.SERVER_AUTH: for_servers, ExtendedKeyUsageOID.CLIENT_AUTH: for_clients}
        purposes = [purpose for purpose, is_wanted in wanted.items() if is_wanted]
        extensions = [
            x509.SubjectAlternativeName(list(map(_general_name, names or (node_id,)))),
            x509.ExtendedKeyUsage(purposes),
        ]
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node_id)])
        settings = TLS(
            certificate=self.directory / f"{node_id}.pem",
            key=self.directory / f"{node_id}.key",
            authority=self.file,
            required=required,
        )
        settings.certificate.write_bytes(
            self._signed(subject, key, x509.BasicConstraints(False, None), extensions, days=days) + self.chain
        )
        protection = BestAvailableEncryption(password) if password else NoEncryption()
        settings.key.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, protection))
        return settings

    def transport(self, node_id: str, *names: str, required: bool = True) -> BuiltInTransport:
        """The transport of a node that has such a certificate."""
        settings = self.issue(node_id, *names, required=required)
        members = {node_id: "127.0.0.1:1"}
        config = Config(node_id=node_id, cluster_id="demo", members=members, data_directory="unused", tls=settings)
        return BuiltInTransport(CurrentCredentials(config, settings, load_credentials(config, settings)))

    def _signed(
        self,
        subject: x509.Name,
        key: ec.EllipticCurvePrivateKey,
        constraints: x509.BasicConstraints,
        extensions: Sequence[x509.ExtensionType],
        *,
        days: tuple[float, float] = (-1, 3650),
    ) -> bytes:
        now = datetime.datetime.now(datetime.UTC)
        begins, ends = (now + datetime.timedelta(number) for number in days)
        builder = x509.CertificateBuilder(self.name, subject, key.public_key(), x509.random_serial_number())
        builder = builder.not_valid_before(begins).not_valid_after(ends).add_extension(constraints, critical=True)
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(self.key, hashes.SHA256()).public_bytes(Encoding.PEM)


class MemoryTLS(Transport):
    """TLS as a user may write it, over the simulated network: it reports whom a certificate names."""

    def __init__(self, authority: Authority, network: MemoryNetwork, node_id: str) -> None:
        self.inner = network.transport(node_id)
        self.credentials = authority.transport(node_id).credentials.current

    async def dial(self, address: str) -> trio.abc.Stream:
        stream = trio.SSLStream(await self.inner.dial(address), self.credentials.dialling)
        try:
            await stream.do_handshake()
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return stream

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        listeners = await self.inner.listen(address)
        return [trio.SSLListener(listener, self.credentials.accepting) for listener in listeners]

    def proven_names(self, stream: trio.abc.Stream) -> Collection[str]:
        assert isinstance(stream, trio.SSLStream)
        return certificate_names(stream.getpeercert())


def _general_name(name: str) -> x509.GeneralName:
    if "://" in name:
        return x509.UniformResourceIdentifier(name)
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def tls_context(purpose: ssl.Purpose, certificate: str | None) -> ssl.SSLContext:
    """Both sides show a certificate, and check that of the other one."""
    context = ssl.create_default_context(purpose, cafile=CERTIFICATES / "ca.pem")
    context.verify_mode = ssl.CERT_REQUIRED
    # Python 3.11.2 sets this, and then hides from Trio that the peer has ended the connection abruptly.
    context.options &= ~ssl.Options(getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0))
    if certificate is not None:
        context.load_cert_chain(CERTIFICATES / f"{certificate}.pem")
    return context


class TLSTransport(Transport):
    """TLS over TCP with client certificates."""

    def __init__(self, certificate: str | None = "node") -> None:
        self.tcp = TCPTransport()
        self.certificate = certificate

    async def dial(self, address: str) -> trio.abc.Stream:
        stream = await self.tcp.dial(address)
        context = tls_context(ssl.Purpose.SERVER_AUTH, self.certificate)
        tls = trio.SSLStream(stream, context, server_hostname=address.rpartition(":")[0])
        try:
            await tls.do_handshake()
        except BaseException:
            await trio.aclose_forcefully(tls)
            raise
        return tls

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        context = tls_context(ssl.Purpose.CLIENT_AUTH, self.certificate)
        return [trio.SSLListener(listener, context) for listener in await self.tcp.listen(address)]
