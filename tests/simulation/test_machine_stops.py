"""``check_machine`` reports each exception that would stop a node, and a call that does not return."""

import errno
import itertools
import os
import re
import signal
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import trio_raft
from trio_raft.testing import MachineCheckFailed, check_machine
from trio_raft.testing._machine_check import other_processes, watchdog

SHORT = 0.3
"""A ``command_timeout`` for commands that never return."""

ENDLESS_SQL = "with recursive n(i) as (select 1 union all select i + 1 from n) select count(*) from n"


def failure_of(machine, commands, **options):
    with pytest.raises(MachineCheckFailed) as caught:
        check_machine(machine, commands, **options)
    return caught.value


def numbers_in(failure):
    return [int(number) for number in re.findall(r"command (\d+) of", str(failure))]


# ------------------------------------------------------------------------------------ exceptions


class Shares(trio_raft.StateMachine[int, int]):
    def __init__(self):
        self.is_busy = False

    def apply(self, entry):
        assert not self.is_busy
        self.is_busy = True
        if entry.command < 0:
            sys.exit(3)
        share = 12 // entry.command
        self.is_busy = False
        return share


@pytest.mark.real_clock
def test_each_exception_is_reported():
    """Each has its command, its line and its reason.  What a failed command leaves behind causes no finding."""
    failure = failure_of(Shares, [1, 0, 2, -1, 3, 0])
    assert numbers_in(failure) == [2, 4, 6]
    assert (failure.number, failure.command, type(failure.__cause__)) == (2, 0, ZeroDivisionError)
    assert re.search(r"test_machine_stops.py:\d+, in apply: share = 12 // entry.command", str(failure))
    assert re.search(r"-1: apply\(\) raised SystemExit: 3\n.*sys.exit\(3\)", str(failure))
    assert str(failure).count("Every member applies the same command") == 1
    assert "SystemExit and its like end the node" in str(failure)


@pytest.mark.real_clock
def test_the_report_is_bounded():
    failure = failure_of(Shares, [0] * 500)
    assert numbers_in(failure) == list(range(1, 11))
    assert "There are more than these 10." in str(failure)


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


class Odd(trio_raft.StateMachine[str, None]):
    def apply(self, entry):
        if entry.command == "deep":
            self.apply(entry)
        raise {"huge": ValueError("x" * 10**6), "half": ValueError("\ud800"), "mute": Unprintable()}[entry.command]


@pytest.mark.real_clock
def test_odd_exceptions_give_a_short_printable_report():
    failure = failure_of(Odd, ["deep", "huge", "half", "mute"])
    assert numbers_in(failure) == [1, 2, 3, 4]
    assert len(str(failure).encode()) < 2000


class Fails:
    @trio_raft.command
    def fail(self, how: str) -> None:
        raise {
            "key": KeyError(how),
            "memory": MemoryError(),
            "import": ImportError(how),
            "disk": OSError(errno.ENOSPC, how),
            "group": ExceptionGroup(how, [ValueError(), OSError(errno.EIO, how)]),
            "exit": SystemExit(),
            "timeout": TimeoutError("the auction is over"),
            "missing": FileNotFoundError(errno.ENOENT, how),
            "recursion": RecursionError(),
        }[how]


class FailingClass(trio_raft.Replicated):
    fail = Fails.__dict__["fail"]


class FailingDatabase(trio_raft.ReplicatedSQLite):
    migrations = ("create table t (x)",)
    fail = Fails.__dict__["fail"]


@pytest.mark.real_clock
def test_only_an_exit_stops_the_leader_of_a_database():
    failure = failure_of(FailingDatabase, map(FailingDatabase.fail, ["memory", "import", "disk", "exit"]))
    assert "command 4 of 4" in str(failure)
    assert str(failure).count(", in fail: raise {") == 1
    assert "end the leader's node" in str(failure)


@pytest.mark.real_clock
def test_only_faults_of_the_host_stop_a_class():
    kinds = ["key", "memory", "import", "timeout", "disk", "group", "exit", "missing", "recursion"]
    failure = failure_of(FailingClass, map(FailingClass.fail, kinds))
    assert numbers_in(failure) == [2, 3, 5, 6, 7]
    assert str(failure).count(", in fail: raise {") == 5
    assert "a fault of its host" in str(failure)


