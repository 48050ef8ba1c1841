"""``trio-raft serve`` and its clients, as real processes."""

import http.client
import json
import os
import pty
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
import trio

import trio_raft
import trio_raft.sync
from tests.processes.programs import OWN_SESSION, STEADY_FLAGS
from tests.support.ports import held_ports
from trio_raft.store import Put, connect_store, open_store

pytestmark = pytest.mark.usefixtures("warm_starts")

PATIENCE = 30


class Shell:
    """Starts commands in one directory, and kills those that are left."""

    def __init__(self, directory, ports, stack):
        self.directory, self._stack = directory, stack
        self.addresses = [f"127.0.0.1:{port}" for port in ports]

    def start(self, *arguments, stdout=subprocess.PIPE, **variables):
        environment = {name: text for name, text in os.environ.items() if not name.startswith("TRIO_RAFT_")}
        environment["PYTHONPATH"] = str(Path(trio_raft.__file__).parent.parent)
        environment |= {f"TRIO_RAFT_{k}": v for k, v in {"ADDRESS": self.addresses[0], **variables}.items()}
        command = [sys.executable, "-m", "trio_raft", *arguments]
        pipes = {"stdin": subprocess.PIPE, "stdout": stdout, "stderr": subprocess.PIPE, "bufsize": 0}
        process = subprocess.Popen(command, cwd=self.directory, env=environment, **pipes, **OWN_SESSION)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def run(self, *arguments, data=b"", status=0, **variables):
        """The output; after a failure, the only line of the errors."""
        process = self.start(*arguments, **variables)
        out, errors = process.communicate(data, timeout=PATIENCE)
        assert process.returncode == status, errors
        assert errors.count(b"\n") <= bool(status), errors
        return errors if status else out

    def serve(self, *arguments, **variables):
        process = self.start("serve", *arguments, **variables)
        line_with(process.stderr, b"is serving on")
        return process


def line_with(stream, words=b""):
    deadline, seen = time.monotonic() + PATIENCE, []
    while select.select([stream], [], [], max(deadline - time.monotonic(), 0))[0] and (line := stream.readline()):
        if words in line:
            return line
        seen.append(line)
    raise AssertionError(f"no {words} in {seen}")


@pytest.fixture
def shell(tmp_path):
    with held_ports(3) as ports, ExitStack() as stack:
        yield Shell(tmp_path, ports, stack)


@pytest.mark.soak
def test_serve_opens_the_directory_of_open_store(shell):
    async def fill():
        async with open_store(shell.directory / "trio-raft-data") as store:
            for part in range(3):
                await store.commit(Put(f"k/{part}{number:03}", number) for number in range(700))

    trio.run(fill)
    server = shell.serve("--log-format", "json")
    assert len(shell.run("list", "k/").splitlines()) == 2100
    assert len(json.loads(shell.run("list", "--json"))["items"]) == 2100
    assert b"ERROR" in shell.run("serve", status=1, ADDRESS=shell.addresses[1])
    listing = shell.start("list")
    listing.stdout.close()
    assert (listing.wait(PATIENCE), listing.stderr.read()) == (141, b"")
    server.send_signal(signal.SIGINT)
    assert server.wait(PATIENCE) == 0
    assert [json.loads(line)["message"] for line in server.stderr][-1] == "n1 stopped"


