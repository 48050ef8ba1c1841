"""A large payload.

Crashes and failed jobs leave files, so run ``sweep`` daily.  Do not delete the file if ``push`` raises: the job may
exist.

Run it with::

    PAYLOADS=/mnt/payloads trio-raft worker large:load --queue import
"""

import os
import time
import uuid
from contextlib import suppress
from pathlib import Path

from trio_raft.sync import Job, Lock, connect_store

FOLDER = Path(os.environ["PAYLOADS"])  # All hosts share it.
KEEP_SECONDS = 14 * 24 * 3600
store = connect_store()


def push_large(data: bytes) -> str:
    name = uuid.uuid4().hex
    (FOLDER / name).write_bytes(data)
    return store.push("import", name)


def load(job: Job[str]) -> None:
    file = FOLDER / job.value
    print(f"imported {len(file.read_bytes())} bytes")
    store.commit([], finish=job)  # First, or a crash would leave a job without its file.
    file.unlink()


def sweep(_: Lock) -> None:
    for file in FOLDER.iterdir():
        with suppress(FileNotFoundError):  # Its job has just finished.
            if file.stat().st_mtime < time.time() - KEEP_SECONDS:
                file.unlink()
