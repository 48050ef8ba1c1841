"""The functions of the supervised workers.  A job's value is ``[KIND, NUMBER, SECONDS]``."""

import asyncio
import os
import signal
import subprocess
import time
from functools import partial

import trio

from trio_raft.sync import Add, connect_store

store = connect_store()


def begin(job):
    """Returns how long the job takes."""
    kind, _, seconds = job.value
    if kind == "kills":
        os.kill(os.getpid(), signal.SIGKILL)
    if kind == "spins":
        sum(range(1 << 62))  # One loop in C, which keeps the GIL.
    return 1e6 if kind == "hangs" else seconds


def finish(job):
    if job.value[0] == "converts":
        subprocess.run(["sleep", "1000000"], check=True)
    store.commit([Add(f"sent/{job.value[1]}"), Add("total")], finish=job)


def in_threads(job):
    time.sleep(begin(job))
    finish(job)


async def in_asyncio(job):
    await asyncio.sleep(begin(job))
    await asyncio.to_thread(finish, job)


async def in_trio(job):
    await trio.sleep(begin(job))
    await trio.to_thread.run_sync(partial(finish, job), abandon_on_cancel=True)
