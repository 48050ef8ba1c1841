"""Real takeovers of a data directory, under writes: ``python -m tests.processes.takeovers sqlite 300``.

A successor repeats ``open_node`` while its predecessor serves.  Then the predecessor gets SIGTERM or SIGKILL.  The
processes are forks of this one, as under a web server's arbiter, so a takeover costs no import.
"""

import argparse
import json
import logging
import os
import random
import signal
import sqlite3
import sys
import tempfile
import time
import traceback
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path

import trio

import trio_raft
from tests.support.ports import held_ports

TIMEOUT_SECONDS = 60
POLL_SECONDS = 0.005
WRITERS = 4
WRITE_PAUSE_SECONDS = 0.004


def slow_to_start(machine):
    """As on a busy host.  If the predecessor can still apply a command once the index is read, it does."""
    applied_index = machine.applied_index

    def late():
        index = applied_index()
        time.sleep(0.05)
        return index

    vars(machine)["applied_index"] = late
    return machine


class Database(trio_raft.ReplicatedSQLite):
    migrations = ["create table receipts (receipt text)"]

    def connection_opened(self, db):
        db.execute("pragma wal_autocheckpoint = 20")  # So that kills hit checkpoints, too.

    @trio_raft.command
    def add(self, receipt: str) -> None:
        self.db.execute("insert into receipts values (?)", (receipt,))

    def receipts(self):
        return [receipt for (receipt,) in self.db.execute("select receipt from receipts order by rowid")]


class HandWritten(trio_raft.StateMachine[str, None]):
    runs_in_thread = True
    add = str

    def __init__(self, path):
        self.path = path
        self.db = None

    def applied_index(self):
        self.db = self.db or sqlite3.connect(self.path)
        self.db.execute("pragma journal_mode = wal")
        self.db.execute("pragma synchronous = normal")
        self.db.execute("create table if not exists receipts (receipt, entry)")
        return self.db.execute("select ifnull(max(entry), 0) from receipts").fetchone()[0]

    def apply(self, entry):
        with self.db:
            self.db.execute("insert into receipts values (?, ?)", (entry.command, entry.index))

    receipts = Database.receipts

    def node_closed(self):
        if self.db is not None:
            self.db.close()


MACHINES = {"sqlite": Database, "hand-written": HandWritten}


class Process:
    """A child that runs one member, and appends what happens to a file."""

    def __init__(self, name, config, machine, path):
        self.name = name
        self.said = {"refused": [], "found": [], "acknowledged": [], "warned": [], "failed": []}
        self._file = path.with_name(f"{name}.jsonl")
        self._file.touch()
        self._offset = 0
        self._arbiter = os.getpid()
        self.pid = os.fork()
        if not self.pid:
            try:
                logging.getLogger("trio_raft").addFilter(self._note_warning)
                trio.run(self._take_over, config, machine, path)
            except BaseException:
                self._say("failed", traceback.format_exc())
            finally:
                os._exit(0)

    # ------------------------------------------------------------------------------------ in the child

    def _say(self, event, value):
        with self._file.open("a") as file:
            file.write(json.dumps([event, value]) + "\n")

    def _note_warning(self, record):
        if record.levelno >= logging.WARNING:
            self._say("warned", record.getMessage())
        return False

    async def _take_over(self, config, machine, path):
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            while os.getppid() == self._arbiter:
                try:
                    async with trio.open_nursery() as nursery:
                        node = await nursery.start(trio_raft.serve_node, config, slow_to_start(machine(path)))
                        nursery.start_soon(self._close_at_the_end, node, signals, nursery.cancel_scope)
                        nursery.start_soon(self._serve, node, machine, nursery)
                except* trio_raft.DirectoryInUse:
                    self._say("refused", None)
                else:
                    return
                await trio.sleep(0.001)

    async def _close_at_the_end(self, node, signals, scope):
        """The writers go on while it closes."""
        while os.getppid() == self._arbiter:
            with trio.move_on_after(1):
                await anext(signals)
                break
        await node.aclose()
        scope.cancel()

    async def _serve(self, node, machine, nursery):
        while True:
            with suppress(trio_raft.NoLeader, trio_raft.NotLeader):
                await node.wait_leader()
                self._say("found", await node.read(machine.receipts))
                break
            await trio.sleep(POLL_SECONDS)
        numbers = count()
        for _ in range(WRITERS):
            nursery.start_soon(self._write, node, machine, numbers)

    async def _write(self, node, machine, numbers):
        for number in numbers:
            receipt = f"{self.name}.{number}"
            with suppress(trio_raft.NoLeader, trio_raft.NotLeader, trio_raft.OutcomeUnknown, trio.ClosedResourceError):
                await node.propose(machine.add(receipt))
                self._say("acknowledged", receipt)
            await trio.sleep(WRITE_PAUSE_SECONDS)

    # ------------------------------------------------------------------------------------ in the arbiter

    def listen(self):
        with self._file.open("rb") as file:
            file.seek(self._offset)
            *lines, _ = file.read().split(b"\n")
        for line in lines:
            self._offset += len(line) + 1
            event, value = json.loads(line)
            self.said[event].append(value)
        assert not self.said["failed"], f"{self.name} failed: {self.said['failed'][0]}"

    def wait_for(self, event):
        until(lambda: self.listen() or self.said[event], f"{self.name} has {event} nothing")
        return self.said[event][0]

    def end(self, signal_number):
        os.kill(self.pid, signal_number)
        until(lambda: os.waitpid(self.pid, os.WNOHANG)[0], f"{self.name} does not end")
        self.pid = None
        self.listen()
        self._file.unlink()


