"""A child process of the test of schedules: an application with a job for each minute.

    python scheduled.py trio|asyncio|plain ADDRESS...

SIGTERM stops it in order.  It prints ``ready``, and for each run ``began`` and ``ended`` with the instant that the run
is for and the present time.
"""

import asyncio
import logging
import signal
import sys
import time
from contextlib import contextmanager, suppress

import trio

import trio_raft.aio
import trio_raft.store
import trio_raft.sync
from tests.processes.queue_worker import say

NAME, CRON, WORK_SECONDS = "minutely", "* * * * *", 1


@contextmanager
def recorded(lock):
    say(f"began {lock.due.timestamp()} {time.time()}")
    yield
    say(f"ended {lock.due.timestamp()} {time.time()}")


async def on_trio(addresses):
    async def job(lock):
        with recorded(lock):
            await trio.sleep(WORK_SECONDS)

    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        async with trio_raft.store.connect_store(addresses) as store, store.singleton(NAME, job, cron=CRON):
            say("ready")
            await anext(signals)


async def on_asyncio(addresses):
    async def job(lock):
        with recorded(lock):
            await asyncio.sleep(WORK_SECONDS)

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    with suppress(asyncio.CancelledError):
        async with trio_raft.aio.connect_store(addresses) as store, store.singleton(NAME, job, cron=CRON):
            say("ready")
            await asyncio.Event().wait()


def on_plain_python(addresses):
    def job(lock):
        with recorded(lock):
            time.sleep(WORK_SECONDS)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with trio_raft.sync.connect_store(addresses) as store, store.singleton(NAME, job, cron=CRON):
        say("ready")
        while True:
            time.sleep(1)


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    style, *addresses = sys.argv[1:]
    if style == "trio":
        trio.run(on_trio, addresses)
    elif style == "asyncio":
        asyncio.run(on_asyncio(addresses))
    else:
        on_plain_python(addresses)
