"""Run this in place of ``celery beat``, on any number of hosts.  One of them sends the periodic tasks.

* Intervals count from the recipe's first start.  A task that is due during a takeover or outage is sent once, late.
* No run is sent twice, but a failure between recording and sending loses it.
* Give each application its own namespace, and keep the hosts' clocks synchronised.
* A ``beat_scheduler`` of your own must keep the last runs where all hosts see them.
* ``beat_init`` is sent at each takeover.  Pass the log level and file to ``Beat``.
* ``celery inspect ping`` gets no answer.

Start it, and Celery's workers as usual::

    pip install celery
    python celery_beat.py
    celery --app celery_beat worker --pool solo
"""

import signal
import socket
import threading
from contextlib import closing, suppress
from datetime import datetime
from typing import Any

from celery import Celery, signals
from celery.apps.beat import Beat
from celery.beat import ScheduleEntry, Scheduler, Service

from trio_raft.sync import Lock, connect_store

# Your own application goes here.  This one has a broker that needs no server.
app = Celery(broker="filesystem://", broker_transport_options={"data_folder_in": ".", "data_folder_out": "."})
app.conf.beat_schedule = {"clean up": {"task": "clean_up", "schedule": 2}}


@app.task(name="clean_up")
def clean_up() -> None:
    print("cleaned up")


store = connect_store()


def beat(lock: Lock) -> None:
    class StoredScheduler(Scheduler):
        """Keeps the last run of each entry in the store, in place of the file celerybeat-schedule."""

        def setup_schedule(self) -> None:
            self.merge_inplace(app.conf.beat_schedule)
            self.install_default_entries(self.schedule)
            if saved := store.get("beat/last_runs"):
                for name in saved.value.keys() & self.schedule.keys():
                    self.schedule[name].last_run_at = datetime.fromisoformat(saved.value[name]).astimezone(app.timezone)
            self.save()  # A new entry counts from now, also for the next beat.

        def apply_entry(self, entry: ScheduleEntry, producer: Any = None) -> None:
            self.save()  # Before sending, so that no other beat sends this run.
            super().apply_entry(entry, producer)

        def save(self) -> None:
            last_runs = {name: str(entry.last_run_at) for name, entry in self.schedule.items()}
            store.put("beat/last_runs", last_runs, holding=lock)

    print("this process is the beat", flush=True)
    is_default = app.conf.beat_scheduler == "celery.beat:PersistentScheduler"
    service = Service(app, scheduler_cls=StoredScheduler if is_default else app.conf.beat_scheduler)
    with closing(service.scheduler) as scheduler:
        signals.beat_init.send(sender=service)
        while not lock.lost.wait(scheduler.tick() or 0):
            scheduler.sync()
            lock.check()  # The process may have been paused.


if __name__ == "__main__":
    app.set_default()  # The beat runs in another thread.
    program = Beat(app=app, loglevel="WARNING")
    program.init_loader()  # Imports the modules with tasks.
    program.setup_logging()
    socket.setdefaulttimeout(30)  # As in celery beat: a silent broker must not block it for good.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), store, store.singleton("beat", beat):
        threading.Event().wait()