def test_keys(shell):
    shell.serve()
    first = shell.run("put", "a", "--absent", data=b"\x1b[2J\n").decode().strip()
    assert shell.run("get", "a") == b"\x1b[2J\n"
    ours, theirs = pty.openpty()
    with open(ours, "rb", buffering=0) as terminal, open(theirs, "wb") as output:
        shell.start("get", "a", stdout=output)
        assert line_with(terminal) == b"\\u001b[2J\r\n"
    assert b"exists" in shell.run("put", "a", "x", "--absent", status=4)
    put = shell.start("put", "a", "--type", "json", '[{"$base64": "AAE="}]', "--expect", first, "--ttl", "100ms")
    assert put.communicate(timeout=PATIENCE)[1] == b""
    assert put.returncode == 0
    watch = shell.start("watch", "--json", "--after", first)
    changes = [json.loads(line_with(watch.stdout)) for _ in range(2)]
    assert [(each["kind"], each.get("value")) for each in changes] == [
        ("put", [{"$base64": "AAE="}]),
        ("expired", None),
    ]
    watch.terminate()
    assert (watch.wait(PATIENCE), watch.stderr.read()) == (130, b"interrupted\n")
    assert b"does not exist" in shell.run("get", "a", status=3)
    shell.run("put", "b", "--type", "bytes", data=b"\xff\n")
    assert shell.run("get", "b") == b"\xff\n"
    shell.run("delete", "b")
    shell.run("delete", "b", status=3)


def test_no_server(shell):
    assert b"connection refused" in shell.run("put", "a", "1", status=5, TIMEOUT="0.5")


@pytest.mark.soak
def test_cluster_with_tls_from_variables_hands_over(shell):
    members = [f"pod-{number}={address}" for number, address in enumerate(shell.addresses)]
    shell.run("certificates", "tls", *members, "client")
    shared = {"MEMBERS": ",".join(members), "ADDRESS": ""}
    servers = {
        name: shell.start("serve", *STEADY_FLAGS, NODE_ID=name, DATA_DIRECTORY=name, TLS=f"tls/{name}", **shared)
        for name in ("pod-0", "pod-1", "pod-2")
    }
    client = {"ADDRESS": ",".join(shell.addresses), "TLS": "tls/client", "TIMEOUT": str(PATIENCE)}
    line_with(servers["pod-0"].stderr, b"is serving on")
    shell.run("put", "a", "1", **client)
    leader = servers.pop(line_with(servers["pod-0"].stderr, b"the leader of term").split()[-1].decode())
    leader.terminate()
    assert leader.wait(PATIENCE) == 0
    assert shell.run("get", "a", **client) == b"1\n"
    for server in servers.values():
        server.kill()
    # The old leader may hear of the new term in any reply, so only the successor is sure to log the cause.
    assert b"asked it to take over" in b"".join(server.stderr.read() for server in servers.values())


@pytest.mark.soak
def test_removed_member_ends_cleanly(shell):
    first, second, _ = shell.addresses
    server = shell.start("serve", "--node-id", "n2", "--join", first, ADDRESS=second)

    async def add_and_remove():
        config = trio_raft.Config(
            node_id="n1", cluster_id="store", members={"n1": first}, data_directory=shell.directory / "n1"
        )
        with trio.fail_after(PATIENCE):
            async with open_store(config) as store:
                await trio.to_thread.run_sync(line_with, server.stderr, b"is serving on")
                await store.node.add_member("n2", second)
                await store.node.remove_member("n2")
                assert await trio.to_thread.run_sync(server.wait, PATIENCE) == 0

    trio.run(add_and_remove)
    assert b"n2 was removed from the cluster" in server.stderr.read().splitlines()[-1]


def test_lock_passes_token_status_and_signals(shell):
    shell.serve()
    holder = shell.start("lock", "l", "--", "sh", "-c", 'echo "$TRIO_RAFT_TOKEN" "$@"; exec sleep 60', "sh", "--", "$x")
    token, *words = line_with(holder.stdout).decode().split()

    async def tokens():
        async with connect_store(shell.addresses[0]) as store:
            return [each.token for each in await store.holders("l")]

    assert (trio.run(tokens), words) == ([token], ["--", "$x"])
    assert b"is held" in shell.run("lock", "l", "--no-wait", "--", "true", status=124)
    assert b"not granted" in shell.run("lock", "l", "--wait-timeout", "0.2", "--", "true", status=124)
    assert b"is held" in shell.run("lock", "l", "--wait-timeout", "0s", "--", "true", status=124)
    holder.terminate()
    assert holder.wait(PATIENCE) == 128 + signal.SIGTERM
    shell.run("lock", "l", "--wait-timeout", "0", "--", "sh", "-c", "exit 9", status=9)
    shell.run("lock", "l", "--no-wait", "--", "./absent", status=127)
    shell.run("lock", "l", "--no-wait", "--", "/", status=126)