class Leases(trio_raft.Replicated):
    ends: dict[str, float] = {}

    @trio_raft.command
    def take(self, name: str, seconds: float) -> None:
        self.ends[name] = self.entry.time + seconds

    @trio_raft.command
    def free(self, name: str) -> None:
        del self.ends[name]

    @trio_raft.command
    def leave(self) -> None:
        sys.exit()

    def next_expiry(self):
        if "unknown" in self.ends:
            raise KeyError("unknown")
        return min(self.ends.values(), default=None)

    def expire(self, time):
        if self.ends.get("refused", time + 1) <= time:
            raise trio_raft.Rejected("not now")
        while self.ends.get("endless", time + 1) <= time:
            pass
        self.ends = {name: end for name, end in self.ends.items() if end > time}


@pytest.mark.real_clock
@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("commands", "problem"),
    [
        ([Leases.take("refused", 0)], r"command 1 of 3.*: expire\(\) after it raised not now"),
        ([Leases.take("refused", 3600), Leases.free("refused")], r"command 1 of 4.*: expire\(\) after it raised"),
        ([Leases.take("a", 60), Leases.take("refused", 3600)], r"command 2 of 4.*: expire\(\) after it raised"),
        ([Leases.take("unknown", 5)], r"command 1 of 3.*: next_expiry\(\) after it raised KeyError"),
    ],
)
def test_exception_of_an_expiry(commands, problem):
    """It is found although nothing is due during the commands, is reported once, and hides no later finding."""
    failure = failure_of(Leases, [*commands, Leases.take("b", 1), Leases.leave()])
    assert re.search(problem, str(failure))
    assert numbers_in(failure)[1:] == [len(commands) + 2]
    assert "The cluster would go on, but what is due might never expire" in str(failure)


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
def test_an_expiry_that_never_comes_is_not_tried():
    check_machine(Leases, [Leases.take("refused", 1e18)])


class Migrates(FailingClass):
    state_version = 2

    def switch_version(self, entry):
        raise trio_raft.Rejected("not today")


@pytest.mark.real_clock
def test_a_failing_migration_is_a_failed_deploy():
    class Unique(trio_raft.ReplicatedSQLite):
        migrations = ("create table t (x)", "create unique index once on t (x)")

        @trio_raft.command
        def add(self) -> None:
            self.db.execute("insert into t values (1)")

        def switch_version(self, entry):
            raise KeyError("not today")

    failure = failure_of(Unique, [Unique.add()])
    assert "switch_version() raised KeyError" in str(failure)
    assert "The deploy would fail" in str(failure)


@pytest.mark.real_clock
def test_exception_of_a_switch_is_reported_once():
    failure = failure_of(Migrates, [Migrates.fail("key")] * 4)
    assert str(failure).count("switch_version() raised not today") == 1
    assert 'in switch_version: raise trio_raft.Rejected("not today")' in str(failure)


# ------------------------------------------------------------------------------------ calls that do not return


def loop():
    while True: pass  # fmt: skip  # noqa: E701


def stubborn_loop():
    while True:
        with suppress(BaseException):
            time.sleep(1000)


def bare_except():
    while True:
        try:
            time.sleep(1000)
        except:  # noqa: E722
            continue


def sleep():
    time.sleep(1000)


def deadlock():
    with (lock := threading.Lock()):
        lock.acquire()


def backtrack():
    re.fullmatch("(a+)+", "a" * 100 + "!")


connections = []
"""``nothing_left`` closes these, because the check interrupts a hung call's own cleanup too."""


def endless_sql():
    db = sqlite3.connect(":memory:", check_same_thread=False)
    connections.append(db)
    db.execute(ENDLESS_SQL)


HANGS = {each.__name__: each for each in (loop, stubborn_loop, bare_except, sleep, deadlock, backtrack, endless_sql)}


class Hangs(trio_raft.StateMachine[str, None]):
    def apply(self, entry):
        HANGS[entry.command]()


