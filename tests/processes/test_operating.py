"""``status``, ``member``, ``transfer``, ``events``, ``backup`` and ``verify`` against servers in real processes."""

import json
import os
import shutil
import signal
import threading
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest
import trio

from tests.processes.programs import COMMAND_POLL_SECONDS
from tests.processes.test_command_line import PATIENCE, Shell, line_with
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft import RaftError
from trio_raft.store import connect_store

pytestmark = pytest.mark.usefixtures("warm_starts")


class Operator(Shell):
    """The member n1 has the first address and the directory n1, and so on."""

    def address(self, name):
        return self.addresses[int(name[1]) - 1]

    def member(self, name, *settings):
        variables = {"DATA_DIRECTORY": name, "ADDRESS": self.address(name), "LOG_LEVEL": "error"}
        return self.start("serve", "--node-id", name, *settings, **variables)

    def joiner(self, name, *settings):
        return self.member(name, "--join", ",".join(self.addresses[:3]), *settings)

    def cluster(self, *names):
        members = ",".join(f"{name}={self.address(name)}" for name in names)
        servers = {name: self.member(name, "--members", members) for name in names}
        self.wait_status(names[0], 0)
        return servers

    def call(self, *arguments):
        process = self.start(*arguments)
        out, errors = process.communicate(timeout=PATIENCE)
        assert b"Traceback" not in errors
        return process.returncode, out.decode(), errors.decode()

    def succeed(self, *arguments):
        """The JSON object.  There may be progress."""
        status, out, errors = self.call(*arguments, "--json")
        assert status == 0, (out, errors)
        return json.loads(out)

    def wait_status(self, name, wanted, condition=bool):
        ends = time.monotonic() + PATIENCE
        while True:
            status, out, errors = self.call("status", "-d", name, "--json")
            if status == wanted and condition(json.loads(out)):
                return json.loads(out)
            assert time.monotonic() < ends, (status, out, errors)
            time.sleep(COMMAND_POLL_SECONDS)

    @contextmanager
    def writing(self):
        """Yields the growing list of the keys whose writes were acknowledged, once it has some."""
        keys, has_written, ended = [], threading.Event(), threading.Event()

        async def write():
            async with connect_store(self.addresses[:3], "store") as store:
                while not ended.is_set():
                    with trio.move_on_after(5), suppress(RaftError):
                        await store.put(key := f"key/{len(keys)}", key)
                        keys.append(key)
                    if len(keys) >= 5:
                        has_written.set()
                    await trio.sleep(extent(0.1, 0.03))

        thread = threading.Thread(target=trio.run, args=(write,))
        thread.start()
        try:
            assert has_written.wait(PATIENCE)
            yield keys
        finally:
            ended.set()
            thread.join()

    def keys(self, *options):
        items = self.succeed("list", "key/", "--timeout", "20", *options)["items"]
        return {each["key"] for each in items if each["value"] == each["key"]}


@pytest.fixture
def shell(tmp_path):
    with held_ports(4) as ports, ExitStack() as stack:
        yield Operator(tmp_path, ports, stack)


def roles(listed):
    return {each["id"]: each["role"] for each in listed["members"]}


def test_replace_a_dead_member_under_writes(shell):
    servers = shell.cluster("n1", "n2", "n3")
    with shell.writing() as keys:
        servers["n3"].kill()
        # A busy machine can degrade the cluster in other ways first.
        status = shell.wait_status("n1", 3, lambda status: roles(status)["n3"] == "unreachable")
        assert (status["tolerates"], roles(status)["n3"]) == (0, "unreachable")
        assert b"not a quorum. First repair, replace or remove n3" in shell.run(
            "member", "remove", "n2", "-d", "n1", status=1
        )
        replace = shell.start("member", "replace", "n3", "n4", shell.address("n4"), "-d", "n2", "--json")
        line_with(replace.stderr, b"waiting for n4 to answer")
        shell.joiner("n4")
        out, errors = replace.communicate(timeout=PATIENCE)
        assert replace.returncode == 0, errors
        assert roles(json.loads(out)) == {"n1": "voter", "n2": "voter", "n4": "voter"}
        assert shell.wait_status("n4", 0)["tolerates"] == 1
        assert sorted(shell.succeed("verify", "-d", "n4")["digests"]) == ["n1", "n2", "n4"]
    assert shell.keys() >= {*keys}


@pytest.mark.soak
def test_rebuild_three_members_from_a_backup(shell):
    servers = shell.cluster("n1", "n2", "n3")
    with shell.writing() as keys:
        follower = next(name for name, role in roles(shell.wait_status("n1", 0)).items() if role == "follower")
        before = {*keys}
        shell.succeed("backup", "saved", "-d", follower)
    for name, server in servers.items():
        server.kill()
        server.wait()
        shutil.rmtree(shell.directory / name)
    shell.succeed("snapshot", "restore", "saved", "--to", "n1", "--node-id", "n1", "--cluster-id", "second")
    for name in servers:
        shell.joiner(name, "--cluster-id", "second")
    shell.wait_status("n1", 0)
    for name in ("n2", "n3"):
        shell.succeed("member", "add", name, shell.address(name), "-d", "n1")
    assert shell.wait_status("n3", 0)["tolerates"] == 1
    assert len(shell.succeed("verify", "-d", "n2")["digests"]) == 3
    assert shell.keys("--cluster-id", "second") >= before


def test_member_that_hangs_and_then_dies(shell):
    servers = shell.cluster("n1", "n2")
    servers["n2"].send_signal(signal.SIGSTOP)
    os.waitpid(servers["n2"].pid, os.WUNTRACED)
    assert b"has not answered for 1.2 s" in shell.run("status", "-d", "n2", status=6)
    assert shell.wait_status("n1", 4)["problems"][0]["code"] == "no_quorum"
    assert b"without a quorum" in shell.run("member", "remove", "n2", "-d", "n1", status=4)
    status, _, errors = shell.call("backup", "saved", "-d", "n1")
    assert (status, errors.splitlines()[-1][:16]) == (4, "error: no leader")
    servers["n2"].kill()
    servers["n2"].wait()
    assert b"no node runs in" in shell.run("status", "-d", "n2", status=5)
    shutil.copytree(shell.directory / "n2", shell.directory / "copy")
    assert sorted(each.name for each in shell.directory.iterdir()) == ["copy", "n1", "n2"]


def test_following_events_and_interrupting(shell):
    server = shell.cluster("n1")["n1"]
    first, second, third = (shell.start("events", "--json", DATA_DIRECTORY="n1") for _ in range(3))
    for reader in (first, second, third):
        line_with(reader.stdout, b"LeaderChanged")
    third.stdout.close()
    shell.succeed("backup", "saved", "-d", "n1")
    assert json.loads(line_with(first.stdout, b"SnapshotTaken"))["level"] == "info"
    assert (third.wait(PATIENCE), third.stderr.read()) == (141, b"")
    first.send_signal(signal.SIGINT)
    assert (first.wait(PATIENCE), first.stderr.read()) == (130, b"interrupted\n")
    add = shell.start("member", "add", "n2", shell.address("n2"), "-d", "n1")
    line_with(add.stderr, b"waiting for n2")
    add.terminate()
    assert (add.wait(PATIENCE), add.stderr.read()[:40]) == (130, b"interrupted. The change may still happen")
    server.terminate()
    assert second.wait(PATIENCE) == 5
    assert second.stderr.read().endswith(b"has stopped\n")
    assert server.wait(PATIENCE) == 0
