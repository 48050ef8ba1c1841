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

TYPED = {
    "lambda": "work = lambda job: send(job)",
    "default of a lambda": "work = lambda job, function=send: function(job)",
    "keyword": "work = lambda job: send(job=job)",
    "second argument": "work = lambda job: send_last(object(), job)",
    "decorator": "work = bare(send)",
    "timing": "work = timed(send)",
    "stacked": "work = timed(bare(Decorator(timed(bare(send)))))",
    "stacked on wraps": "work = bare(wraps(send)(bare(send)))",
    "an argument before stars": "def work(*args, **kwargs): send_last('session', *args, **kwargs)",
    "bare Job": "def work(job: Job): send(job)",
    "Job[Any]": "def work(job: Job[Any]): send(job)",
    "recursion": """
        def work(job, tries=2):
            try:
                send(job)
            except OSError:
                work(job, tries - 1)
    """,
    "async": """
        def logged(function):
            async def wrapper(*args, **kwargs):
                log.debug("%s", args[0].id)
                async with contextlib.AsyncExitStack():
                    result = await function(*args, **kwargs)
                log.debug("%r", result)
                return result
            return wrapper
        inner = logged(bare(logged(send_async)))
        work = lambda job: asyncio.run(asyncio.wait_for(inner(job), 60))
    """,
    "asyncio's thread": "work = lambda job: asyncio.run(asyncio.to_thread(send, job))",
    "partial of a runner": "work = partial(run, send)",
    "partial of a decorator": "work = partial(bare(send_last), None)",
    "partial with a keyword": "work = partial(lambda job, *, function: function(job), function=send)",
    "callable object": "work = Decorator(send)",
    "object with update_wrapper": """
        class Task:
            def __init__(self, function): functools.update_wrapper(self, function)
            def __call__(self, job): self.__wrapped__(job)
        task = Task(send)
        work = lambda job: task(job)
    """,
    "method": """
        class Service:
            def handle(self, job): self.send(job)
            @bare
            def send(self, job: Job[Mail]): got.append(job.value)
        work = Service().handle
    """,
    "attributes": """
        import types
        app = types.SimpleNamespace(tasks=types.ModuleType("tasks"))
        app.tasks.send = send
        work = lambda job: app.tasks.send(job)
    """,
    "a helper that reads only the id": "def note(job): log.debug(job.id)\ndef work(job): note(job); send(job)",
    "the typed function returns its job": """
        def sending(job: Job[Mail]):
            got.append(job.value)
            return job
        work = bare(sending)
    """,
    "finish": "def work(job): store.commit([Put(f'result/{job.id}', send(job), ttl=60)], finish=job)",
    "two functions of one type": "def check(job: Job[Mail]): pass\ndef work(job): check(job); send(job)",
    "logged": "def work(job): log.debug('%s', job); logging.getLogger('a').debug('%r', job); send(job)",
    "made into text": "def work(job): kept.append(f'{job} {job!r:>9}' + str(job)); print(job); send(job)",
    "a pool": "def work(job):\n    with ThreadPoolExecutor() as pool: pool.submit(send, job).result()",
    "a partial with the job": "work = lambda job: asyncio.run(asyncio.to_thread(partial(send, job, a=1)))",
    "a new object": "work = lambda job: Mailer().send(job)",
    "an object of with": "def work(job):\n    with Mailer() as mailer: mailer.send(job)",
    "a method that calls itself": """
        class Service:
            def handle(self, job, tries=2):
                try: send(job)
                except OSError: self.handle(job, tries - 1)
        work = Service().handle
    """,
    "a session first, behind a lambda": "inner = opaque(with_session(send_last))\nwork = lambda job: inner(job)",
    "stored in a list": "def work(job): kept.append(job); send(job)",
    "percent": "def work(job): log.debug('%s' % job); send(job)",
    "format": "def work(job): log.log(10, '{}'.format(job), extra={'job': job}); send(job)",
    "a thread": "import threading\ndef work(job): (it := threading.Thread(target=send, args=[job])).start(); it.join()",
    "the value of something else": """
        import enum
        Color = enum.Enum("Color", "RED")
        class Gauge:
            def __init__(self): self.value = 0
        def metered(function, color): return lambda job: (Color.RED.value, color.value, Gauge(), function(job))
        work = metered(send, Color.RED)
    """,
}

