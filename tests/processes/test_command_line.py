"""``trio-raft serve`` and its clients, as real processes."""

import json
import os
import pty
import select
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

import trio_raft
from tests.support.ports import held_ports
from trio_raft.store import Put, connect_store, open_store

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
        process = self._stack.enter_context(subprocess.Popen(command, cwd=self.directory, env=environment, **pipes))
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
    shell.run("put", "a", "--type", "json", '[{"$base64": "AAE="}]', "--expect", first, "--ttl", "100ms")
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


def test_cluster_with_tls_from_variables_hands_over(shell):
    members = [f"pod-{number}={address}" for number, address in enumerate(shell.addresses)]
    shell.run("certificates", "tls", *members, "client")
    shared = {"MEMBERS": ",".join(members), "ADDRESS": ""}
    servers = {
        name: shell.start("serve", NODE_ID=name, DATA_DIRECTORY=name, TLS=f"tls/{name}", **shared)
        for name in ("pod-0", "pod-1", "pod-2")
    }
    client = {"ADDRESS": ",".join(shell.addresses), "TLS": "tls/client", "TIMEOUT": str(PATIENCE)}
    line_with(servers["pod-0"].stderr, b"is serving on")
    shell.run("put", "a", "1", **client)
    leader = servers.pop(line_with(servers["pod-0"].stderr, b"the leader of term").split()[-1].decode())
    leader.terminate()
    assert leader.wait(PATIENCE) == 0
    assert b"takes over, as the leader asked" in leader.stderr.read()
    assert shell.run("get", "a", **client) == b"1\n"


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
    holder.terminate()
    assert holder.wait(PATIENCE) == 128 + signal.SIGTERM
    shell.run("lock", "l", "--no-wait", "--", "sh", "-c", "exit 9", status=9)
    shell.run("lock", "l", "--no-wait", "--", "./absent", status=127)
    shell.run("lock", "l", "--no-wait", "--", "/", status=126)


@pytest.fixture
def stubborn(shell):
    """A server; a lock whose command has a child that ignores SIGTERM; a pipe that is open while that child lives."""
    server = shell.serve()
    os.mkfifo(shell.directory / "alive")
    script = "trap 'echo term' TERM; (trap '' TERM; exec 3>alive; echo ready; exec sleep 60) & wait; wait"
    with open(os.open(shell.directory / "alive", os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as alive:
        holder = shell.start("lock", "l", "--ttl", "5", "--", "sh", "-c", script)
        line_with(holder.stdout, b"ready")
        yield server, holder, alive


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
    assert select.select([alive], [], [], 4)[0]
