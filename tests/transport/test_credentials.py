"""The files of ``Config.tls``: refused with their reason at the start, and loaded again while the node runs."""

import ssl
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import attrs
import pytest
import trio
from trio.testing import MockClock

from tests.support.tls import Authority
from trio_raft._errors import ConfigurationError
from trio_raft._runtime.event_hub import EventHub, EventReceiver
from trio_raft._settings.config import TLS, Config
from trio_raft._transport import credentials
from trio_raft._transport.credentials import POLL_SECONDS, CurrentCredentials, load_credentials
from trio_raft.events import CertificateExpires, CertificateNotLoaded, CertificateRenewed
from trio_raft.testing._world.environment import test_environment

MEMBERS = {"n1": "127.0.0.1:7001", "n2": "127.0.0.1:7002"}


def config_of(settings: TLS) -> Config:
    return Config(node_id="n1", cluster_id="demo", members=MEMBERS, data_directory="unused", tls=settings)


def wrong_settings(directory: Path) -> dict[str, tuple[TLS, str, str]]:
    """Case → (settings, the key that the error names, words of its text)."""
    good = Authority(directory).issue("n1")
    other = Authority(directory, "other")
    text, missing = directory / "text", directory / "missing"
    text.write_text("no certificate")
    return {
        "missing": (attrs.evolve(good, key=missing), "tls.key", f"cannot read {missing}: No such file"),
        "directory": (attrs.evolve(good, certificate=directory), "tls.certificate", "Is a directory"),
        "no certificate": (attrs.evolve(good, certificate=text), "tls.certificate", "no certificate and key in PEM"),
        "no authority": (attrs.evolve(good, authority=text), "tls.authority", "contains no certificates in PEM"),
        "other key": (attrs.evolve(good, key=other.issue("n2").key), "tls.key", "is not the key of the certificate"),
        "other authority": (attrs.evolve(good, authority=other.file), "tls.certificate", "not signed by a CA"),
        "other member": (other.issue("n3", "n2"), "tls.certificate", "its certificate is that of n2, not of n1"),
        "shared host": (other.issue("n4", "127.0.0.1"), "tls.certificate", "which n1 shares with n2. Add the id"),
        "expired": (other.issue("n5", "n1", days=(-2, -1)), "tls.certificate", "certificate has expired"),
        "only for clients": (other.issue("n9", "n1", for_servers=False), "tls.certificate", "for servers and for"),
        "only for servers": (
            other.issue("n6", "n1", for_clients=False),
            "tls.certificate",
            "for servers and for clients",
        ),
        "password": (other.issue("n7", "n1", password=b"secret"), "tls.key", "has a password"),
    }


CASES = (
    *("missing", "directory", "no certificate", "no authority", "other key", "other authority", "other member"),
    *("shared host", "expired", "only for servers", "password"),
)


@pytest.mark.parametrize("case", CASES)
def test_certificate_that_others_would_refuse(tmp_path: Path, case: str) -> None:
    """A node refuses to start with files that do not serve their purpose, and names the setting and the reason."""
    settings, key, words = wrong_settings(tmp_path)[case]
    with pytest.raises(ConfigurationError, match=words.replace("(", r"\(")) as caught:
        load_credentials(config_of(settings), settings)
    assert caught.value.key == key


def test_messages_also_fit_a_client(tmp_path: Path) -> None:
    settings = Authority(tmp_path).issue("client", days=(-2, -1))
    with pytest.raises(ConfigurationError, match="the members would refuse"):
        load_credentials(config_of(settings), settings)
    for expired in False, True:
        assert not {"member", "node"} & set(str(CertificateExpires("today", expired)).split())


def test_intermediate_authority(tmp_path: Path) -> None:
    """As with step-ca: members trust the root, or only the authority that signs their certificates."""
    root = Authority(tmp_path, "root")
    signing = Authority(tmp_path, "signing", signed_by=root)
    settings = signing.issue("n1", "spiffe://example.org/shop/n1")
    for authority in (root, signing):
        trusting = attrs.evolve(settings, authority=authority.file)
        loaded = load_credentials(config_of(trusting), trusting)
        assert loaded.certificate["subjectAltName"] == (("URI", "spiffe://example.org/shop/n1"),)


async def looks(count: int) -> None:
    """Let the node look at its files so often."""
    await trio.sleep(count * POLL_SECONDS)


@attrs.frozen
class Watched:
    """Credentials that are kept current, and the events about them."""

    authority: Authority
    current: CurrentCredentials
    events: EventReceiver