# No handlers: Python delays one whose signal arrives just before a blocking read, and may run it inside another.
ECHO_SIGNALS = """
import os, signal, sys, threading
numbers = [int(number) for number in sys.argv[1:]]
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
def echo():
    while True:
        os.write(1, b"%d\\n" % signal.sigwait(numbers))
threading.Thread(target=echo, daemon=True).start()
print("ready", flush=True)
input()
"""


def wait_for_leases(shell, count):
    async def poll():
        with trio.fail_after(PATIENCE):
            async with connect_store(shell.addresses) as store:
                while (await store.usage()).leases != count:  # noqa: ASYNC110
                    await trio.sleep(0.05)

    trio.run(poll)


@pytest.mark.soak
def test_lock_survives_signals_for_its_command(shell):
    """The holder passes them on, and a standby goes on waiting."""
    names = "SIGUSR1", "SIGUSR2", "SIGHUP", "SIGALRM", "SIGABRT", "SIGXCPU", "SIGPWR", "SIGRTMIN", "SIGRTMAX"
    numbers = [int(getattr(signal, name)) for name in names if hasattr(signal, name)]
    shell.serve()
    holder = shell.start("lock", "l", "--", sys.executable, "-c", ECHO_SIGNALS, *map(str, numbers))
    line_with(holder.stdout, b"ready")
    standby = shell.start("lock", "l", "--", "echo", "next")
    wait_for_leases(shell, 2)
    standby.send_signal(signal.SIGUSR1)
    for number in numbers:
        holder.send_signal(number)
        assert int(line_with(holder.stdout)) == number
    assert holder.communicate(b"\n", PATIENCE) == (b"", b"")
    assert standby.communicate(timeout=PATIENCE) == (b"next\n", b"")
    assert (holder.returncode, standby.returncode) == (0, 0)


def end_command_without_server(shell, timeout):
    server = shell.serve()
    holder = shell.start("lock", "l", "--ttl", "5min", "--", "sh", "-c", "echo $$; read line; exit 9", TIMEOUT=timeout)
    command = int(line_with(holder.stdout))
    server.kill()
    server.wait()
    holder.stdin.write(b"\n")
    with pytest.raises(ProcessLookupError):
        for _ in range(100 * PATIENCE):
            os.kill(command, 0)
            time.sleep(0.01)
    return holder


@pytest.mark.soak
def test_release_outlasts_a_restart(shell):
    holder = end_command_without_server(shell, "60")
    with pytest.raises(subprocess.TimeoutExpired):
        holder.wait(4)
    shell.serve()
    assert (holder.wait(PATIENCE), holder.stderr.read()) == (9, b"")
    shell.run("lock", "l", "--no-wait", "--", "true")


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("end", ["timeout", "signal"])
def test_lock_that_stays_is_reported(shell, end):
    holder = end_command_without_server(shell, "5" if end == "timeout" else "600")
    if end == "signal":
        holder.terminate()
    assert holder.wait(PATIENCE) == 9
    [line] = holder.stderr.readlines()
    assert line.startswith(b"warning: the lock 'l' may stay taken until its ttl of 300 s has passed")


@pytest.mark.soak
def test_every_command_ends_without_a_quorum(shell):
    """Also those that already waited.  A write that reports "nothing was written" is never applied."""
    members = ",".join(f"n{number}={address}" for number, address in enumerate(shell.addresses[:2]))
    settings = [{"NODE_ID": name, "DATA_DIRECTORY": name, "MEMBERS": members, "ADDRESS": ""} for name in ("n0", "n1")]
    _, second = (shell.serve(**each) for each in settings)
    shell.run("put", "a", "1", TIMEOUT=str(PATIENCE))
    holder = shell.start("lock", "l", "--", "sh", "-c", "echo ready; exec sleep 60")
    line_with(holder.stdout, b"ready")
    watch, waiter = shell.start("watch"), shell.start("lock", "l", "--", "true")
    line_with(watch.stdout)
    wait_for_leases(shell, 2)
    second.kill()
    second.wait()
    late = [shell.start(*words.split(), TIMEOUT="1") for words in ("put b 1", "delete a", "list", "lock m -- true")]
    assert [each.wait(PATIENCE) for each in (holder, waiter, watch, *late)] == [123, 125, 5, 5, 5, 5, 125]
    assert b"To resume, pass --after" in watch.stderr.read()
    shell.serve(**settings[1])
    assert shell.run("list", TIMEOUT=str(PATIENCE)) == b"a\t1\n"


