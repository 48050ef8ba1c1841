"""The Django recipe, with the commands of its docstring."""

import itertools
import re
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import httpx2
import pytest

from tests.processes.programs import ROOT, TIMEOUT_SECONDS
from tests.processes.terminals import open_terminals, until
from tests.support.extent import extent
from tests.support.manual import commands_of
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

DEFAULTS = {"flags": {"dark": False, "banner": True}, "is_current": False}
DARK = {"flags": {"dark": True, "banner": True}, "is_current": True}
NOT_WRITTEN = 503, {"written": "no"}

HELD_SEND = """

import os, time

def send(job: Job[Mail], send=send):
    if os.path.exists("hold"):
        print("a job is held")
    while os.path.exists("hold"):
        time.sleep(0.05)
    send(job)
"""

MORE_PAGES = """

from django.db import transaction
from trio_raft.sync import OutcomeUnknown

@transaction.atomic
def push_on_commit(request):
    transaction.on_commit(lambda: store.push("mail", None))
    return JsonResponse({})

def lose_the_answer(request):
    raise OutcomeUnknown("the connection broke")

urlpatterns += [path("on-commit", push_on_commit), path("unknown", lose_the_answer)]
"""

WATCHED_CONNECTIONS = """
import django
django.setup()
from django.db import connection
from shop import glue, jobs
from trio_raft.testing import MemoryStore

def send(job):
    try:
        jobs.send(job)
    finally:
        print(type(job.value).__name__, "open" if connection.connection else "closed")

with MemoryStore() as store, glue.store.worker("mail", send, value_type=jobs.Mail, attempts=1):
    for user_id in (jobs.User.objects.create().pk, 404):
        store.push("mail", jobs.Mail(user_id, "Hello"))
    while store.list_jobs("mail").items:
        store.advance(0)
"""


def command(beginning):
    [found] = [line for line in commands_of("recipes/shop/__init__.py") if line.startswith(beginning)]
    return found


def answer(response):
    return response.status_code, response.json()


def add_code(file, code):
    file.write_text(file.read_text() + code)


@pytest.fixture(autouse=True)
def shop(tmp_path, monkeypatch):
    monkeypatch.setenv(*command("export ").removeprefix("export ").split("="))
    return shutil.copytree(ROOT / "examples" / "recipes" / "shop", tmp_path / "shop")


@pytest.fixture
def terminals(tmp_path):
    with open_terminals(tmp_path) as terminals:
        yield terminals


