"""Runs a worker for each queue until a stop is requested: in threads, on asyncio or on Trio.

House rule: a job's end never ends the store, and the store's end always ends the process.
"""

import asyncio  # noqa: TID251
import concurrent.futures  # noqa: TID251
import inspect
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import partial
from typing import Any

import attrs
import trio

from trio_raft import aio, store, sync
from trio_raft._cli.worker.function import Function
from trio_raft._cli.worker.log import logger
from trio_raft._cli.worker.settings import Settings
from trio_raft._cli.worker.stop import Stop
from trio_raft._errors import ConfigurationError, leaves
from trio_raft.store._background.function import NO_GENERATOR
from trio_raft.store._background.worker import at_bound

WAKE_SECONDS = 1.0
"""How often the main thread wakes to run signal handlers.  Python does not wake it if another thread got the signal."""


@attrs.frozen
class Work:
    settings: Settings
    function: Function
    stop: Stop
    manner: str
    """A description of how the function is run, for the log, such as "threads, concurrency 4"."""

    def options(self) -> dict[str, Any]:
        """The keyword arguments of ``Store.worker``."""
        names = "concurrency", "ttl", "attempts", "backoff", "grace", "time_limit"
        return {name: getattr(self.settings, name) for name in names} | {"value_type": self.function.value_type}

    def announce(self) -> None:
        namespace = self.settings.connection["namespace"]
        where = f" in the namespace {namespace}" if namespace else ""
        members = ",".join(self.settings.connection["members"])
        for queue in self.settings.queues:
            text = "%s is working on the queue %r%s at %s (%s)"
            logger.info(text, self.settings.function, queue, where, members, self.manner)


def work_until_stopped(work: Work) -> int:
    """Process jobs until the worker is stopped or fails, and return the exit status.  Raises ConfigurationError."""
    at_bound.append(partial(work.stop.request, 1, "too many of its calls never ended"))
    try:
        _STYLES[work.function.style](work)
    except ConfigurationError:
        raise
    except BaseException as error:  # Also a SystemExit(0) from a signal handler that the module has set.
        work.stop.fail(error)
        return 1
    logger.info("%s has stopped", work.stop.name)
    return work.stop.status


def _in_threads(work: Work) -> None:
    with sync.connect_store(**work.settings.connection_arguments()) as client:
        with ExitStack() as workers:
            for queue in work.settings.queues:
                workers.enter_context(client.worker(queue, work.function.call, **work.options()))
            work.announce()
            while not work.stop.due.done():
                concurrent.futures.wait([work.stop.due], WAKE_SECONDS)
                _check_open(client)
        work.stop.worker_ended.set()


def _check_open(client: sync.Store[Any]) -> None:
    """Raise if the store client has ended.  A plain thread learns that only from a call, so make a local no-op call."""

    async def nothing(_: object) -> None:
        pass

    client._call(None, nothing)  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]


def _on_asyncio(work: Work) -> None:
    function = without_exits(work.function.call, ASYNCIO_STOPS)

    async def run() -> None:
        due = asyncio.wrap_future(work.stop.due)
        async with aio.connect_store(**work.settings.connection_arguments()) as client:
            async with AsyncExitStack() as workers:
                for queue in work.settings.queues:
                    await workers.enter_async_context(client.worker(queue, function, **work.options()))
                work.announce()
                while not due.done():
                    await asyncio.wait([due], timeout=WAKE_SECONDS)
            work.stop.worker_ended.set()

    with asyncio.Runner() as runner:
        task = runner.get_loop().create_task(run())
        while not task.done():
            try:
                runner.get_loop().run_until_complete(asyncio.wait([task]))
            except (SystemExit, KeyboardInterrupt) as error:
                # From a task that a job has started.  asyncio raises it here, and also in whoever awaits that task.
                logger.warning("the worker goes on after %s in a task or callback", _shown(error))
        try:
            task.result()
        except ConfigurationError:
            raise
        except BaseException as error:
            work.stop.fail(error)  # Now, because the runner's end waits for the tasks and threads of jobs.
            raise


def _on_trio(work: Work) -> None:
    function = without_exits(work.function.call, TRIO_STOPS)

    async def run() -> None:
        async with store.connect_store(**work.settings.connection_arguments()) as client:
            async with AsyncExitStack() as workers:
                for queue in work.settings.queues:
                    await workers.enter_async_context(client.worker(queue, function, **work.options()))
                work.announce()
                await _wait_on_trio(work.stop)
            work.stop.worker_ended.set()

    trio.run(run)


async def _wait_on_trio(stop: Stop) -> None:
    due = trio.Event()
    token = trio.lowlevel.current_trio_token()

    def wake(_: object) -> None:
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(due.set)

    stop.due.add_done_callback(wake)
    try:
        await due.wait()
    except trio.Cancelled:
        stop.request(1, "its store has ended")  # Now, because the store's block waits for the tasks of jobs.
        raise


_STYLES = {"threads": _in_threads, "asyncio": _on_asyncio, "trio": _on_trio}


# ---------------------------------------------------------------------------------------- what a job raises

ASYNCIO_STOPS = (asyncio.CancelledError, GeneratorExit)
TRIO_STOPS = (trio.Cancelled,)
"""The exceptions that Trio itself raises in a task to stop it."""


def without_exits(
    function: Callable[[Any], Any], stops: tuple[type[BaseException], ...]
) -> Callable[[Any], Awaitable[None]]:
    """Wrap ``function`` so that it raises only an Exception or one of ``stops``; others become RuntimeError.

    The signals have handlers, so SystemExit and KeyboardInterrupt can only be the job's own.
    """

    async def call(job: Any) -> None:
        try:
            result = function(job)
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError(NO_GENERATOR)
            if inspect.isawaitable(result):
                await result
        except Exception:
            raise
        except BaseException as error:
            kinds = [each for each in leaves(error) if not issubclass(type(each), Exception)]
            exits = [each for each in kinds if not issubclass(type(each), stops)]
            if kinds and not exits:
                raise
            raise RuntimeError(f"the function ended with {_shown(exits[0] if exits else error)}") from error

    return call


def _shown(error: BaseException) -> str:
    try:
        return repr(error)
    except BaseException:  # A program's ``__repr__`` may raise anything.
        return type(error).__name__