@pytest.fixture
async def watched(tmp_path: Path, nursery: trio.Nursery) -> AsyncIterator[Watched]:
    """A node that has looked at its files once, in simulated time."""
    authority = Authority(tmp_path)
    settings = authority.issue("n1")
    config = config_of(settings)
    current = CurrentCredentials(config, settings, load_credentials(config, settings))
    hub = EventHub(config.node_id, stopwatch=trio.current_time, blocked_threshold=1)
    with hub.subscribe(10) as events:
        nursery.start_soon(current.keep_current, test_environment(1), hub)
        await trio.sleep(POLL_SECONDS / 2)
        yield Watched(authority, current, events)


async def test_renewed_certificate(autojump_clock: MockClock, watched: Watched) -> None:
    """Changed files are in use after a few seconds, with one event."""
    before = watched.current.current
    watched.authority.issue("n1", "n1", "renewed", days=(-1, 10))
    await looks(1)
    assert watched.current.current is before
    await looks(3)
    after = watched.current.current
    assert after.certificate["subjectAltName"] == (("DNS", "n1"), ("DNS", "renewed"))
    assert isinstance(watched.events.receive_nowait(), CertificateRenewed)
    with pytest.raises(trio.WouldBlock):
        watched.events.receive_nowait()


async def test_renewed_certificate_without_its_key(autojump_clock: MockClock, watched: Watched) -> None:
    """While the files do not belong together the old ones stay in use, with one event; then the new ones are loaded."""
    before, settings = watched.current.current, watched.current.settings
    old_key = settings.key.read_bytes()
    watched.authority.issue("n1", "n1", "renewed")
    new_key = settings.key.read_bytes()
    settings.key.write_bytes(old_key)
    await looks(20)
    assert watched.current.current is before
    event = watched.events.receive_nowait()
    assert isinstance(event, CertificateNotLoaded)
    assert "is not the key of the certificate" in event.problem
    settings.key.write_bytes(new_key)
    await looks(3)
    assert watched.current.current is not before
    assert isinstance(watched.events.receive_nowait(), CertificateRenewed)


@pytest.mark.parametrize("change", ["half-written", "removed", "empty", "of another member"])
async def test_files_that_cannot_be_used(autojump_clock: MockClock, watched: Watched, change: str) -> None:
    """A node goes on with its old certificate whatever happens to the files."""
    before, settings = watched.current.current, watched.current.settings
    match change:
        case "half-written":
            settings.certificate.write_bytes(settings.certificate.read_bytes()[:100])
        case "removed":
            settings.authority.unlink()
        case "empty":
            settings.key.write_bytes(b"")
        case _:
            watched.authority.issue("n1", "n2")
    await looks(20)
    assert watched.current.current is before
    assert isinstance(watched.events.receive_nowait(), CertificateNotLoaded)
    with pytest.raises(trio.WouldBlock):
        watched.events.receive_nowait()


DAY = 86400


@pytest.mark.parametrize(
    ("lifetime", "warnings"),
    [(1, [1 / 4, 1 / 10, 0]), (90, [20, 3, 0]), (365, [20, 3, 0])],
    ids=["step-ca: a day", "90 days", "a year"],
)
async def test_warnings_before_the_end(
    autojump_clock: MockClock, watched: Watched, monkeypatch: pytest.MonkeyPatch, lifetime: float, warnings: list[float]
) -> None:
    """A certificate that ends gives three warnings in all: early, late, and when it has ended."""
    watched.authority.issue("n1", days=(-0.001, lifetime))
    await looks(3)
    assert isinstance(watched.events.receive_nowait(), CertificateRenewed)
    ends = watched.current.current.ends
    for days_left in warnings:
        for before in (0.01, -0.01, -0.011):
            monkeypatch.setattr(credentials, "unix_time", lambda: ends - (days_left + before) * DAY)  # noqa: B023
            await looks(2)
            if before == -0.01:
                event = watched.events.receive_nowait()
                assert isinstance(event, CertificateExpires)
                assert event.expired == (days_left == 0)
            with pytest.raises(trio.WouldBlock):
                watched.events.receive_nowait()


@pytest.mark.parametrize(("curve", "is_accepted"), [("prime256v1", True), ("secp384r1", False), ("secp521r1", False)])
def test_strangers_cannot_choose_a_slow_key_exchange(tmp_path: Path, curve: str, is_accepted: bool) -> None:
    """A node exchanges keys in one way, a fast one, because each step blocks the event loop (A2, A3)."""
    stranger = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    stranger.check_hostname, stranger.verify_mode = False, ssl.CERT_NONE
    stranger.set_ecdh_curve(curve)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        stranger.wrap_bio(to_client, to_server).do_handshake()
    accepting = Authority(tmp_path).transport("n1").credentials.current.accepting
    with pytest.raises(ssl.SSLError) as caught:
        accepting.wrap_bio(to_server, to_client, server_side=True).do_handshake()
    assert isinstance(caught.value, ssl.SSLWantReadError) == is_accepted
