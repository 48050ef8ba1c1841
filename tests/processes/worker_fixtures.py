"""Fixtures for the tests of ``trio-raft worker``.  A test module imports them."""

from contextlib import ExitStack
from itertools import count

import pytest

from tests.processes.terminals import open_terminals, until
from tests.support.warm_starts import warmly

READY = "is working on the queue"
NUMBERS = count()


@pytest.fixture(scope="module")
def terminals(tmp_path_factory):
    with ExitStack() as stack:
        with warmly():  # The fixture ``warm_starts`` comes later.
            terminals = stack.enter_context(open_terminals(tmp_path_factory.mktemp("worker")))
        yield terminals


@pytest.fixture
def store(terminals):
    return terminals.store


@pytest.fixture
def name():
    """Of the test's module and queue."""
    return f"tasks{next(NUMBERS)}"


@pytest.fixture
def start(terminals, name):
    """A function that writes the module, and starts a worker for the test."""
    workers = []

    def start(source, flags="", function="{}:work", **variables):
        (terminals.directory / f"{name}.py").write_text(source)
        command = f"trio-raft worker {function.format(name)} --queue {name} {flags}"
        workers.append(terminals.start(command, **variables))
        return workers[-1]

    yield start
    for worker in workers:
        worker.process.kill()


def wait_until_gone(store, job_id):
    until(lambda: (job := store.get_job(job_id)) is None or job.state == "failed")
    assert store.get_job(job_id) is None


def wait_until_failed(store, job_id):
    until(lambda: store.get_job(job_id).state == "failed")
    return store.get_job(job_id)