@pytest.fixture
def stubborn(shell, request):
    """A server; a lock whose command has a child that ignores SIGTERM; a pipe that is open while that child lives.

    The parameter is the ttl.  By default it outlasts the test.
    """
    ttl = getattr(request, "param", "1h")
    server = shell.serve()
    os.mkfifo(shell.directory / "alive")
    script = "trap 'echo term' TERM; (trap '' TERM; exec 3>alive; echo ready; exec sleep 600) & wait; wait"
    with open(os.open(shell.directory / "alive", os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as alive:
        holder = shell.start("lock", "l", "--ttl", ttl, "--", "sh", "-c", script)
        line_with(holder.stdout, b"ready")
        yield server, holder, alive


@pytest.mark.alone
@pytest.mark.parametrize("stubborn", ["5"], indirect=True)
def test_lost_lease_ends_the_command_before_the_ttl(stubborn):
    server, holder, alive = stubborn
    server.kill()
    assert select.select([alive], [], [], 5)[0]
    line_with(holder.stdout, b"term")
    assert holder.wait(PATIENCE) == 123


def test_command_dies_with_a_killed_lock(stubborn):
    _, holder, alive = stubborn
    assert not select.select([alive], [], [], 0)[0]
    holder.kill()
    assert select.select([alive], [], [], PATIENCE)[0]


@pytest.mark.skipif(sys.platform != "linux", reason="finds the guard in /proc")
def test_guard_survives_signals_to_the_whole_service(stubborn):
    _, holder, alive = stubborn
    [guard] = [
        int(child)
        for file in Path(f"/proc/{holder.pid}/task").glob("*/children")
        for child in file.read_text().split()
        if b"killpg" in Path(f"/proc/{child}/cmdline").read_bytes()
    ]
    for number in (signal.SIGUSR1, signal.SIGHUP, signal.SIGTERM):
        os.kill(guard, number)
    holder.kill()
    assert select.select([alive], [], [], PATIENCE)[0]


def test_open_store_with_a_path_opens_no_port(shell):
    def ports():
        found = set()
        for number in map(int, os.listdir("/dev/fd")):
            with suppress(OSError), socket.fromfd(number, socket.AF_INET, socket.SOCK_STREAM) as each:
                if each.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and isinstance(each.getsockname(), tuple):
                    found.add(each.getsockname())
        return found

    before = ports()
    with trio_raft.sync.open_store(shell.directory / "data") as store:
        store.put("key", 1)
        assert ports() == before
        assert b"verified backup" in shell.run("backup", "saved", "-d", "data")


@pytest.mark.parametrize(("listening", "foreign"), [("127.0.0.1", 403), ("0.0.0.0", 200)])
def test_http_on_loopback_refuses_the_host_of_a_rebound_page(shell, listening, foreign):
    """A proxy names no port, or its own."""

    def status(host):
        with closing(http.client.HTTPConnection(shell.addresses[1], timeout=PATIENCE)) as connection:
            connection.request("GET", "/status", headers={"Host": host})
            return connection.getresponse().status

    port = shell.addresses[1].split(":")[1]
    shell.serve("--http", f"{listening}:{port}")
    own = [f"{host}:{port}" for host in ("127.0.0.1", "[::1]", "LOCALHOST")]
    assert {status(host) for host in (*own, "upstream", "raft.example", "raft.example:8443")} == {200}
    assert status(f"page.example:{port}") == foreign