def until(condition, problem):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, problem
        time.sleep(POLL_SECONDS)


class Arbiter:
    def __init__(self, machine, directory, ports):
        self.machine = machine
        self.directory = directory
        self.members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        self.counts = Counter()
        self.acknowledged = set()
        """By the processes that have ended."""
        self.found = []
        """By the last start."""
        self.running = []
        self._numbers = count()

    def start(self, member, file="state"):
        config = trio_raft.Config(
            node_id=member, cluster_id="takeovers", members=self.members, data_directory=self.directory / member
        )
        path = self.directory / f"{member}-{file}.db"
        self.running.append(Process(f"{member}.{next(self._numbers)}", config, self.machine, path))
        return self.running[-1]

    def end(self, process, signal_number):
        process.end(signal_number)
        self.running.remove(process)
        self.acknowledged.update(process.said["acknowledged"])
        self.counts["refused attempts"] += len(process.said["refused"])
        self.counts["rebuilt"] += sum("builds it again" in warning for warning in process.said["warned"])

    def check(self, process):
        found = process.wait_for("found")
        assert [receipt for receipt, times in Counter(found).items() if times > 1] == [], "applied twice"
        assert self.acknowledged - set(found) == set(), "skipped"
        assert found[: len(self.found)] == self.found, "differs from an earlier start"
        self.found = found

    def run(self, takeovers, chance):
        serving = {member: self.start(member) for member in self.members}
        for number in range(takeovers):
            member = chance.choice([*serving])
            serving[member].wait_for("acknowledged")
            successor = self.start(member)
            successor.wait_for("refused")
            time.sleep(chance.uniform(0, 0.02))
            how = (signal.SIGTERM, signal.SIGKILL)[number % 2]
            self.end(serving[member], how)
            serving[member] = successor
            self.check(successor)
            self.counts[f"takeovers by {how.name}"] += 1
        assert self.counts["rebuilt"] == 0
        # A command that nobody has acknowledged must not be skipped either.  So compare with a replay of the log.
        self.end(serving[member], signal.SIGTERM)
        self.check(self.start(member, "replayed"))
        self.counts["commands"] = len(self.found)


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition(":")[0])
    parser.add_argument("machine", choices=MACHINES)
    parser.add_argument("takeovers", type=int)
    parser.add_argument("--size", type=int, default=1, help="members; default: %(default)s")
    options = parser.parse_args()
    trio_raft.serve_node  # noqa: B018  # Its first use imports all that a node needs.
    with tempfile.TemporaryDirectory() as directory, held_ports(options.size) as ports:
        arbiter = Arbiter(MACHINES[options.machine], Path(directory), ports)
        try:
            arbiter.run(options.takeovers, random.Random(0))
        finally:
            for process in arbiter.running:
                if process.pid is not None:
                    os.kill(process.pid, signal.SIGKILL)
                    os.waitpid(process.pid, 0)
    sys.stdout.write(json.dumps(arbiter.counts) + "\n")


if __name__ == "__main__":
    main()