UNCERTAIN = {
    "Trio's thread": """
        async def inner(job): await trio.to_thread.run_sync(send, job, abandon_on_cancel=True)
        def finish(coroutine): trio.run(lambda: coroutine)
        work = lambda job: finish(inner(job))
    """,
    "static and class methods": """
        class Service:
            @classmethod
            def handle(cls, job): cls.send(job)
            @staticmethod
            def send(job: Job[Mail]): got.append(job.value)
        work = lambda job: Service.handle(job)
    """,
    "generic method": """
        class Handler(Generic[T]):
            def handle(self, job: Job[T]): got.append(job.value)
        handler = Handler[Mail]()
        work = lambda job: handler.handle(job)
    """,
    "an executor": """
        async def inner(*args): await asyncio.get_running_loop().run_in_executor(None, send, *args)
        work = lambda job: asyncio.run(inner(job))
    """,
    "a lambda with the job": "work = lambda job: asyncio.run(asyncio.to_thread(lambda: send(job)))",
    "an inner function": "def work(job):\n    def inner(): return send(job)\n    return inner()",
    "a new callable object": "def work(job):\n    mailer = Mailer()\n    mailer(job)",
    "an object of async with": """
        async def inner(job):
            async with Mailer() as mailer: mailer.send(job)
        work = lambda job: asyncio.run(inner(job))
    """,
    "only named": "def work(job): kept.append(send); untyped(job)",
    "through a helper": "def helper(job): send(job)\nwork = lambda job: helper(job)",
    "a helper logs the value": "def note(job): log.debug('%s', job.value)\ndef work(job): note(job); send(job)",
}

WARNED = {
    "another type is only named": "def work(job): kept.append(audit); send(job)",
    "a far type, and a reader": "def helper(job): send(job)\nwork = lambda job: helper(job) if kept else untyped(job)",
    "and an untyped function": "def work(job): audit(job); untyped(job)",
    "two types": "def work(job): audit(job); send(job)",
    "two levels down": "def both(job): audit(job); untyped(job)\nwork = timed(lambda job: both(job))",
    "reads the value": "work = lambda job: job.value['to'] and send(job)",
    "decorator reads the value": "work = reading(send)",
    "inner decorator reads the value": "work = bare(reading(bare(send)))",
    "assigns the value": "def work(job):\n    job.value = dict(job.value)\n    send(job)",
    "a helper assigns the value": """
        def parse(job):
            job.value = {**job.value}
            return job
        work = lambda job: send(parse(job))
    """,
    "the typed function hands it on": """
        def checked(job: Job[HasTo]): return job
        work = lambda job: untyped(run(checked, job))
    """,
    "a typed function returns it to the wrapper": """
        def checked(job: Job[HasTo]): return job
        work = lambda job: untyped(checked(job))
    """,
    "value from args": "def work(*args): kept.append(args[0].value); send(*args)",
    "value from an alias": "def work(job):\n    it = job\n    send(job)\n    it.value",
    "captured": "def work(job): audit(job); (lambda: untyped(job))()",
    "in a comprehension": "def work(job): [each(job) for each in (audit, untyped)]",
    "an attribute that is assigned": """
        class Service:
            function = staticmethod(audit)
            def handle(self, job):
                self.function = untyped
                self.function(job)
        work = Service().handle
    """,
    "either function": "work = lambda job: (untyped if job.attempt else audit)(job)",
    "gets something else": "def work(job): audit(None); untyped(job)",
    "a table": "HANDLERS = {'ann': send}\nwork = lambda job: HANDLERS['ann'](job)",
    "a class": "class Run:\n    def __init__(self, job): untyped(job)\ndef work(job): audit(job); Run(job)",
    "a dispatcher": """
        class Service:
            def handle(self, job: Job): (self.mail if job.value["to"] else self.text)(job)
            def mail(self, job: Job[HasTo]): got.append(job.value)
            def text(self, job: Job[Mail]): pass
        work = Service().handle
    """,
    "super": """
        class Base:
            def handle(self, job: Job[Mail]): got.append(job.value)
        class Service(Base):
            def handle(self, job): super().handle(job)
        work = Service().handle
    """,
    "a property": """
        class Service:
            @property
            def function(self): return untyped
            def handle(self, job): audit(job); self.function(job)
        work = Service().handle
    """,
    "a pool runs an untyped function": """
        def work(job):
            with ThreadPoolExecutor() as pool: audit(job); pool.submit(untyped, job)
    """,
    "a partial of an untyped function": "def work(job): audit(job); partial(untyped, job)()",
    "unresolved alias": "def work(job: 'MailJob'): untyped(job)",
    "unresolved in a union": "def work(job: Optional[Job['Unknown']]): untyped(job)",
    "unresolved in a quoted union": "def work(job: \"Job['Unknown'] | None\"): untyped(job)",
    "unresolved in two quotes": "def work(job: \"'Job[Unknown]'\"): untyped(job)",
    "unresolved behind a decorator": "@bare\ndef work(job: 'Job[Unknown]'): untyped(job)",
    "unresolved behind a reader": "@reading\ndef work(job: 'Job[Unknown]'): untyped(job)",
    "unsupported behind a decorator": "@bare\ndef work(job: Job[Socket]): untyped(job)",
    "unsupported in a union": "def work(job: Job[Socket] | None): untyped(job)",
    "unsupported in Annotated": "def work(job: Annotated[Job[Socket], 1]): untyped(job)",
    "unsupported in a generic class": """
        class Handler(Generic[T]):
            def handle(self, job: Job[T]): untyped(job)
        work = Handler[Socket]().handle
    """,
}

