"""The task behind a ``mirror`` or a ``singleton``: it retries for ever, and stops gracefully.

It runs in the store's nursery, not in one around the caller's block.  So a cancel of the block leaves running work its
grace period, and a function that ignores its cancel keeps its lock, but does not keep the block from ending.

    when its block ends, a task that is   is cancelled                                     and then has, to end
    idle                                  at once                                          ``grace`` and two seconds
    busy                                  when it is idle again, or after ``grace``        two seconds
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

import trio

from trio_raft import RaftError, Rejected
from trio_raft.store._background.shutdown import LAST_SECONDS, Shutdown
from trio_raft.store._background.trouble import TroubleLog
from trio_raft.store._client.calls import OUTAGE_PAUSE, REFUSAL_PAUSE
from trio_raft.store._client.renewal import HeldLeases
from trio_raft.store._errors import LeaseLost
from trio_raft.store._log import logger

ECHO_SECONDS = 2.0
"""How long after an outage has ended an error is still put down to that outage, and is not logged as a new one."""

Step = Callable[[], Awaitable[object]]


class Background(TroubleLog):
    """Runs the background task of a mirror or singleton: retries after errors, and stops it with a grace period."""

    def __init__(self, holding: HeldLeases, name: str) -> None:
        super().__init__(holding.calls, name)
        self._holding = holding
        self._nursery = holding.calls.nursery
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        self._busy_since: float | None = None
        """When the task entered ``busy``, on Trio's clock; None while the task is idle."""
        self.is_stopping = False
        self._errors = 0
        """How many errors ``keep_trying`` has caught so far."""

    @asynccontextmanager
    async def run(self, function: Step, *, grace: float, shutdown: Shutdown | None = None) -> AsyncIterator[None]:
        """Run ``function`` in a background task while the ``async with`` block lasts."""
        await trio.lowlevel.checkpoint_if_cancelled()
        self._holding.check_open()
        self._nursery.start_soon(self._task, function, name=self.name)
        try:
            yield
        finally:
            with (shutdown or Shutdown(self._nursery)).ending() as shutdown_began:
                await self._stop(grace, shutdown_began)

    async def _task(self, function: Step) -> None:
        try:
            with self._scope:
                if not self.is_stopping:
                    await function()
        except trio.ClosedResourceError:
            pass  # The store was closed before the block ended.
        except BaseException as error:  # Such as Ctrl-C, which arrives in whatever task runs.
            if self._nursery.cancel_scope.cancel_called:
                raise
            self._holding.abort(error)
        finally:
            self._ended.set()

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Mark the task as busy, so that a stop gives it the grace period to finish this ``with`` block."""
        self._busy_since = trio.current_time()
        try:
            yield
        finally:
            self._busy_since = None
            if self.is_stopping:
                self._scope.cancel()

    async def _stop(self, grace: float, shutdown_began: float) -> None:
        self.is_stopping = True
        if self._busy_since is None:
            self._scope.cancel()
            grace_began = trio.current_time()  # Its function learns only now that it must clean up.
        else:
            grace_began = max(shutdown_began, self._busy_since)
        try:
            with trio.move_on_at(grace_began + grace, shield=True):
                await self._ended.wait()
        finally:  # Also after Ctrl-C.
            self._scope.cancel()
        with trio.move_on_after(LAST_SECONDS, shield=True):
            await self._ended.wait()
        if not self._ended.is_set():
            logger.warning("%s was stopped, but its function still runs, and keeps its lease", self.name)

    # ------------------------------------------------------------------------------------ trying again

    async def keep_trying(self, attempt: Step, probe: Step) -> None:
        """Call ``attempt`` over and over, with a pause after each error.

        An attempt may block for ever, so after an outage the quick call ``probe`` detects that the store is back.
        """
        step = attempt
        while True:
            try:
                await step()
            except Exception as error:
                self._holding.check_open()
                self._errors += 1
                if _is_outage(error):
                    self._note_outage(error)
                    step = probe
                    await trio.sleep(OUTAGE_PAUSE)
                else:
                    self._note_refusal(error)
                    step = attempt
                    await trio.sleep(REFUSAL_PAUSE)
            else:
                if step is probe:
                    self.end_trouble()
                step = attempt

    def _note_outage(self, error: Exception) -> None:
        if trio.current_time() > self.trouble_ended + ECHO_SECONDS:
            self.begin_trouble(error)

    def _note_refusal(self, error: Exception) -> None:
        self.begin_trouble(error)
        self._nursery.start_soon(self._end_unless_refused_again, self._errors)

    async def _end_unless_refused_again(self, errors: int) -> None:
        """Wait a while after the store has refused a call.  If no further error comes, log that the task has resumed.

        No probe shows that the refusals have ended, and an attempt that is accepted may wait for ever.
        """
        await trio.sleep(2 * REFUSAL_PAUSE)
        if self._errors == errors and not self.is_stopping:
            self.end_trouble()


def _is_outage(error: Exception) -> bool:
    """Is this an error that ends once the store answers again?  A refusal, such as StoreFull, may last."""
    if isinstance(error, LeaseLost):
        return True
    return isinstance(error, RaftError) and not isinstance(error, Rejected)
