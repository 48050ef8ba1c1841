"""APScheduler runs in one of the processes that run this program.

* No scheduled time runs twice, even if the next host's clock is behind.
* On SIGTERM the process keeps the lock until its jobs have ended, so set ``grace`` and your supervisor's kill timeout
  above your longest job.
* Runs are skipped silently during a takeover or a long outage.
* Changes to jobs are forgotten, unless all hosts share a job store.
* An ``interval`` job counts from the takeover, so give it a fixed ``start_date``, or frequent deploys keep it from
  running.
* Jobs go on when their process loses the lock, so guard their writes with ``holding=lock``.  ``lock.check()`` also
  raises after SIGTERM.

For new code, prefer the store's own schedules, which make up for a missed run.  Run this with::

    pip install 'apscheduler<4'
    python one_scheduler.py
"""

import signal
import threading
from contextlib import suppress
from datetime import datetime

from apscheduler.executors.pool import ThreadPoolExecutor
from apscheduler.schedulers.background import BackgroundScheduler

from trio_raft.sync import Lock, connect_store

store = connect_store()


def clean_up() -> None:
    print("cleaned up", flush=True)


class GuardedExecutor(ThreadPoolExecutor):
    """Starts a job only under the lock, and only for a time that no earlier holder has reached."""

    def __init__(self, lock: Lock) -> None:
        super().__init__()
        saved = store.get("scheduler/reached", value_type=float)
        self.lock, self.inherited = lock, saved.value if saved else 0.0
        self.reached = self.inherited

    def submit_job(self, job: object, run_times: list[datetime]) -> None:
        if not (new := [each for each in run_times if each.timestamp() > self.inherited]):
            raise RuntimeError("an earlier scheduler has passed this time: compare the clocks")  # This is logged.
        self.reached = max(self.reached, new[-1].timestamp())
        store.put("scheduler/reached", self.reached, holding=self.lock, timeout=10)
        super().submit_job(job, new)


def schedule(lock: Lock) -> None:
    # The write may have to wait for an election.  By default, a job that is one second late is dropped.
    defaults = {"misfire_grace_time": 10}
    scheduler = BackgroundScheduler(executors={"default": GuardedExecutor(lock)}, job_defaults=defaults)
    scheduler.add_job(clean_up, "cron", second="*/2")
    scheduler.start()
    lock.lost.wait()
    scheduler.shutdown()  # Waits for running jobs.


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), store, store.singleton("scheduler", schedule, grace="5m"):  # The longest job.
        threading.Event().wait()