SILENT = {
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


@pytest.mark.parametrize("shape", TYPED.values(), ids=TYPED)
def test_a_wrapper_that_never_reads_the_value_keeps_the_type_with_one_warning(run, shape, caplog):
    program = run(shape)
    assert [program.Mail("ann")] == program.got
    assert ["Job[Mail]" in each and "value_type" in each for each in caplog.messages] == [True]


@pytest.mark.parametrize("shape", UNCERTAIN.values(), ids=UNCERTAIN)
def test_an_uncertain_type_applies_only_if_it_loses_no_field(run, shape, caplog):
    program = run(shape, {"to": "ann"})
    assert ([program.Mail("ann")], 1) == (program.got, len(caplog.records))
    assert run(shape).got == [PUSHED]


FAR = """
    import pydantic
    from datetime import date

    class Model(pydantic.BaseModel):
        address: str = pydantic.Field(alias="to")

    class Open(pydantic.BaseModel, extra="allow"): ...

    @dataclass
    class Box(Generic[T]):
        it: T

    def archive(job: Job[{}]): got.append(job.value)
    def helper(job): archive(job)
    def work(job): helper(job)
"""


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("HasTo", PUSHED),
        ("Model", PUSHED),
        ("Mail | None", PUSHED),
        ("Mail", "no mail"),
        ("list[HasTo]", [{"to": "bob"}, PUSHED]),
        ("tuple[Mail, ...]", [{"to": "bob"}, PUSHED]),
        ("dict[int, Mail]", {"1": PUSHED}),
        ("Box[HasTo]", {"it": PUSHED}),
        ("Box[list[Model]]", {"it": [PUSHED]}),
    ],
)
def test_an_uncertain_type_drops_no_field_at_any_depth(run, kind, value):
    assert run(FAR.format(kind), value).got == [value]


@pytest.mark.parametrize(
    ("kind", "value", "expected"),
    [
        ("Model", {"to": "ann"}, "Model(to='ann')"),
        ("Open", PUSHED, "Open(to='ann', dry_run=True)"),
        ("Box[dict[int, Mail]]", {"it": {"1": {"to": "ann"}}}, "Box({1: Mail('ann')})"),
        ("dict[int, HasTo]", {"1": PUSHED}, "{1: {'to': 'ann', 'dry_run': True}}"),
        ("TypedDict('Day', {'on': date})", {"on": "2030-01-02", "a": 1}, "{'on': date(2030, 1, 2), 'a': 1}"),
    ],
)
def test_an_uncertain_type_applies_if_all_fields_have_a_place(run, kind, value, expected):
    program = run(FAR.format(kind), value)
    assert program.got == [eval(expected, vars(program))]


def test_a_typed_dict_behind_a_decorator_keeps_all_keys(run):
    assert run("@bare\ndef work(job: Job[HasTo]): got.append(job.value)").got == [PUSHED]


def test_a_helper_may_convert_the_value_itself(run):
    shape = "def parse(job): job.value = Mail(**job.value)\ndef work(job): parse(job); send(job)"
    program = run(shape, {"to": "ann"})
    assert program.got == [program.Mail("ann")]


@pytest.mark.parametrize("shape", WARNED.values(), ids=WARNED)
def test_a_job_that_other_code_reads_keeps_its_fields_with_one_warning(run, shape, caplog):
    assert run(shape).got == [PUSHED]
    assert [(each.levelname, "Pass value_type" in each.message) for each in caplog.records] == [("WARNING", True)]


@pytest.mark.parametrize("shape", SILENT.values(), ids=SILENT)
def test_a_job_without_a_type_stays_as_pushed_in_silence(run, shape, caplog):
    assert (run(shape).got, caplog.messages) == ([PUSHED], [])


@pytest.mark.parametrize("shape", REFUSED.values(), ids=REFUSED)
def test_only_a_useless_type_in_the_functions_own_annotation_is_refused(run, shape):
    with pytest.raises(TypeError, match=r"(Unknown|Socket).*Pass value_type"):
        run(shape)


def test_value_type_ends_the_warning(run, caplog):
    assert (run("work = reading(send)", value_type=object).got, caplog.messages) == ([PUSHED], [])


def test_the_search_runs_none_of_the_programs_code(run):
    program = run("""
        class Lazy:
            def __getattribute__(self, name): kept.append(name)
            def __call__(self, *args): kept.append("call")
            def __eq__(self, other): kept.append("==")
            def __bool__(self): kept.append("bool")

        class Settings:
            @property
            def hook(self): kept.append("property")
            def __getattr__(self, name): kept.append(name)

        lazy, settings, table = Lazy(), Settings(), {"a": Lazy()}

        def work(job):
            untyped(job)
            if not got:
                lazy(job), lazy.send(job), settings.hook(job), settings.other(job), table["a"](job)
                run(lazy, job), send_last(lazy, job), audit(job, lazy)
    """)
    assert (program.got, program.kept) == ([PUSHED], [])


@pytest.mark.parametrize("shape", ["work = reading(send)", UNCERTAIN["through a helper"]])
def test_the_command_warns_once_too(run, shape, caplog, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    program = run(shape, value_type=object)
    function = load_function("program:work", style=None, value_type=None)
    with MemoryStore() as store, store.worker("mail", function.call, value_type=function.value_type):
        store.push("mail", PUSHED)
        store.advance()
    assert (program.got, len(caplog.records)) == ([PUSHED, PUSHED], 1)
