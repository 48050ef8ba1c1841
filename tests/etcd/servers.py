"""Real servers of etcd's protocol, on free ports of loopback: ``trio-raft serve --etcd``, and Debian's etcd.

    with our_cluster(tmp_path, 3, tls=True) as cluster:
        cluster.follower().post("/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
        cluster.leader().kill()

All calls block.  Every wait is for a condition, with a long timeout.
"""

import http.client
import json
import shutil
import signal
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from tests.etcd.programs import missing
from tests.processes.programs import POLL_SECONDS, TIMEOUT_SECONDS, environment
from tests.support.disk import SMALL_LOG
from tests.support.patience import PATIENT
from tests.support.ports import held_ports
from tests.support.tls import Authority

TOOL = (sys.executable, "-m", "trio_raft")


def wait_for(condition, what="the condition", seconds=TIMEOUT_SECONDS):
    """Return the first true result.  A server that cannot be reached counts as false."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError, http.client.HTTPException):
            if result := condition():
                return result
        time.sleep(POLL_SECONDS)
    raise AssertionError(f"waited {seconds} s for {what}")


def run_tool(*arguments, check=True):
    """Run ``trio-raft`` to its end."""
    command = [*TOOL, *map(str, arguments)]
    done = subprocess.run(
        command, capture_output=True, text=True, env=environment(), timeout=TIMEOUT_SECONDS, check=False
    )
    assert done.returncode == 0 or not check, done.stderr
    return done


def client_context(directory):
    """For the files of ``trio-raft certificates``, with the checks that Python 3.13 makes by default."""
    context = ssl.create_default_context(cafile=directory / "authority.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain(directory / "certificate.pem", directory / "key.pem")
    return context


class Server:
    """One process.  ``address`` is a member's own port, for the store's clients."""

    def __init__(self, name, command, port, directory, *, address="", context=None, variables=None):
        self.name, self.command, self.port, self.address, self.context = name, command, port, address, context
        self.url = f"{'https' if context else 'http'}://127.0.0.1:{port}"
        self.data_directory, self.log_file = directory / name, directory / f"{name}.log"
        self.process, self.variables = None, variables or {}

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    @property
    def log(self):
        return self.log_file.read_text()

    def start(self):
        """Does not wait."""
        assert not self.is_running
        with self.log_file.open("ab") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment() | self.variables
            )

    def kill(self, number=signal.SIGKILL):
        """Returns the exit status."""
        self.process.send_signal(number)
        return self.process.wait(TIMEOUT_SECONDS)

    def restart(self):
        """Kill it if it runs, start it, and wait until it answers, which needs a quorum."""
        self.kill()
        self.start()
        self.wait_until_ready()

    def lose_data(self):
        """Kill it if it runs, and delete its data directory."""
        self.kill()
        shutil.rmtree(self.data_directory)

    def header(self):
        """Of its status: its ids, revision and term."""
        return self.post("/v3/maintenance/status")[1]["header"]

    def wait_until_ready(self, status=200):
        def is_ready():
            assert self.is_running, self.log
            return self.post("/v3/kv/range", {"key": "AA=="})[0] == status

        wait_for(is_ready, f"{self.name}, whose log is {self.log_file}")

    def with_context(self, context):
        """This server, as another client reaches it."""
        return Server(self.name, (), self.port, self.log_file.parent, address=self.address, context=context)

    def connect(self):
        """A new connection of ``http.client``, which the caller closes."""
        if self.context:
            return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS, context=self.context)
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)

    def post(self, path, body=None, headers=None):
        """Returns the status and the decoded JSON.  Bytes are sent as they are."""
        connection = self.connect()
        try:
            connection.request("POST", path, body if isinstance(body, bytes) else json.dumps(body or {}), headers or {})
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        finally:
            connection.close()


class Cluster:
    """``client_files`` has ``authority.pem``, ``certificate.pem`` and ``key.pem``; it is None without TLS."""

    def __init__(self, members, client_files):
        self.members, self.client_files = members, client_files
        self.urls = [each.url for each in members]

    def leader(self):
        """Waits until a running member says that it leads."""

        def leads(member):
            status, answer = member.post("/v3/maintenance/status")
            return status == 200 and answer.get("leader") == answer["header"]["member_id"]

        return wait_for(lambda: next((each for each in self.members if each.is_running and leads(each)), None))

    def limited_to(self, namespace, *, read_only=False):
        """This cluster, as a client with a new limited certificate reaches it.  It cannot start or stop members."""
        tls = self.client_files.parent
        run_tool("certificates", tls, f"--namespace={namespace}", *["--read-only"] * read_only)
        files = tls / f"{'reader' if read_only else 'client'}@{namespace}"
        return Cluster([each.with_context(client_context(files)) for each in self.members], files)

    def authority(self, directory):
        """Issues any certificate with this cluster's CA."""
        tls, authority = self.client_files.parent, Authority(directory)
        authority.name = x509.load_pem_x509_certificate((tls / "authority.pem").read_bytes()).subject
        authority.key = load_pem_private_key((tls / "authority.key").read_bytes(), None)
        return authority

    def follower(self):
        leader = self.leader()
        return next(each for each in self.members if each.is_running and each is not leader)

    def wait_until_ready(self):
        """Until each running member answers, and lists the URLs of all."""

        def lists_all(member):
            listed = member.post("/v3/cluster/member/list")[1].get("members", ())
            return sum("clientURLs" in each for each in listed) == len(self.members)

        for member in self.members:
            if member.is_running:
                member.wait_until_ready()
                wait_for(lambda member=member: lists_all(member), f"the URLs at {member.name}")


