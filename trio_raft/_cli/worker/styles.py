"""Runs the worker until its stop is due: in threads, on asyncio or on Trio."""

import asyncio  # noqa: TID251
import concurrent.futures  # noqa: TID251
import inspect
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import attrs
import trio

from trio_raft import aio, store, sync
from trio_raft._cli.worker.stop import Stop, logger
from trio_raft._errors import leaves
from trio_raft.store._background.function import NO_GENERATOR

WAKE_SECONDS = 1.0
"""Python runs a signal's handler in the main thread, but does not wake that if another thread got the signal."""


@attrs.frozen
class Work:
    connection: Mapping[str, Any]
    """The arguments of ``connect_store``."""
    function: Callable[[Any], Any]
    options: Mapping[str, Any]
    """The other arguments of ``worker``."""
    stop: Stop
    announce: Callable[[], None]


def in_threads(work: Work) -> None:
    with sync.connect_store(**work.connection) as client:
        with client.worker(function=work.function, **work.options):
            work.announce()
            while not work.stop.due.done():
                concurrent.futures.wait([work.stop.due], WAKE_SECONDS)
        work.stop.worker_ended.set()


def on_asyncio(work: Work) -> None:
    async def run() -> None:
        due = asyncio.wrap_future(work.stop.due)
        async with aio.connect_store(**work.connection) as client:
            async with client.worker(function=_without_exits(work.function, asyncio.CancelledError), **work.options):
                work.announce()
                while not due.done():
                    await asyncio.wait([due], timeout=WAKE_SECONDS)
            work.stop.worker_ended.set()

    with asyncio.Runner() as runner:
        task = runner.get_loop().create_task(run())
        while not task.done():
            try:
                runner.get_loop().run_until_complete(task)
            except (SystemExit, KeyboardInterrupt) as error:
                # From a task that a job has started.  asyncio raises it here, and also in whoever awaits that task.
                logger.warning("the worker goes on after %r in a task or callback", error)
        task.result()


def on_trio(work: Work) -> None:
    async def run() -> None:
        due, token = trio.Event(), trio.lowlevel.current_trio_token()
        async with store.connect_store(**work.connection) as client:
            async with client.worker(function=_without_exits(work.function, trio.Cancelled), **work.options):
                work.announce()
                work.stop.due.add_done_callback(lambda _: token.run_sync_soon(due.set))
                await due.wait()
            work.stop.worker_ended.set()

    trio.run(run)


def _without_exits(function: Callable[[Any], Any], cancelled: type[BaseException]) -> Callable[[Any], Awaitable[None]]:
    """The signals have handlers, so SystemExit and KeyboardInterrupt can only be the job's own."""

    async def call(job: Any) -> None:
        try:
            result = function(job)
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError(NO_GENERATOR)
            if inspect.isawaitable(result):
                await result
        except BaseException as error:
            usual = (Exception, GeneratorExit, cancelled)
            if exits := [repr(each) for each in leaves(error) if not isinstance(each, usual)]:
                raise RuntimeError(f"the function ended with {exits[0]}") from error
            raise

    return call


STYLES = {"threads": in_threads, "asyncio": on_asyncio, "trio": on_trio}
