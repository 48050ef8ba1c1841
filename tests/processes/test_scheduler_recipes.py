"""The recipes for Celery and APScheduler, each beside the original, with an application of several modules.

test_recipes.py runs them as printed, and passes their locks on.
"""

import json
import re
import signal
import time

import pytest

from tests.processes.programs import ROOT
from tests.processes.terminals import open_terminals, until
from tests.support.extent import extent
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")


@pytest.fixture
def terminals(tmp_path):
    with open_terminals(tmp_path) as terminals:
        yield terminals


def save(terminals, files, recipe, pattern, replacement):
    """Save an application, and the recipe as its user would change it."""
    code, count = re.subn(pattern, replacement, (ROOT / "examples/recipes" / recipe).read_text(), flags=re.DOTALL)
    assert count == 1
    for name, text in {**files, "recipe.py": code}.items():
        (path := terminals.directory / name).parent.mkdir(exist_ok=True)
        path.write_text(text)


SHOP = {
    "shop.py": """
import os, time
from datetime import datetime, timedelta
from celery import Celery
from celery.schedules import crontab

class Shop(Celery):
    def now(self):
        start = datetime.fromisoformat(os.environ["NOW"]).replace(tzinfo=self.timezone)
        return start + timedelta(seconds=time.monotonic() - began)

began = time.monotonic()
app = Shop(broker=os.environ.get("BROKER", "filesystem://"), include=["billing"])
app.autodiscover_tasks(["mail"])
app.conf.update(
    broker_transport_options={"data_folder_in": os.environ["SENT"], "data_folder_out": os.environ["SENT"]},
    imports=["hooks"],
    timezone="Asia/Tokyo",
    task_routes={"remote": {"queue": "far"}},
    beat_schedule={
        "bill": {"task": "bill", "schedule": 0.2, "args": [7], "options": {"priority": 3}},
        "remote": {"task": "remote", "schedule": 0.2},
        "hourly": {"task": "hourly", "schedule": 3600},
        "nightly": {"task": "nightly", "schedule": crontab(0, 3)},
    },
)
if "SCHEDULER" in os.environ:
    app.conf.beat_scheduler = os.environ["SCHEDULER"]
""",
    "billing.py": """
from shop import app

@app.task(name="bill", queue="money")
def bill(amount): pass
""",
    "mail/__init__.py": "",
    "mail/tasks.py": """
from celery import shared_task
from shop import app

@shared_task(name="remind", queue="letters")
def remind(to): pass

@app.on_after_finalize.connect
def schedule(sender, **_):
    sender.add_periodic_task(0.2, remind.s(to="ada"))
""",
    "hooks.py": """
import logging, socket
from celery import beat, current_app, signals

class Own(beat.Scheduler):
    def setup_schedule(self):
        super().setup_schedule()
        self.add(name="own", task="own", schedule=0.2)

@signals.beat_init.connect
def report(sender, **_):
    facts = sorted(sender.scheduler.schedule), sender.scheduler.max_interval, socket.getdefaulttimeout()
    logging.getLogger("shop").warning("began with %s in %s", facts, current_app.conf.timezone)
""",
}
FREQUENT = {("bill", "money"), ("remind", "letters"), ("remote", "far")}
BEATS = {"original": "celery --app shop beat", "recipe": "python recipe.py"}


@pytest.fixture
def start_beat(terminals):
    """A function that starts a beat at a time of the application's clock.  ``sent()`` of the result lists messages."""
    save(terminals, SHOP, "celery_beat.py", r'app = Celery\(.*print\("cleaned up"\)\n', "from shop import app\n")

    def start(kind, now, **variables):
        def sent():
            texts = [file.read_text() for file in directory.iterdir()]
            return [json.loads(text) for text in texts if text.endswith("}")]  # The last may be half written.

        (directory := terminals.directory / f"{kind} {now}").mkdir()
        beat = terminals.start(BEATS[kind], NOW=f"2030-01-{now}", SENT=str(directory), **variables)
        beat.sent = sent
        return beat

    return start


def tasks_of(beat):
    return [message["headers"]["task"] for message in beat.sent()]


def wait_for_all_that_is_due(beat):
    until(lambda: min(map(tasks_of(beat).count, ["bill", "remind", "remote"])) >= 3)


def compare_beats(start_beat, now, **variables):
    """Both beats must start alike and send the same.  Returns the task and queue of each kind of message."""

    def observe(beat):
        wait_for_all_that_is_due(beat)
        beat.end(signal.SIGTERM)
        messages = {
            (each["headers"]["task"], about["delivery_info"]["routing_key"], about["priority"], each["body"])
            for each in beat.sent()
            for about in [each["properties"]]
        }
        [start] = re.findall(r"WARNING/MainProcess\] (began with .*)", beat.output)
        return messages, start, [tasks_of(beat).count(task) for task in ("hourly", "nightly")]

    original, recipe = (start_beat(kind, now, **variables) for kind in BEATS)
    expected = observe(original)
    assert observe(recipe) == expected
    assert (recipe.end(), "Traceback" in recipe.output) == (0, False)
    return {message[:2] for message in expected[0]}


@pytest.mark.soak
def test_each_new_beat_sends_what_a_restarted_celery_beat_sends(start_beat):
    starts = {
        "01 02:10": [],
        "01 02:50": [],
        "01 03:15": ["hourly", "nightly"],
        "01 03:20": [],
    }
    for now, due in starts.items():
        assert compare_beats(start_beat, now) == FREQUENT | {(task, "celery") for task in due}, now


