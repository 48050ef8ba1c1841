"""Runs *jobs*, work that only the leader may do, in ordinary threads.

Nothing can cancel a thread.  So when the leadership ends, the thread's calls of the node raise LeadershipLost.

House rule: for the node, a job runs until its thread has left the block.  No later job begins here before that.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any

import trio

import trio_raft
from trio_raft._bridge.blocking import leave_block
from trio_raft._bridge.thread import Block
from trio_raft._errors import LeadershipLost
from trio_raft.store._client.values import Duration, as_seconds
from trio_raft.sync._caller import Caller, InJob, JobCalls


class LeadershipScope:
    """A thread-safe handle on one period in which this node leads: see ``trio_raft.LeadershipScope``."""

    def __init__(self, caller: Caller, inner: "trio_raft.LeadershipScope", in_job: InJob) -> None:
        self._caller = caller
        self._inner = inner
        self._in_job = in_job

    @property
    def token(self) -> tuple[int, int]:
        """(term, index): a fencing token."""
        return self._inner.token

    @property
    def is_over(self) -> bool:
        """True if this node's leadership has ended, or may have ended.  Always True in a forked child."""
        return self._inner.is_over or self._caller.is_forked

    def check(self) -> None:
        """Raise LeadershipLost if another node may lead by now.  Call it before each step of the job."""
        with self._lost_if_closed():
            self._caller.now(self._inner.check)

    def sleep(self, seconds: Duration) -> None:
        """Use this in place of ``time.sleep``: it raises LeadershipLost as soon as the leadership is over."""
        clock = self._inner._server.environment.clock  # noqa: SLF001
        pause = partial(clock.sleep, as_seconds(seconds, "seconds"))
        with self._lost_if_closed():
            self._caller.ask(None, partial(self._in_job, pause))

    def wait_end_of_leadership(self, *, timeout: Duration | None = None) -> None:
        """Wait until this leadership has ended.  Inside the ``Node.leadership`` block, that raises LeadershipLost."""
        self._caller.wait(timeout, self._inner.wait_end_of_leadership, is_ready=lambda: self._inner.is_over)

    @contextmanager
    def _lost_if_closed(self) -> Iterator[None]:
        try:
            yield
        except trio.ClosedResourceError:
            raise self._inner.lost() from self._caller.failure


@contextmanager
def hold_leadership(caller: Caller, node: "trio_raft.Node[Any]", timeout: Duration | None) -> Iterator[LeadershipScope]:
    """Wait until the node leads, and yield a ``LeadershipScope``.  Implements ``Node.leadership``."""
    calls = JobCalls()
    block = Block(caller.bridge, node.leadership, interrupt=calls.cancel)

    def leave(error: BaseException | None) -> None:
        if not caller.is_forked:
            leave_block(caller.bridge, block, error)

    try:
        inner = caller.wait(timeout, block.enter, is_ready=lambda: node.role == "leader")
        in_job = partial(calls.run, inner)
        try:
            with caller.in_job(in_job):
                yield LeadershipScope(caller, inner, in_job)
        except BaseException as error:
            with suppress(trio.ClosedResourceError):  # This error must not replace Ctrl-C.
                leave(error)
            raise
        try:
            leave(None)
        except trio.ClosedResourceError:
            raise inner.lost() from caller.failure
    finally:
        # Ctrl-C may have come between two of these steps.
        with suppress(trio.ClosedResourceError):
            caller.soon(block.cancel)


def run_while_leading(
    hold: Callable[[], AbstractContextManager[LeadershipScope]], job: Callable[[LeadershipScope], object]
) -> None:
    """Run ``job`` each time the node becomes leader, until an error.  ``hold`` is ``Node.leadership``."""
    if inspect.iscoroutinefunction(job):
        raise _async_job()
    while True:
        scope: LeadershipScope | None = None
        try:
            with hold() as scope:
                if inspect.iscoroutine(result := job(scope)):
                    result.close()
                    raise _async_job()
            if not scope.is_over:
                scope.wait_end_of_leadership()
        except LeadershipLost:
            if scope is None or not scope.is_over:
                raise  # The error is about another leadership, for example in another cluster.


def _async_job() -> TypeError:
    return TypeError("trio_raft.sync runs the job in the calling thread, so it must not be async. Use trio_raft.aio")
