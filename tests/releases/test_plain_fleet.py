"""Plain-Python processes count and read through kills, pauses and partitions, with TLS and an old member."""

import itertools
import json
import shutil
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.etcd.servers import TOOL, run_tool, wait_for
from tests.processes.programs import TIMEOUT_SECONDS
from tests.support.disk import SMALL_LOG
from tests.support.extent import extent
from tests.support.patience import PATIENT
from tests.support.ports import held_ports
from tests.support.relay import Relay
from tests.support.releases import LAST
from tests.support.tls import Authority
from trio_raft import sync
from trio_raft._transport import local_users as diag

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc to tell who has dialled")

RELEASES = {"n1": LAST, "n2": None, "n3": None}
USERS, ROUNDS = extent(3, 16), extent(1, 8)


class Call(NamedTuple):
    name: str
    result: int
    began: float
    ended: float
    short_way_to: str
    leader: str


class User:
    """Follows the history of one process."""

    def __init__(self, process, history):
        self.process, self._history, self._rest = process, history, ""
        self.calls = []

    def read(self):
        *lines, self._rest = (self._rest + self._history.read()).split("\n")
        self.calls += [Call(*json.loads(line)) for line in lines]
        return self.calls


class Door(Relay):
    """In front of a member.  Members that dial it have a gate for each pair, so a partition leaves clients alone."""

    def __init__(self, port, target, name, fleet):
        super().__init__(port, target)
        self._name, self._fleet = name, fleet

    def gates_of(self, caller):
        dialler = f"socket:[{inode_of_other_end(caller)}]"
        for name, process in self._fleet.members.copy().items():
            if name != self._name and dialler in files_of(process):
                gate = self._fleet.gates[frozenset([name, self._name])]
                return gate, gate
        return super().gates_of(caller)


def inode_of_other_end(connected):
    """By sock_diag(7).  On a machine with many sockets, reading /proc/net/tcp takes longer than a dial may."""
    try:
        ports = [socket.htons(port) for _, port in (connected.getpeername(), connected.getsockname())]
    except OSError:
        return 0  # The caller has left.
    host = socket.inet_aton("127.0.0.1")
    header = diag._REQUEST.size, diag._SOCK_DIAG_BY_FAMILY, diag._NLM_F_REQUEST
    request = diag._REQUEST.pack(
        *header, socket.AF_INET, socket.IPPROTO_TCP, diag._ANY, *ports, host, host, 0, diag._ANY
    )
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, diag._NETLINK_SOCK_DIAG) as kernel:
        kernel.send(request)
        kind, _, _, inode = diag._REPLY.unpack_from(kernel.recv(1024).ljust(diag._REPLY.size))
    return inode if kind == diag._SOCK_DIAG_BY_FAMILY else 0


def files_of(process):
    with suppress(OSError):
        for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
            with suppress(OSError):
                yield str(descriptor.readlink())