@pytest.fixture
def nothing_left(monkeypatch):
    """No thread, signal handler, timer or trace function."""
    monkeypatch.setattr(watchdog, "TICK_SECONDS", 0.02)
    threads, tracer = set(threading.enumerate()), sys.gettrace()
    yield
    while connections:
        connections.pop().close()
    assert set(threading.enumerate()) <= threads
    assert signal.getsignal(signal.SIGVTALRM) is signal.SIG_DFL
    assert signal.getitimer(signal.ITIMER_VIRTUAL) == (0, 0)
    assert sys.gettrace() is tracer
    assert sys.exception() is None


@pytest.mark.gate_cases(2)
@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left")
@pytest.mark.parametrize("how", HANGS)
def test_a_command_that_does_not_return(how):
    failure = failure_of(Hangs, [how], command_timeout=SHORT)
    assert f"Hangs, command 1 of 1, '{how}': apply() did not return within 0.3 s" in str(failure)
    assert re.search(rf"in apply: HANGS.*\n  test_machine_stops.py:\d+, in {how}: ", str(failure))
    assert "pass a larger command_timeout" in str(failure)


@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left")
def test_a_second_signal_does_not_interrupt_the_report(monkeypatch):
    stop_for_hang = watchdog.stop_for_hang
    steps = []

    def signalled(*arguments):
        if threading.current_thread() is threading.main_thread() and not steps:
            steps.append("begun")
            signal.raise_signal(signal.SIGVTALRM)
            steps.append("ended")
        return stop_for_hang(*arguments)

    monkeypatch.setattr(watchdog, "stop_for_hang", signalled)
    monkeypatch.setattr(watchdog.Watchdog, "_watch", lambda *_: None)  # So that the handler makes the report.
    assert "did not return" in str(failure_of(Hangs, ["loop"], command_timeout=SHORT))
    assert steps == ["begun", "ended"]


@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left")
@pytest.mark.parametrize("how", ["loop", "endless_sql"])
def test_check_in_another_thread(how):
    with ThreadPoolExecutor(1) as thread:
        failure = thread.submit(failure_of, Hangs, [how], command_timeout=SHORT).result()
    assert f", in {how}: " in str(failure)


@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left")
def test_a_wait_that_nothing_ends_is_printed(monkeypatch):
    """Only the main thread gets signals."""
    printed = []
    is_printed = threading.Event()
    monkeypatch.setattr(watchdog, "GRACE_SECONDS", 0)
    monkeypatch.setattr(sys.stderr, "write", lambda text: (printed.append(text), is_printed.set()))
    monkeypatch.setitem(HANGS, "wait", lambda: is_printed.wait(60))
    with ThreadPoolExecutor(1) as thread:
        failure = thread.submit(failure_of, Hangs, ["wait"], command_timeout=SHORT).result()
    assert printed == [f"check_machine cannot end this call, and waits for it.\n{failure}\n"]


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.usefixtures("nothing_left")
def test_a_hang_is_reported_with_the_exceptions_before_it():
    assert numbers_in(failure_of(Hangs, ["unknown", "sleep"], command_timeout=1)) == [1, 2]


class Waits(trio_raft.Replicated):
    is_busy: bool = False

    @trio_raft.command
    def work(self, fails: bool) -> None:
        while self.is_busy:
            time.sleep(0.01)
        self.is_busy = True
        if fails:
            raise MemoryError
        self.is_busy = False


@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left")
def test_no_hang_is_reported_that_only_follows_from_an_exception():
    """The check of snapshots applies commands ahead of the others."""
    failure = failure_of(Waits, [Waits.work(False), Waits.work(True), Waits.work(False)], command_timeout=5)
    assert numbers_in(failure) == [2]
    assert "MemoryError" in str(failure)


@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left")
def test_an_expiry_that_does_not_return():
    failure = failure_of(Leases, [Leases.take("endless", 60)], command_timeout=SHORT)
    assert "expire() after it did not return" in str(failure)


class Folders(trio_raft.ReplicatedSQLite):
    migrations = ("create table t (x)",)
    max_command_steps = None

    @trio_raft.command
    def count(self) -> None:
        self.db.execute(ENDLESS_SQL)


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.usefixtures("nothing_left")
def test_endless_sql_in_a_database():
    failure = failure_of(Folders, [Folders.count()], command_timeout=1)
    assert re.search(r"apply\(\) did not return.*\n.*in count: self.db.execute", str(failure))