@pytest.mark.alone
def test_its_own_tests_pass_in_two_seconds(terminals):
    """They get a process, because Django's settings and time zone are global.  Its imports do not count."""
    options = "-p trio_raft.testing._pytest --durations 0 --durations-min 0"
    tests = terminals.start(f"{command('python -m pytest')} {options}", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert (tests.end(), " 3 passed" in tests.output) == (0, True)
    durations = re.findall(r"([\d.]+)s (?:setup|call|teardown) ", tests.output)
    assert len(durations) == 9
    assert sum(map(float, durations)) < 2


@pytest.mark.soak
def test_commands_need_no_store_and_jobs_close_their_connection(terminals):
    terminals.members["n1"].end(signal.SIGKILL)
    migrate = terminals.start(f"{command('python -m django migrate')} --verbosity 0")
    assert (migrate.end(), migrate.output) == (0, "")
    (terminals.directory / "watched.py").write_text(WATCHED_CONNECTIONS)
    watched = terminals.start("python watched.py")
    assert (watched.end(), watched.output.count("Mail closed\n")) == (0, 2)


def test_runserver(terminals, shop):
    def flags():
        with suppress(httpx2.ConnectError):
            return http.get("/flags").json()

    add_code(shop / "urls.py", MORE_PAGES)
    terminals.store.put("flags/dark", True)
    with (
        held_ports(1) as [port],
        httpx2.Client(base_url=f"http://127.0.0.1:{port}", timeout=TIMEOUT_SECONDS, trust_env=False) as http,
    ):
        server = terminals.start(f"python -m django runserver 127.0.0.1:{port}")
        until(lambda: flags() == DARK)
        terminals.store.delete("flags/dark")  # The thread that opened the mirror has ended.
        until(lambda: flags() == DEFAULTS | {"is_current": True})
        assert http.get("/jobs/nonsense").status_code == 404
        terminals.members["n1"].end(signal.SIGKILL)
        until(lambda: not flags()["is_current"])
        assert answer(http.get("/on-commit")) == NOT_WRITTEN
        assert answer(http.get("/unknown")) == (503, {"written": "unknown"})
    assert server.end(signal.SIGTERM) == 0


class Visitors:
    """They sign up, each with a new address, at the site that is deployed."""

    def __init__(self, http):
        self.http, self.accepted, self.refused, self._numbers = http, {}, {}, itertools.count()

    @contextmanager
    def signing_up(self):
        def keep_on():
            while not stop.wait(0.1):
                email = f"{next(self._numbers)}@example.com"
                response = self.http.post("/sign-up", data={"email": email})
                assert response.status_code in (202, 503)
                (self.accepted if response.status_code == 202 else self.refused)[email] = response

        stop = Event()
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(keep_on)
            try:
                yield
            finally:
                stop.set()
                running.result()

    def wait_for(self, answers, count):
        goal = len(answers) + count
        until(lambda: len(answers) >= goal)


@pytest.mark.soak
@pytest.mark.parametrize("seconds", [0, pytest.param(60, marks=[pytest.mark.soak, pytest.mark.alone])])
def test_a_deploy_during_an_outage(tmp_path, shop, seconds):
    """The outage lasts for the deploy, or for so many seconds.  The old worker stops with jobs that it has begun."""

    def deploy(option):
        worker = terminals.start(f"{command('trio-raft worker')} --ttl 5s --grace 0.5s --backoff 0")
        web, http = terminals.start_web_server(f"{command('gunicorn')} --workers 2 {option}")
        worker.wait_for("is working on the queue")
        return worker, web, http

    add_code(shop / "jobs.py", HELD_SEND)
    with open_terminals(tmp_path, members=extent(1, 3), tls=True) as terminals:
        majority = [*terminals.members][:2]
        assert terminals.start(command("python -m django migrate")).end() == 0
        terminals.store.put("flags/dark", True)
        old_worker, old_web, http = deploy("")
        until(lambda: http.get("/flags").json() == DARK)
        visitors = Visitors(http)
        with visitors.signing_up():
            old_worker.wait_for("Welcome, ")
            (tmp_path / "hold").touch()
            visitors.wait_for(visitors.accepted, 6)
            old_worker.wait_for("a job is held")
            for name in majority:
                terminals.members[name].end(signal.SIGKILL)
            outage_ends = time.monotonic() + seconds
            visitors.wait_for(visitors.refused, 3)
            until(lambda: http.get("/flags").json() == DARK | {"is_current": False})
        for old in (old_worker, old_web):
            old.process.send_signal(signal.SIGTERM)
        assert (old_worker.end(), old_web.end()) == (0, 0)
        (tmp_path / "hold").unlink()

        worker, web, http = deploy("--preload")
        visitors.http, earlier = http, len(visitors.refused)
        with visitors.signing_up():
            goal = earlier + extent(4, 10)
            while len(visitors.refused) < goal or time.monotonic() < outage_ends:
                assert answer(http.get("/flags")) == (200, DEFAULTS)
                visitors.wait_for(visitors.refused, 1)
            refusals = [*visitors.refused.values()][earlier:]
            for name in majority:
                terminals.serve(name)
            visitors.wait_for(visitors.accepted, 5)
        assert all(answer(each) == NOT_WRITTEN for each in refusals)
        if seconds:  # Each of the two processes must learn of the outage first.
            assert sum(each.elapsed.total_seconds() >= 1 for each in refusals) <= 2

        until(lambda: http.get("/flags").json() == DARK)
        until(lambda: not terminals.store.list_jobs("mail").items)
        for response in visitors.accepted.values():
            until(lambda: http.get(f"/jobs/{response.json()['job']}").json() == {"state": "done"})  # noqa: B023
        until(lambda: terminals.store.holders("clear sessions"))
        assert (worker.end(signal.SIGTERM), web.end(signal.SIGTERM)) == (0, 0)
        assert terminals.store.holders("clear sessions") == ()

    sent = set(re.findall(r"Welcome, (\S+)!", old_worker.output + worker.output))
    assert sent >= visitors.accepted.keys()
    assert not sent & {email for email, response in visitors.refused.items() if answer(response) == NOT_WRITTEN}
    for each in (old_worker, old_web, worker, web):
        assert not re.search("Traceback|SIGKILL", each.output)
