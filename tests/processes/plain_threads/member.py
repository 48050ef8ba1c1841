"""A child process: one node of ``trio_raft.sync``, whose threads write and read in every way.

It prints one JSON object for each call and event.  Its times are those of the monotonic clock, which the processes of
a machine share.  Each line on its standard input is an order for ``Oversleeper``, until ``{}`` stops the threads.  The
end of that input closes the node.

House rule: a write is reported before it begins, so that a kill cannot hide it.
"""

import itertools
import json
import logging
import os
import random
import sqlite3
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from pathlib import Path

import trio

import trio_raft
import trio_raft.sync
from tests.processes.plain_threads.mutants import MUTANTS
from trio_raft import NoLeader, NotLeader, OutcomeUnknown, ProposalDropped, command, query
from trio_raft._server.requests.in_caller import READS_BESIDE_WRITES

THREADS = 16

PAUSE_SECONDS = 0.2
"""The average pause of a thread between two calls."""

WRITE_SHARE = 0.25

CONSISTENCIES = ("linearizable", "lease", "lease", "stale", "stale")

WAYS = ("read", "query", "quick query", "slow query")

HERE = " in the caller's thread"

KINDS_OF_READS = [
    *(f"{consistency} {way}" for consistency in ("linearizable", "lease") for way in WAYS),
    *(f"{consistency} {way}{HERE}" for consistency in ("lease", "stale") for way in WAYS),
]
"""Those that each run must have.  A follower's lease read always crosses to the node's thread."""

CALL_SECONDS = 3
"""The timeout of half of the calls.  The others have none."""

TIMEOUTS = trio_raft.Timeouts(heartbeat_timeout=0.4, election_timeout=0.4, commit_timeout=0.02, retry_backoff_cap=0.1)

SNAPSHOTS = trio_raft.Snapshots(threshold_entries=15, trailing_entries=3, pinned_entries=3, keep=1)

_saying = threading.Lock()


def let_others_run():
    """Release the GIL, for long enough that another thread takes it."""
    time.sleep(0.001)


class Ledger(trio_raft.Replicated):
    receipts: list[str] = []
    count: int = 0

    @command
    def add(self, receipt: str) -> int:
        self.receipts.append(receipt)
        let_others_run()
        self.count += 1
        return self.count

    def look(self):
        """The number of receipts, the last one, the count, and the thread that looked.

        It reads first what a command changes last, so that it notices any overlap with one.
        """
        count = self.count
        let_others_run()
        length = len(self.receipts)
        return length, self.receipts[length - 1] if length else "", count, threading.get_ident()

    @query
    def ask(self) -> tuple[int, str, int, int]:
        return self.look()

    @query(quick=True)
    def ask_quickly(self) -> tuple[int, str, int, int]:
        return self.look()

    @query
    def ask_slowly(self) -> tuple[int, str, int, int]:
        let_others_run()
        return self.look()

    def all_receipts(self):
        return list(self.receipts)


class Database(trio_raft.ReplicatedSQLite):
    migrations = ["create table receipts (receipt text); create table counts (count); insert into counts values (0)"]

    def connection_opened(self, db):
        db.execute("pragma wal_autocheckpoint = 20")  # So that reads meet checkpoints, too.

    @command
    def add(self, receipt: str) -> int:
        self.db.execute("insert into receipts values (?)", (receipt,))
        let_others_run()
        self.db.execute("update counts set count = count + 1")
        return self.db.execute("select count from counts").fetchone()[0]

    def look(self):
        # All rows are fetched, so only a transaction can keep the two statements on one state.
        [(count,)] = self.db.execute("select count from counts").fetchall()
        let_others_run()
        [(length, last)] = self.db.execute("select ifnull(max(rowid), 0), ifnull(receipt, '') from receipts").fetchall()
        return length, last, count, threading.get_ident()

    @query
    def ask(self) -> tuple[int, str, int, int]:
        return self.look()

    @query(quick=True)
    def ask_quickly(self) -> tuple[int, str, int, int]:
        return self.look()

    @query(quick=True)
    def ask_slowly(self) -> tuple[int, str, int, int]:
        """It exceeds its budget, and then keeps a thread for so long that the queries behind it need others."""
        self.db.execute(
            "with recursive r (n) as (select 1 union all select n + 1 from r limit 2000) select max(n) from r"
        )
        time.sleep(0.01)
        return self.look()

    def all_receipts(self):
        return [receipt for (receipt,) in self.db.execute("select receipt from receipts order by rowid")]


MACHINES = {"class": Ledger, "sqlite": Database}


def main(process, machine, members, listen, directory, inline_writes, mutant):
    """``process`` is the member's id and the number of this start, as in ``member1.2``."""
    node_id, start = process.split(".")
    config = trio_raft.Config(
        node_id=node_id,
        cluster_id="plain-threads",
        members=members,
        listen=listen,
        data_directory=Path(directory, node_id),
        timeouts=TIMEOUTS,
        snapshots=SNAPSHOTS,
        inline_writes=inline_writes,
    )
    kind = MACHINES[machine]
    state = kind(Path(directory, f"{node_id}.db")) if kind is Database else kind()
    report_events()
    with MUTANTS[mutant].applied() if mutant else nullcontext(), trio_raft.sync.open_node(config, state) as node:
        if start == "1":
            receipts_of(node, kind)  # A new database has no tables, and a stale read may find it so.
        stop = threading.Event()
        callers = [Caller(f"{process}.{number}", node, kind) for number in range(THREADS)]
        threads = [threading.Thread(target=caller.run, args=[stop], daemon=True) for caller in callers]
        for thread in threads:
            thread.start()
        oversleeper = Oversleeper(node, kind)
        while (line := sys.stdin.readline()) and (order := json.loads(line)):
            oversleeper.obey(**order)
        if line:
            stop.set()
            for thread in threads:
                thread.join()
            say("receipts", receipts=receipts_of(node, kind))
            sys.stdin.read()