@contextmanager
def running(server):
    server.start()
    try:
        yield server
    finally:
        server.kill()


@contextmanager
def our_cluster(directory: Path, size=3, *, tls=False, patient=True, flags=(), open_files=None, program=TOOL):
    """Members n1, n2, … that are ready.  Unless they are ``patient``, they have the default timeouts."""
    directory.mkdir(parents=True, exist_ok=True)
    with held_ports(2 * size) as ports, ExitStack() as stack:
        addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports[:size], start=1)}
        named = [f"{name}={address}" for name, address in addresses.items()]
        client_files = directory / "tls" / "client" if tls else None
        if tls:
            run_tool("certificates", directory / "tls", *named, "client")
        variables = SMALL_LOG | (PATIENT if patient else {})
        context, members = client_files and client_context(client_files), []
        for (name, address), port in zip(addresses.items(), ports[size:], strict=True):
            command = ["sh", "-c", f'ulimit -n {open_files} && exec "$@"', "sh"] if open_files else []
            command += [*program, "serve", f"--node-id={name}", f"--members={','.join(named)}", *flags]
            command += [f"--data-directory={directory / name}", f"--etcd=127.0.0.1:{port}"]
            command += [f"--tls={directory / 'tls' / name}"] if tls else []
            server = Server(name, command, port, directory, address=address, context=context, variables=variables)
            members.append(stack.enter_context(running(server)))
        cluster = Cluster(members, client_files)
        cluster.wait_until_ready()
        yield cluster


@contextmanager
def real_etcd(directory: Path):
    """One member of the system's etcd, ready."""
    if (program := shutil.which("etcd")) is None:
        missing("etcd (Debian: etcd-server)")
    directory.mkdir(parents=True, exist_ok=True)
    with held_ports(2) as ports:
        url, peer = (f"http://127.0.0.1:{port}" for port in ports)
        command = [program, "--name=etcd", f"--data-dir={directory / 'etcd'}", f"--initial-cluster=etcd={peer}"]
        command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        command += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        with running(Server("etcd", command, ports[0], directory)) as server:
            server.wait_until_ready()
            yield server
