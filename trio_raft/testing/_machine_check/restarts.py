"""The part of ``check_machine`` that crashes and restarts a machine with its own storage.

A new machine opens a copy of the files, and gets the entries after its ``applied_index``.  Then it must be equal to the
machine that did not crash.  This is tried after each command, expiry and restore, and wherever they change a file.

House rule: a machine may store its state as rarely as it likes, if the index that it stores belongs to that state.
"""

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import methodcaller

from trio_raft._errors import Rejected, error_text
from trio_raft._server.machine.host import host_of, takes_snapshots
from trio_raft._server.machine.lifetime import next_expiry_of, problem_of
from trio_raft.testing._checks.equality import close_machine
from trio_raft.testing._checks.value_comparison import compare
from trio_raft.testing._machine_check.replica import (
    FIRST_TIME,
    ApplyOutcome,
    Pieces,
    Replica,
    Replicas,
    StoredReplica,
)
from trio_raft.testing._machine_check.stops import SHOWN, Stopped
from trio_raft.testing._machine_check.timelines import Step
from trio_raft.testing._world.machine_files import Image

NAMES = ("after a restart", "without")

NO_INDEX = {
    "apply()": "Probably apply() does not store entry.index, so a restart applies commands again.",
    "expire()": "Probably expire() does not store its index, so a restart applies older commands to the state after "
    "the expiry.",
    "switch_version()": "Probably switch_version() does not store entry.index, so a restart migrates the state again.",
    "restore()": "Probably restore() does not store state.index.",
}
TOGETHER = "Store the index in the same transaction as the changes, and return it from applied_index()."
TORN = "Probably the changes and the index are not stored in the same transaction. Commit once, at the end."
IN_MEMORY = "Probably this part of the state is kept only in memory. Store it, and read it when the machine starts."
UNCOMMITTED = "Probably a transaction is not committed. Commit the changes together with the index."
BEFORE_REJECTED = (
    "A later command would commit them or roll them back. Check a command before you change the state, or roll back "
    "before you raise Rejected."
)
HALF_WRITTEN = "Write in a transaction, or write a new file and rename it; and expect the files of an earlier run."

Entry = Callable[[Replica], object]
"""A function that applies one log entry to a replica."""


class RestartMistake(Exception):
    """A mistake in a state machine that a restart or a thread reveals.  The arguments are the message's lines."""


