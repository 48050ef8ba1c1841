"""Waiting for a job's result or failure.

After ``NoLeader`` or ``TimeoutError``, wait again, and do not push again.

Run it with::

    trio-raft worker results:average --queue average
"""

import time

from trio_raft.sync import Job, Put, connect_store

store = connect_store()


def average(job: Job[list[float]]) -> None:
    result = sum(job.value) / len(job.value)
    store.commit([Put(f"result/{job.id}", result, ttl="1h")], finish=job)


def wait_for(job_id: str, seconds: float) -> float:
    deadline = time.monotonic() + seconds
    while job := store.get_job(job_id, timeout=5):
        if job.state == "failed":
            raise RuntimeError(f"the job has failed: {job.error!r}")
        if time.monotonic() >= deadline:
            raise TimeoutError(f"the job is still {job.state}")
        time.sleep(0.5)
    if result := store.get(f"result/{job_id}", value_type=float, timeout=5):
        return result.value
    raise LookupError("the result has expired, or the job was deleted")