class Fleet:
    def __init__(self, stack, directory, python_of):
        self._stack, self._directory, self._python_of = stack, directory, python_of
        self.members, self.users = {}, []
        self.gates = {frozenset(pair): threading.Event() for pair in itertools.combinations(RELEASES, 2)}
        self.heal()
        stack.callback(self.heal)
        ports = stack.enter_context(held_ports(6))
        self._ports = dict(zip(RELEASES, ports[3:], strict=True))
        self.doors = {
            name: stack.enter_context(Door(port, self._ports[name], name, self))
            for name, port in zip(RELEASES, ports[:3], strict=True)
        }
        self.addresses = [door.address for door in self.doors.values()]
        self.tls = directory / "tls"
        authority = Authority(self.tls)
        for name in *RELEASES, "client":
            files = authority.issue(name)
            (self.tls / name).mkdir()
            for part in "authority", "certificate", "key":
                shutil.copy(getattr(files, part), self.tls / name / f"{part}.pem")

    def start_member(self, name):
        listed = ",".join(f"{each}={door.address}" for each, door in self.doors.items())
        flags = [f"--node-id={name}", f"--members={listed}", f"--listen=127.0.0.1:{self._ports[name]}"]
        flags += [f"--data-directory={self._directory / name}", f"--tls={self.tls / name}"]
        self.members[name] = self._start(name, RELEASES[name], [*TOOL, "serve", *flags])

    def start_user(self, name):
        history = self._directory / f"{name}.jsonl"
        history.touch()
        program = [sys.executable, "-m", "tests.releases.counting_user"]
        process = self._start(name, None, [*program, ",".join(self.addresses), self.tls / "client", history])
        self.users.append(User(process, self._stack.enter_context(history.open())))

    def _start(self, name, release, command):
        options = self._python_of(release)
        # The faults are the test's subject, so an election that the load causes does no harm.
        options["env"] = {key: value for key, value in options["env"].items() if key not in PATIENT} | SMALL_LOG
        with (self._directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stderr=log, **options)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def isolate(self, name):
        for pair, gate in self.gates.items():
            if name in pair:
                gate.clear()

    def heal(self):
        for gate in self.gates.values():
            gate.set()

    def wait_for_short_way(self, among):
        """Until each user has made a further write and read on the short way, at one of these.  Returns the leader."""
        marks = {user: len(user.read()) for user in self.users}

        def has_used_it(user):
            assert user.process.poll() is None
            return {call.name for call in user.read()[marks[user] :] if call.short_way_to in among} == {"add", "get"}

        wait_for(lambda: all(map(has_used_it, self.users)), f"the short way to {among}", 2 * TIMEOUT_SECONDS)
        return next(call.leader for call in reversed(self.users[0].calls) if call.leader)

    def use_old_member(self):
        """The load may move the leadership on, and the users with it."""

        def has_served():
            run_tool("transfer", "n1", "--data-directory", self._directory / "n1", "--timeout=5s", check=False)
            return any(call.short_way_to == "n1" for user in self.users for call in user.read())

        wait_for(has_served, "the short way to the member of the last release", 2 * TIMEOUT_SECONDS)


def first_violation(calls):
    """Of linearizability, for a counter: a call that misses what had ended before it, or shows what began after it."""
    events = sorted([(call.began, False, call) for call in calls] + [(call.ended, True, call) for call in calls])
    highest = 0
    for _, is_end, call in events:
        if is_end:
            highest = max(highest, call.result)
        elif call.result < (highest + 1 if call.name == "add" else highest):
            return call
    return None


def test_check_finds_stale_and_early_reads():
    add = Call("add", 1, 2, 3, "", "")
    reads = [Call("get", *fields, "", "") for fields in [(0, 4, 5), (1, 0, 1), (0, 1, 4), (1, 1, 4)]]
    assert [first_violation([add, read]) for read in reads] == [reads[0], add, None, None]


def test_history_is_linearizable_and_each_write_is_applied_once(tmp_path, python_of):
    with ExitStack() as stack:
        fleet = Fleet(stack, tmp_path, python_of)
        for name in RELEASES:
            fleet.start_member(name)
        for number in range(USERS):
            fleet.start_user(f"user{number}")
        fleet.wait_for_short_way({*RELEASES})
        fleet.use_old_member()
        leader = fleet.wait_for_short_way({*RELEASES})
        for fault in ["partition", "pause", "kill"] * ROUNDS:
            victim, process = leader, fleet.members[leader]
            if fault == "partition":
                fleet.isolate(victim)
            else:
                process.send_signal(signal.SIGSTOP if fault == "pause" else signal.SIGKILL)
            leader = fleet.wait_for_short_way({*RELEASES} - {victim})
            fleet.heal()
            if fault == "pause":
                process.send_signal(signal.SIGCONT)
            elif fault == "kill":
                process.wait(TIMEOUT_SECONDS)
                fleet.start_member(victim)
        for user in fleet.users:
            user.process.stdin.close()
        assert [user.process.wait(TIMEOUT_SECONDS) for user in fleet.users] == [0] * USERS
        calls = [call for user in fleet.users for call in user.read()]
        with sync.connect_store(fleet.addresses, tls=fleet.tls / "client") as store:
            total = store.get("count", timeout=TIMEOUT_SECONDS).value

    assert sorted(call.result for call in calls if call.name == "add") == [*range(1, total + 1)]
    assert max(call.result for call in calls) == total
    assert first_violation(calls) is None
