"""A call that runs beside the task that waits for it: in a thread, on asyncio or on Trio."""

import asyncio
import contextvars
import inspect
import math
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from typing import Any, ClassVar

import trio

from trio_raft._cli.worker.styles import ASYNCIO_STOPS, TRIO_STOPS, without_exits
from trio_raft.store import Job
from trio_raft.store._background.function import NO_GENERATOR


class Task(ABC):
    """It starts at once, with a copy of the context variables."""

    CANCELLED: ClassVar[type[BaseException]]
    """What a cancel raises in the task that waits."""

    def __init__(self, function: Callable[[Any], Any], job: Job[Any]) -> None:
        self._function = function
        self._job = job
        self.error: BaseException | None = None
        """What the function has raised, other than the cancel that it was sent."""
        self._start()

    def raise_error(self) -> None:
        if self.error is not None:
            try:
                raise self.error
            finally:
                self.error = None  # The error refers to this frame; this breaks the cycle.

    def withdraw(self) -> None:
        """Cancel it, because the store's worker is giving its job up."""
        self.cancel()

    @abstractmethod
    def _start(self) -> None: ...

    @abstractmethod
    def cancel(self) -> None: ...

    @abstractmethod
    async def wait(self, seconds: float) -> bool:
        """True if it has ended."""

    @abstractmethod
    async def wait_shielded(self, seconds: float) -> bool:
        """Likewise, in a task that was cancelled."""

    @staticmethod
    @abstractmethod
    async def sleep(seconds: float) -> None: ...


class AsyncioTask(Task):
    CANCELLED = asyncio.CancelledError

    def _start(self) -> None:
        self._was_cancelled = False
        self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        try:
            await without_exits(self._function, ASYNCIO_STOPS)(self._job)
        except BaseException as error:
            if not (self._was_cancelled and isinstance(error, asyncio.CancelledError)):
                self.error = error

    def cancel(self) -> None:
        if not self._was_cancelled:
            self._was_cancelled = True
            self._task.cancel()

    async def wait(self, seconds: float) -> bool:
        await asyncio.wait([self._task], timeout=None if seconds == math.inf else seconds)
        return self._task.done()

    async def wait_shielded(self, seconds: float) -> bool:
        return await self.wait(seconds)  # A cancel is raised only once.

    @staticmethod
    async def sleep(seconds: float) -> None:
        await asyncio.sleep(seconds)


class _AwaitedOnTrio(Task):
    CANCELLED = trio.Cancelled

    def __init__(self, function: Callable[[Any], Any], job: Job[Any]) -> None:
        self._ended = trio.Event()
        super().__init__(function, job)

    async def wait(self, seconds: float) -> bool:
        with trio.move_on_after(seconds):
            await self._ended.wait()
        return self._ended.is_set()

    async def wait_shielded(self, seconds: float) -> bool:
        with trio.CancelScope(shield=True):
            await self.wait(seconds)
        return self._ended.is_set()

    @staticmethod
    async def sleep(seconds: float) -> None:
        await trio.sleep(seconds)


class TrioTask(_AwaitedOnTrio):
    def _start(self) -> None:
        self._scope = trio.CancelScope()
        # In no nursery, because that would wait for it.
        trio.lowlevel.spawn_system_task(self._run, context=contextvars.copy_context())

    async def _run(self) -> None:
        try:
            with self._scope:
                await without_exits(self._function, TRIO_STOPS)(self._job)
        except BaseException as error:
            self.error = error
        self._ended.set()

    def cancel(self) -> None:
        self._scope.cancel()


class ThreadTask(_AwaitedOnTrio):
    def _start(self) -> None:
        context = contextvars.copy_context()
        token = trio.lowlevel.current_trio_token()

        def note_end(_: object) -> None:
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(self._ended.set)

        trio.lowlevel.start_thread_soon(lambda: context.run(self._run), note_end, "trio_raft function")

    def _run(self) -> None:
        try:
            result = self._function(self._job)
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError(NO_GENERATOR)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("the function has returned a coroutine, which nothing awaits here. Use --run-in")
        except BaseException as error:
            self.error = error

    def cancel(self) -> None:
        """A thread cannot be cancelled.  Setting ``job.lost`` would make the attempt's error a lost lease."""

    def withdraw(self) -> None:
        self._job.lost.set()