class Restarts:
    """Checks after each command that a restarted machine equals one that never restarted.

    Its methods raise RestartMistake and Stopped.
    """

    def __init__(self, replicas: Replicas) -> None:
        self._replicas = replicas
        self._log: list[Entry] = []
        self._steady = replicas.open({})
        """The reference replica, which never restarts."""
        self._restarted = replicas.open({})
        """A replica that was restarted after the last command."""
        self._before: Image = {}
        """A copy of the machine's files from before the last command."""
        self._commits_at_once = True
        """True as long as no accepted command has left a transaction open."""

    def check_step(self, index: int, step: Step) -> None:
        """Apply the next command or version switch, and check that a restart during or after it changes nothing."""
        steady = self._steady
        self._log.append(methodcaller("apply", index, step))
        expires = next_expiry_of(steady.machine) <= FIRST_TIME + index
        with steady.directory.watched() as crashes:
            outcome = steady.apply(index, step)
        self._before = crashes[0]
        self._check_transaction(outcome)
        difference = compare(self._restarted.apply(index, step).parts, outcome.parts, names=NAMES)
        if difference:
            raise RestartMistake("it has another result after a restart", difference, IN_MEMORY, TOGETHER)
        if not expires:
            self._check_index_moves(step.method)
        self._restarted = self._check_restart(steady, self._log, step.method)
        self._check_crashes(crashes, steady, self._log, step.method)
        if index + 1 != self._replicas.timeline.switch_index:  # The expiry would get the index of the switch.
            self._check_expiry()

    def check_restore(self, pieces: Pieces) -> None:
        """Restore the newest snapshot over the previous state, and check restarts during and after the restore."""
        replica = self._open(self._before)
        with replica.directory.watched() as crashes:
            replica.restore(pieces, len(self._log))
        self._check_restart(replica, self._log, "restore()")
        # A node restores the snapshot again if the machine's index is lower.
        again: list[Entry] = [*(_nothing for _ in self._log[1:]), methodcaller("restore", pieces, len(self._log))]
        self._check_crashes(crashes, replica, again, "restore()")

    def _check_transaction(self, outcome: ApplyOutcome) -> None:
        if self._steady.in_transaction and self._commits_at_once:
            if not isinstance(outcome.value, Rejected):
                self._commits_at_once = False
            elif difference := self._open(self._steady.directory.image()).difference(self._steady, NAMES):
                raise RestartMistake("it is rejected, but leaves uncommitted changes", difference, BEFORE_REJECTED)

    def _check_index_moves(self, method: str) -> None:
        """Check that ``applied_index`` has changed if the last step changed the stored state.

        A replay alone does not reveal this mistake if the commands happen to be idempotent.
        """
        before, after = self._open(self._before), self._open(self._steady.directory.image())
        if before.started_at == after.started_at and (difference := before.difference(after, ("before", "after"))):
            problem = f"it changes the stored state, but applied_index() stays {after.started_at}"
            raise RestartMistake(problem, difference, NO_INDEX[method], TOGETHER)

    def _check_expiry(self) -> None:
        """Skip ahead to the next expiry, however far away, and check restarts during and after ``expire``."""
        time = max(next_expiry_of(self._steady.machine), FIRST_TIME + len(self._log))
        if time < math.inf:
            replica = self._restart(self._steady, self._steady.directory.image(), self._log)
            expiry = methodcaller("pass_time", len(self._log) + 1, time, after=len(self._log))
            with replica.directory.watched() as crashes:
                if stop := expiry(replica).stop:
                    raise Stopped(stop)
            log: list[Entry] = [*self._log, expiry]
            self._check_restart(replica, log, "expire()")
            self._check_crashes(crashes, replica, log, "expire()")

    def _check_restart(self, steady: StoredReplica, log: Sequence[Entry], method: str) -> StoredReplica:
        """Check that a restart after ``method`` has returned gives the state of ``steady``; return the new replica."""
        image = steady.directory.image()
        restarted = self._restart(steady, image, log)
        difference = restarted.difference(steady, NAMES)
        if not difference:
            return restarted
        problem = f"a restart after {method} changes the state"
        if self._open(image).difference(steady, NAMES):
            raise RestartMistake(problem, difference, UNCOMMITTED if steady.in_transaction else IN_MEMORY)
        raise RestartMistake(problem, difference, NO_INDEX[method], TOGETHER)

    def _check_crashes(self, crashes: list[Image], steady: StoredReplica, log: Sequence[Entry], method: str) -> None:
        """Check that a restart after a crash between any two writes of ``method`` gives the state of ``steady``."""
        last = steady.directory.image()
        for image in crashes[1:]:
            if image != last and (difference := self._restart(steady, image, log).difference(steady, NAMES)):
                raise RestartMistake(f"a crash during {method} changes the state", difference, TORN)

    def _restart(self, crashed: StoredReplica, image: Image, log: Sequence[Entry]) -> StoredReplica:
        replica = self._open(image)
        index = replica.started_at or 0
        if index not in range(len(log) + 1):
            raise RestartMistake(f"applied_index() is {index!r} after entry {len(log)} and a restart", TOGETHER)
        index = replica.resume(crashed)
        entries = list(log[index:])
        if index:
            # The crash may have come between a command and an expiry that it made due.
            last = min(index, len(self._log))
            entries.insert(0, methodcaller("pass_time", index, FIRST_TIME + last, after=last))
        for entry in entries:
            outcome = entry(replica)
            if isinstance(outcome, ApplyOutcome) and (stop := outcome.stop):
                problem = f"after a restart at index {index}, {stop.problem}"
                raise RestartMistake(problem, stop.place, TOGETHER) from stop.error
        return replica

    def _open(self, image: Image) -> StoredReplica:
        try:
            return self._replicas.open(image)
        except Exception as error:
            raise RestartMistake(f"a start after a crash raised {error_text(error)[:SHOWN]}", HALF_WRITTEN) from error


def check_threads(replicas: Replicas, steps: Sequence[Step]) -> None:
    """Check that the methods which a node calls in a worker thread work there.  Raises RestartMistake."""
    replica = replicas.construct({})
    if replica.machine.runs_in_thread:
        work = partial(_apply_and_close, replica, steps)
    elif takes_snapshots(host_of(replica.machine)):
        replica.start()
        for index, step in enumerate(steps, start=1):
            replica.apply(index, step)
        work = partial(_restore, replica, replica.read_snapshot(), len(steps))
    else:
        return
    with replica.here.entered():  # An abandoned thread would not restore the state of ``random``.
        replicas.watchdog.in_thread(work)


def _apply_and_close(replica: Replica, steps: Sequence[Step]) -> None:
    with suppress(Exception):  # A node tolerates the wrong thread here.
        replica.start()
    replica.note_index(0)
    try:
        for index, step in enumerate(steps, start=1):
            stop = replica.apply(index, step).stop
            if stop is not None and isinstance(stop.error, Exception):
                raise _in_wrong_thread(step.method, stop.error) from stop.error
    finally:
        close_machine(replica.machine)


def _restore(replica: Replica, pieces: Pieces, index: int) -> None:
    try:
        replica.restore(pieces, index)
    except Exception as error:
        raise _in_wrong_thread("restore()", error) from error


def _in_wrong_thread(method: str, error: Exception) -> RestartMistake:
    return RestartMistake(f"a node calls {method} in a thread, where it raised {problem_of(error)}")


def _nothing(_replica: Replica) -> None:
    """Do nothing: a placeholder for a log entry that a snapshot has replaced."""