def test_a_watch_whose_exit_was_interrupted_raises_nothing_in_the_collector():
    """SQL's interruption ends the call, so the signal that follows it may arrive before the watch has resumed."""
    dog = watchdog.Watchdog(1)
    watch = dog.watching(None, None)
    watch.__enter__()
    dog.stuck = object()
    watch.gen.close()
    assert dog._watched is None


@pytest.mark.real_clock
def test_a_command_that_uses_up_its_budget():
    """A node only rejects it, but all writes wait for that."""

    class Frugal(Folders):
        max_command_steps = 10_000

    failure = failure_of(Frugal, [Frugal.count()] * 2)
    assert numbers_in(failure) == [1, 2]
    assert re.search(
        r"\): count raised .* used up its budget of 10,000 steps.*\n.*in count: self.db.execute", str(failure)
    )


@pytest.mark.real_clock
@pytest.mark.usefixtures("one_hash_seed")
def test_an_interrupt_by_the_programs_own_handler_is_a_rejection():
    class Careful(Folders):
        def connection_opened(self, db):
            db.set_progress_handler(lambda: True, 10_000)

        @trio_raft.command
        def add(self) -> None:
            self.db.execute("insert into t values (1)")

    check_machine(Careful, [Careful.add(), Careful.count()])


class Reentrant(trio_raft.StateMachine[int, None]):
    """Its lock belongs to the thread that has made it."""

    runs_in_thread = True
    lock = threading.RLock()

    def __init__(self, _path):
        pass

    def applied_index(self):
        return 0

    def apply(self, entry):
        with self.lock:
            pass


@pytest.mark.real_clock
def test_a_wait_in_the_machines_own_thread_is_left_behind(monkeypatch):
    monkeypatch.setattr(watchdog, "GRACE_SECONDS", 0)
    with Reentrant.lock:
        failure = failure_of(Reentrant, [1], command_timeout=SHORT)
    assert "in apply: with self.lock" in str(failure)


class HangsElsewhere(trio_raft.StateMachine[str, None]):
    def apply(self, entry):
        if str(os.getpid()) != entry.command:
            sleep()


@pytest.mark.real_clock
@pytest.mark.slow
def test_a_hang_in_another_process(monkeypatch):
    monkeypatch.setattr(other_processes, "HASH_SEEDS", ("1",))
    failure = failure_of(HangsElsewhere, [str(os.getpid())], command_timeout=SHORT)
    assert "in a process with another hash seed, apply() did not return" in str(failure)
    assert "in sleep: time.sleep(1000)" in str(failure)


@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left", "one_hash_seed")
@pytest.mark.parametrize("timeout", [30, None])
def test_a_slow_command_passes_in_the_callers_thread(monkeypatch, timeout):
    """The watchdog looks at it many times, and disturbs neither its sleep nor its thread."""
    calls = itertools.count()
    threads = set()
    monkeypatch.setitem(HANGS, "slow", lambda: (threads.add(threading.get_ident()), next(calls) or time.sleep(0.2)))
    check_machine(Hangs, ["slow"], command_timeout=timeout)
    assert threads == {threading.get_ident()}


@pytest.mark.real_clock
@pytest.mark.usefixtures("nothing_left", "one_hash_seed")
def test_a_pause_in_a_debugger_is_no_hang(monkeypatch):
    debugger = {"__name__": "bdb", "pauses": [2 * SHORT], "time": time}
    exec("def pause(): pauses and time.sleep(pauses.pop())", debugger)
    monkeypatch.setitem(HANGS, "pause", debugger["pause"])
    check_machine(Hangs, ["pause"], command_timeout=SHORT * 1.5)
    assert debugger["pauses"] == []


@pytest.mark.real_clock
@pytest.mark.parametrize("timeout", [0, -1, float("nan")])
def test_a_timeout_that_is_not_positive(timeout):
    with pytest.raises(ValueError, match="must be a positive number of seconds, or None"):
        check_machine(Hangs, ["loop"], command_timeout=timeout)