class Caller:
    """One thread."""

    def __init__(self, name, node, kind):
        self.name = name
        self.node = node
        self.kind = kind
        self.random = random.Random(name)
        self.numbers = itertools.count()

    def run(self, stop):
        try:
            while not stop.is_set():
                seconds = self.random.expovariate(1 / PAUSE_SECONDS)
                due = time.monotonic() + seconds
                stop.wait(seconds)
                self.call(was_paused=time.monotonic() > due + TIMEOUTS.heartbeat_timeout)
        except Exception:
            say("failed", problem=traceback.format_exc())

    def call(self, *, was_paused):
        timeout = self.random.choice((None, CALL_SECONDS))
        if was_paused:
            # A former leader steps down within moments, and a class is read here only while its event loop sleeps.
            time.sleep(self.random.uniform(0, TIMEOUTS.heartbeat_interval))
            self.read("lease", timeout)
        elif self.random.random() < WRITE_SHARE:
            self.write(timeout)
        else:
            self.read(self.random.choice(CONSISTENCIES), timeout)

    def write(self, timeout):
        receipt = f"{self.name}.{next(self.numbers)}"
        began = time.monotonic()
        say("write", receipt=receipt, began=began)
        try:
            count = self.node.propose(self.kind.add(receipt), timeout=timeout)
        except (NoLeader, NotLeader, ProposalDropped):
            say("refused", receipt=receipt)
        except (OutcomeUnknown, TimeoutError):
            pass
        else:
            say("acknowledged", receipt=receipt, count=count, began=began, ended=time.monotonic())

    def read(self, consistency, timeout):
        way = self.random.choice(WAYS)
        with suppress(NoLeader, NotLeader, TimeoutError):
            began = time.monotonic()
            report_read(consistency, way, began, *self.look(way, consistency=consistency, timeout=timeout))

    def look(self, way, **options):
        if way == "read":
            return self.node.read(self.kind.look, **options)
        queries = {"query": self.kind.ask, "quick query": self.kind.ask_quickly, "slow query": self.kind.ask_slowly}
        return self.node.query(queries[way](), **options)


class Oversleeper(trio.abc.Instrument):
    """On an order, keeps a leader's event loop asleep, and makes a lease read just before it wakes up.

    The loop cannot step down meanwhile, so only the end of the lease refuses that read.
    """

    def __init__(self, node, kind):
        self.node = node
        self.kind = kind
        self.reader = ThreadPoolExecutor(1)
        self.may_wake = threading.Event()

    def obey(self, oversleep):
        if oversleep:
            self.may_wake = threading.Event()
            # Trio calls it after the node's own instrument, which tells the threads that the loop sleeps.
            self.node._caller.bridge.pinger.soon(lambda: trio.lowlevel.add_instrument(self))
        else:
            self.may_wake.set()

    def before_io_wait(self, timeout):
        may_wake = self.may_wake
        if may_wake.is_set():
            trio.lowlevel.remove_instrument(self)
        elif timeout > 0 and self.node.role == "leader" and self.serves_reads():
            say("asleep")
            may_wake.wait()
            self.reader.submit(self.read).result()

    def serves_reads(self):
        """Whether threads can make any number of lease reads during this sleep."""
        return all(self.reader.submit(self.read).result() for _ in range(READS_BESIDE_WRITES + 1))

    def read(self):
        """Try a lease read in this thread.  ``Node.read`` would wait for the event loop if that is refused."""
        began = time.monotonic()
        if found := self.node._caller.read_here(self.kind.look, "lease", None):
            report_read("lease", "read", began, *found[0])
        return bool(found)


def report_read(consistency, way, began, length, last, count, thread):
    ended = time.monotonic()
    kind = f"{consistency} {way}{HERE if thread == threading.get_ident() else ''}"
    say("read", consistency=consistency, kind=kind, began=began, ended=ended, length=length, last=last, count=count)


def receipts_of(node, kind):
    while True:
        with suppress(NoLeader, NotLeader, sqlite3.OperationalError):
            return node.read(kind.all_receipts)
        time.sleep(PAUSE_SECONDS)


def report_events():
    """By a handler, because a subscription would miss the events of the first moments."""

    class Reporter(logging.Handler):
        def emit(self, record):
            match getattr(record, "event", None):
                case trio_raft.RoleChanged(role="leader", term=term):
                    say("elected", term=term)
                case trio_raft.SnapshotInstalled():
                    say("installed")

    logger = logging.getLogger("trio_raft")
    logger.setLevel(logging.INFO)
    logger.addHandler(Reporter())
    logger.addHandler(logging.StreamHandler())


def say(event, **details):
    line = json.dumps({"event": event, **details}).encode() + b"\n"
    with _saying:
        while line:
            line = line[os.write(sys.stdout.fileno(), line) :]


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
