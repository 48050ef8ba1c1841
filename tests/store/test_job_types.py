"""Which values a worker's function gets if it has no ``value_type``.

Each shape is a program without a source file, which defines ``work``.  The job is pushed with a field that ``Mail``
lacks, so a wrong type would lose it.
"""

import sys
import textwrap
import types

import pytest

from trio_raft._cli.worker.function import load_function
from trio_raft.testing import MemoryStore

pytestmark = pytest.mark.real_clock

BEGINNING = """
import asyncio, contextlib, functools, logging, time, typing
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial, wraps
from typing import Annotated, Any, Generic, Optional, TypedDict, TypeVar

import trio

from trio_raft.sync import Job, Put

@dataclass
class Mail:
    to: str

class HasTo(TypedDict):
    to: str

class Socket: ...

T, log, kept, got = TypeVar("T"), logging.getLogger("program"), [], []

def send(job: Job[Mail], *more, **options): got.append(job.value)
def send_last(session, job: Job[Mail]): got.append(job.value)
async def send_async(job: Job[Mail]): got.append(job.value)
def audit(job: Job[HasTo]): pass
def untyped(job): got.append(job.value)
def run(function, job): return function(job)

def bare(function):
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)
    return wrapper

def timed(function):
    def wrapper(job):
        began = time.monotonic()
        log.debug(f"job {job.id!r:>8} begins attempt {job.attempt + 1}")
        try:
            result = function(job)
        except Exception as error:
            log.debug("%s has failed: %s", job.id, error, extra={"last": job.error})
            raise
        finally:
            log.debug("%s took %.1f s", job.id, time.monotonic() - began)
        return result
    return wrapper

def reading(function):
    return lambda job: job.value["to"] and function(job)

def with_session(function):
    return wraps(function)(lambda *args: function("session", *args))

def opaque(function):
    return wraps(function)(lambda *args: [function][0](*args))

class Mailer:
    def __enter__(self): return self
    def __exit__(self, *error): pass
    async def __aenter__(self): return self
    async def __aexit__(self, *error): pass
    def send(self, job: Job[Mail]): got.append(job.value)
    def __call__(self, job): self.send(job)

class Decorator:
    __slots__ = ("function",)
    def __init__(self, function): self.function = function
    def __call__(self, *args, **kwargs): return self.function(*args, **kwargs)
"""
PUSHED = {"to": "ann", "dry_run": True}

DECLARED = {
    "own annotation": "work = send",
    "own annotation, and passes it on": "def work(job: Job[Mail]): untyped(job)",
    "wraps declares the type": "@wraps(send)\ndef work(job): job.value.to and send(job)",
    "wraps, with an argument before": "work = wraps(send_last)(lambda job: send_last(None, job))",
    "partial": "work = partial(send_last, None)",
    "a session first, under any decorator": "work = opaque(with_session(send_last))",
    "a session of an unresolved type": """
        @opaque
        @with_session
        def work(session: "Session", job: Job[Mail]): got.append(job.value)
    """,
}

WARNED = {
    "unresolved alias": "def work(job: 'MailJob'): untyped(job)",
    "unresolved in a union": "def work(job: Optional[Job['Unknown']]): untyped(job)",
    "unresolved in a quoted union": "def work(job: \"Job['Unknown'] | None\"): untyped(job)",
    "unresolved in two quotes": "def work(job: \"'Job[Unknown]'\"): untyped(job)",
    "unsupported in a union": "def work(job: Job[Socket] | None): untyped(job)",
    "unsupported in Annotated": "def work(job: Annotated[Job[Socket], 1]): untyped(job)",
    "unsupported in a generic class": """
        class Handler(Generic[T]):
            def handle(self, job: Job[T]): untyped(job)
        work = Handler[Socket]().handle
    """,
}