@pytest.mark.soak
def test_the_beat_uses_the_scheduler_that_the_application_names(start_beat):
    assert compare_beats(start_beat, "01 12:00", SCHEDULER="hooks:Own") == FREQUENT | {("own", "celery")}


@pytest.mark.soak
def test_a_killed_beat_neither_uses_up_a_run_without_a_broker_nor_forgets_one_that_it_sent(terminals, start_beat):
    def kill(beat):
        beat.end(signal.SIGKILL)
        terminals.store.end_lock("beat", terminals.store.holders("beat")[0].token)  # Sooner than its ttl.

    with held_ports(1) as [port]:
        last_runs = []
        for now in ("01 02:50", "01 03:01"):
            beat = start_beat("recipe", now, BROKER=f"redis://127.0.0.1:{port}")
            beat.wait_for("beat: Connection error")
            kill(beat)
            last_runs.append(terminals.store.get("beat/last_runs").value)
    assert last_runs[0] == last_runs[1]
    for now, count in {"01 03:02": 1, "01 03:03": 0}.items():
        wait_for_all_that_is_due(beat := start_beat("recipe", now))
        kill(beat)
        assert tasks_of(beat).count("nightly") == count


OFFICE = {
    "plain.py": """
from apscheduler.schedulers.blocking import BlockingScheduler
import office

office.add_jobs(scheduler := BlockingScheduler(job_defaults={"misfire_grace_time": 10}))
scheduler.start()
""",
    "office.py": """
import os
from datetime import datetime, timedelta
from apscheduler import events
from apscheduler.schedulers import base
import chores

class Late(datetime):
    @classmethod
    def now(cls, zone):
        return datetime.now(zone) - timedelta(seconds=int(os.environ.get("LATE", 0)))

base.datetime = Late
PATIENT = {"max_instances": 10, "coalesce": False}  # A busy machine must not drop a run.

def report(event):
    outcome = event.retval or type(event.exception).__name__
    os.write(1, f"ran {event.job_id} {outcome} {event.scheduled_run_time.timestamp():.0f}\\n".encode())

def add_jobs(scheduler):
    scheduler.add_listener(report, events.EVENT_JOB_EXECUTED | events.EVENT_JOB_ERROR)
    scheduler.add_job(chores.sweep, "cron", ["hall"], id="sweep", second="*", **PATIENT)
    scheduler.add_job("chores:fail", "interval", id="fail", seconds=2, start_date="2020-01-01", **PATIENT)
""",
    "chores.py": """
import os, time

def sweep(room):
    os.write(1, b"sweeping\\n")
    while os.path.exists("hold"):
        time.sleep(0.01)
    return room

def fail():
    raise KeyError
""",
}


@pytest.fixture
def office(terminals):
    jobs = "import office; office.add_jobs(scheduler)"
    save(terminals, OFFICE, "one_scheduler.py", r"scheduler\.add_job\(clean_up[^\n]*", jobs)


def runs_of(scheduler):
    """The second that each run was for, its job, and its outcome."""
    return [(int(due), job, outcome) for job, outcome, due in re.findall(r"ran (\w+) (\w+) (\d+)\n", scheduler.output)]


def start_two(terminals, **variables_of_second):
    (first := terminals.start("python recipe.py")).wait_for("sweeping")
    second = terminals.start("python recipe.py", **variables_of_second)
    until(lambda: any(lock.waiting for lock in terminals.store.list_locks("scheduler").items))
    return first, second


@pytest.mark.soak
@pytest.mark.usefixtures("office")
def test_two_schedulers_run_what_one_plain_apscheduler_runs(terminals):
    """The second takes over with a clock that is behind, and repeats no run."""
    plain = terminals.start("python plain.py")
    first, second = start_two(terminals, LATE="2")
    plain.wait_for("sweeping")
    begin = int(time.time()) + 1
    seconds = range(begin, begin + 20)

    def runs_in_those_seconds(scheduler):
        until(lambda: sum(run[0] in seconds for run in runs_of(scheduler)) >= 1.5 * len(seconds))
        return sorted(run for run in runs_of(scheduler) if run[0] in seconds)

    expected = runs_in_those_seconds(plain)
    assert {run[1:] for run in expected} == {("sweep", "hall"), ("fail", "KeyError")}
    assert (runs_in_those_seconds(first), second.output) == (expected, "")

    assert first.end(signal.SIGTERM) == 0
    second.wait_for("ran sweep hall")
    assert max(runs_of(first))[0] < min(runs_of(second))[0]


@pytest.mark.usefixtures("office")
def test_a_deploy_lets_running_jobs_finish_before_the_next_scheduler_starts(terminals):
    (hold := terminals.directory / "hold").touch()
    first, second = start_two(terminals)
    holders = terminals.store.holders("scheduler")
    first.process.send_signal(signal.SIGTERM)
    time.sleep(extent(8, 15))  # Longer than the default grace allows, and in the soak longer than the ttl.
    assert (terminals.store.holders("scheduler"), first.process.poll(), second.output) == (holders, None, "")
    hold.unlink()
    assert first.end() == 0
    assert first.output.count("sweeping") == first.output.count("ran sweep hall")
    second.wait_for("ran sweep hall")
