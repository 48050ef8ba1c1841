"""Two of three real members hang in an endless loop, and the operator follows the runbook."""

import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import trio

import trio_raft
from tests.processes import looping_member
from tests.processes.looping_member import POISON, Numbers
from tests.processes.programs import COMMAND_POLL_SECONDS, OWN_SESSION
from tests.processes.test_command_line import PATIENCE
from tests.processes.test_operating import Operator
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

NAMES = ("n1", "n2", "n3")


class Site(Operator):
    def start_member(self, name):
        command = [sys.executable, looping_member.__file__, name, ",".join(self.addresses)]
        process = subprocess.Popen(command, cwd=self.directory, **OWN_SESSION)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def add(self, *numbers, seconds=PATIENCE):
        """The numbers that the cluster has afterwards.  Raises trio.TooSlowError."""

        async def add():
            with trio.fail_after(seconds):
                async with trio_raft.open_client(self.addresses, "numbers", Numbers) as client:
                    for number in numbers:
                        await client.propose(Numbers.add(number))
                    return await client.query(Numbers.all())

        return trio.run(add)

    def printed_command(self, names):
        """That in the log of the first of these members that hangs."""
        ends = time.monotonic() + PATIENCE
        while time.monotonic() < ends:
            for name in names:
                if found := re.search(r"trio-raft (reject .*)", (self.directory / f"{name}.log").read_text()):
                    return name, shlex.split(found[1])
            time.sleep(COMMAND_POLL_SECONDS)
        raise AssertionError("no member has printed the command")


def kill(*processes):
    for process in processes:
        process.kill()
        process.wait()


def test_the_cluster_serves_again_and_a_late_member_follows(tmp_path, monkeypatch):
    """All have every other acknowledged write (X4)."""
    monkeypatch.setenv("PYTHONPATH", str(Path(trio_raft.__file__).parent.parent))
    with held_ports(3) as ports, ExitStack() as stack:
        site = Site(tmp_path, ports, stack)
        members = {name: site.start_member(name) for name in NAMES}
        site.wait_status("n1", 0)
        assert site.add(1, 2) == [1, 2]
        kill(members.pop("n3"))
        assert site.add(3) == [1, 2, 3]
        with suppress(trio.TooSlowError, trio_raft.RaftError):
            site.add(POISON, seconds=2)

        hung, (verb, directory, *entry) = site.printed_command(members)
        assert Path(directory).name == hung
        assert b"is in use" in site.run(verb, directory, *entry, status=1)
        kill(*members.values())
        for name in members:
            assert b"is now marked as rejected" in site.run(verb, name, *entry)
        for name in members:
            site.start_member(name)
        assert site.add(4) == [1, 2, 3, 4]

        assert b"has no entry" in site.run(verb, "n3", *entry, status=1)
        site.start_member("n3")
        site.wait_status("n3", 0)
        verified = site.succeed("verify", "-d", "n3")
        assert sorted(verified["digests"]) == list(NAMES)
        assert len(set(verified["digests"].values())) == 1