SILENT = {
    "a lambda around a typed function": "work = lambda job: send(job)",
    "a decorator without wraps": "work = timed(send)",
    "a callable object": "work = Decorator(send)",
    "a method that calls a typed one": "work = Mailer()",
    "a typed function is only named": "def work(job): kept.append(send); untyped(job)",
    "a typed dict behind a decorator": "@bare\ndef work(job: Job[HasTo]): got.append(job.value)",
    "another parameter is typed": "def work(job, parent: Job[Mail] = None): untyped(job)",
    "given to an untyped parameter": """
        def both(job, parent: Job[Mail] = None): untyped(job)
        work = bare(both)
    """,
    "an optional parameter behind wraps": "@opaque\ndef work(job, parent: Job[Mail] = None): untyped(job)",
    "no annotation": "work = untyped",
    "decorators": "work = timed(reading(Decorator(untyped)))",
    "bare Job": "def work(job: 'trio_raft.aio.Job | None'): untyped(job)",
    "plain types": """
        def one(job: Job[dict[str, Any]]): pass
        def other(job: Job[list[int] | None]): untyped(job)
        def work(job): one(job); other(job)
    """,
    "another unresolved parameter": "def work(job, session: 'Session[int]' = None): untyped(job)",
    "the store": "def work(job): untyped(job); store.commit([], finish=job)",
    "endless recursion": "def work(job, *more): work(job, 1, *more) if kept else untyped(job)",
    "a mock": "from unittest import mock\nwork = mock.Mock(side_effect=untyped)",
}

REFUSED = {
    "unresolved": "def work(job: 'Job[Unknown]'): pass",
    "unresolved argument": "def work(job: Job['Unknown']): pass",
    "unsupported": "def work(job: Job[Socket]): pass",
    "unsupported behind wraps": "def inner(job: Job[Socket]): pass\nwork = wraps(inner)(bare(inner))",
}


@pytest.fixture
def run(monkeypatch):
    """Runs one job, and returns the program."""

    def run(shape, value=PUSHED, **options):
        monkeypatch.setitem(sys.modules, "program", program := types.ModuleType("program"))
        exec(BEGINNING + textwrap.dedent(shape), vars(program))
        with MemoryStore() as program.store, program.store.worker("mail", program.work, **options):
            program.store.push("mail", value)
            program.store.advance()
        return program

    return run


@pytest.mark.parametrize("shape", DECLARED.values(), ids=DECLARED)
def test_a_declared_type_applies_in_silence(run, shape, caplog):
    program = run(shape)
    assert ([program.Mail("ann")], []) == (program.got, caplog.messages)


def test_a_helper_may_convert_the_value_itself(run):
    shape = "def parse(job): job.value = Mail(**job.value)\ndef work(job): parse(job); send(job)"
    program = run(shape, {"to": "ann"})
    assert program.got == [program.Mail("ann")]


@pytest.mark.parametrize("shape", WARNED.values(), ids=WARNED)
def test_an_unusable_type_inside_the_annotation_gives_plain_values_and_one_warning(run, shape, caplog):
    assert run(shape).got == [PUSHED]
    assert [(each.levelname, "Pass value_type" in each.message) for each in caplog.records] == [("WARNING", True)]


@pytest.mark.parametrize("shape", SILENT.values(), ids=SILENT)
def test_a_job_without_a_type_stays_as_pushed_in_silence(run, shape, caplog):
    assert (run(shape).got, caplog.messages) == ([PUSHED], [])


@pytest.mark.parametrize("shape", REFUSED.values(), ids=REFUSED)
def test_only_a_useless_type_in_the_functions_own_annotation_is_refused(run, shape):
    with pytest.raises(TypeError, match=r"(Unknown|Socket).*Pass value_type"):
        run(shape)


def test_value_type_gives_a_wrapper_its_type(run):
    program = run("work = lambda job: got.append(job.value)", {"a": 1}, value_type=dict[str, float])
    assert repr(program.got) == "[{'a': 1.0}]"


def test_value_type_ends_the_warning(run, caplog):
    assert (run(WARNED["unresolved alias"], value_type=object).got, caplog.messages) == ([PUSHED], [])


def test_the_command_warns_once_too(run, caplog, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    program = run(WARNED["unresolved alias"], value_type=object)
    function = load_function("program:work", style=None, value_type=None)
    with MemoryStore() as store, store.worker("mail", function.call, value_type=function.value_type):
        store.push("mail", PUSHED)
        store.advance()
    assert (program.got, len(caplog.records)) == ([PUSHED, PUSHED], 1)
