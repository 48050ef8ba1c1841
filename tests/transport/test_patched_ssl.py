"""TLS in a process where truststore or gevent has replaced ``ssl.SSLContext``."""

import http.client
import shutil
import signal
import socket
import ssl
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
import truststore

from tests.etcd.servers import Server, running, wait_for
from tests.processes.programs import ROOT, TIMEOUT_SECONDS
from tests.support.disk import SMALL_LOG
from tests.support.ports import held_ports
from tests.support.tls import Authority

REFUSED = "TLSV1_ALERT_UNKNOWN_CA"


def contexts_of(issuer, trusted):
    """By role: a context with a certificate from ``issuer``."""
    contexts = {}
    for role, name in {"member": "n2", "client": "client", "server": "n2"}.items():
        tls = issuer.issue(name)
        context = contexts[role] = ssl.SSLContext(
            ssl.PROTOCOL_TLS_SERVER if role == "server" else ssl.PROTOCOL_TLS_CLIENT
        )
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(trusted.file)
        context.load_cert_chain(tls.certificate, tls.key)
    return contexts


def issue(authority, name, directory):
    """Write a new certificate into ``directory``, and return it in DER format."""
    tls = authority.issue(name)
    directory.mkdir(exist_ok=True)
    for file in ("certificate", "key", "authority"):
        shutil.copy(getattr(tls, file), directory / f"{file}.new").replace(directory / f"{file}.pem")
    return ssl.PEM_cert_to_DER_cert(tls.certificate.read_text())


def ask(port, context):
    """Send an HTTP request.  Returns the status, the TLS alert, or "no HTTP" if the request got through TLS."""
    with closing(http.client.HTTPSConnection("127.0.0.1", port, timeout=TIMEOUT_SECONDS, context=context)) as client:
        client.connect()
        # A peer that has refused may have closed already.  Its alert can still be read.
        with suppress(OSError):
            client.sock.sendall(b"GET /version HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        try:
            answer = client.sock.recv(100)
        except ssl.SSLError as error:
            return error.reason
        except ConnectionResetError:
            return "no HTTP"
        return int(answer.split()[1]) if answer.startswith(b"HTTP/") else "no HTTP"


def answer(listener, context):
    """Shake hands with the next dialler that still waits.  Returns its certificate, or its TLS alert."""
    listener.settimeout(TIMEOUT_SECONDS)
    while True:
        connection, _ = listener.accept()
        connection.settimeout(TIMEOUT_SECONDS)
        try:
            with connection, context.wrap_socket(connection, server_side=True) as tls:
                return tls.getpeercert(binary_form=True)
        except (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError):
            continue
        except ssl.SSLError as error:
            return error.reason


@pytest.mark.gate_cases(2)
@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "injects_later"),
    [
        ("truststore", False),
        ("import,pip._vendor.truststore", False),
        ("import", True),
        ("gevent", False),
        ("gevent,truststore", False),
        ("pip._vendor.truststore,gevent", False),
    ],
)
def test_only_the_clusters_ca_is_trusted(steps, injects_later, tmp_path):
    """A member, its gateway and a client refuse a CA of the host and accept their own, before and after a reload."""
    own, host = Authority(tmp_path / "own"), Authority(tmp_path / "host", "host")
    # Only some versions of pip bring truststore, so the test makes the copy.
    shutil.copytree(Path(truststore.__file__).parent, tmp_path / "pip/_vendor/truststore")
    (tmp_path / "pip/__init__.py").touch()
    variables = SMALL_LOG | {"SSL_CERT_FILE": str(host.file), "PYTHONPATH": f"{ROOT}:{tmp_path}"}
    ours, theirs = contexts_of(own, own), contexts_of(host, own)
    with (
        held_ports(2) as (port, gateway),
        socket.create_server(("127.0.0.1", 0)) as for_member,
        socket.create_server(("127.0.0.1", 0)) as for_client,
    ):
        listeners = {"n1": for_member, "client": for_client}

        def renew():
            return {name: issue(own, name, tmp_path / f"tls-{name}") for name in listeners}

        def check(certificates):
            for name, listener in listeners.items():
                wait_for(lambda name=name: answer(listeners[name], ours["server"]) == certificates[name], name)
                assert answer(listener, theirs["server"]) == REFUSED
            for role in ("member", "client"):
                assert (ask(port, ours[role]), ask(port, theirs[role])) == ("no HTTP", REFUSED)
            assert (ask(gateway, ours["client"]), ask(gateway, theirs["client"])) == (200, REFUSED)

        first = renew()
        command = [sys.executable, "-m", "tests.transport.patched_member", steps]
        command += [f"127.0.0.1:{for_client.getsockname()[1]}", tmp_path / "tls-client", "serve", "--node-id=n1"]
        command += [f"--members=n1=127.0.0.1:{port},n2=127.0.0.1:{for_member.getsockname()[1]}"]
        command += [f"--data-directory={tmp_path / 'n1'}", f"--etcd=127.0.0.1:{gateway}", f"--tls={tmp_path}/tls-n1"]
        with running(Server("n1", command, gateway, tmp_path, variables=variables)) as server:
            wait_for(lambda: "gateway is at" in server.log or not server.is_running, "the gateway")
            assert server.is_running, server.log
            if injects_later:
                server.process.send_signal(signal.SIGUSR1)
                wait_for(lambda: "injected" in server.log, "the injection")
            check(first)
            check(renew())
