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

TYPED = {
    "own annotation": "work = send",
    "own annotation, and passes it on": "def work(job: Job[Mail]): untyped(job)",
    "lambda": "work = lambda job: send(job)",
    "default of a lambda": "work = lambda job, function=send: function(job)",
    "keyword": "work = lambda job: send(job=job)",
    "second argument": "work = lambda job: send_last(object(), job)",
    "more arguments": "work = lambda job: send(job, [job.id], {'a': -job.attempt}, f'{job.id}!', b=job.ttl > 1)",
    "stars": "more, options = (1, 2), {'a': 1}\nwork = lambda job: send(job, *more, 3, b=2, **options)",
    "decorator": "work = bare(send)",
    "timing": "work = timed(send)",
    "stacked": "work = timed(bare(Decorator(timed(bare(send)))))",
    "stacked on wraps": "work = bare(wraps(send)(bare(send)))",
    "wraps declares the type": "@wraps(send)\ndef work(job): job.value.to and send(job)",
    "wraps, with an argument before": "work = wraps(send_last)(lambda job: send_last(None, job))",
    "an argument before stars": "def work(*args, **kwargs): send_last('session', *args, **kwargs)",
    "a keyword added": "def work(*args, **kwargs):\n    kwargs['a'] = 1\n    send(*args, **kwargs)",
    "id from args": "def work(*args):\n    log.debug(args[0].id)\n    send(*args)",
    "job from args": "def work(*args):\n    job = args[-1]\n    log.debug(job.id)\n    send(*args)",
    "alias": "def work(job):\n    it = job\n    function = send\n    function(it)",
    "alias of an attribute": "Socket.send = send\ndef work(job):\n    send = Socket.send\n    send(job)",
    "returns the job to the worker": "def work(job):\n    send(job)\n    return job",
    "bare Job": "def work(job: Job): send(job)",
    "Job[Any]": "def work(job: Job[Any]): send(job)",
    "with": "def work(job):\n    with contextlib.suppress(KeyError), contextlib.ExitStack():\n        send(job)",
    "loop": """
        def work(job):
            for _ in range(3):
                job.check()
                if not job.lost.is_set():
                    return send(job)
    """,
    "recursion": """
        def work(job, tries=2):
            try:
                send(job)
            except OSError:
                work(job, tries - 1)
    """,
    "one function in two branches": "work = lambda job: send(job, 1) if job.attempt > 1 else send(job)",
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
    "Trio's thread": """
        async def inner(job): await trio.to_thread.run_sync(send, job, abandon_on_cancel=True)
        def finish(coroutine): trio.run(lambda: coroutine)
        work = lambda job: finish(inner(job))
    """,
    "partial": "work = partial(send_last, None)",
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
    "static and class methods": """
        class Service:
            @classmethod
            def handle(cls, job): cls.send(job)
            @staticmethod
            def send(job: Job[Mail]): got.append(job.value)
        work = lambda job: Service.handle(job)
    """,
    "attributes": """
        import types
        app = types.SimpleNamespace(tasks=types.ModuleType("tasks"))
        app.tasks.send = send
        work = lambda job: app.tasks.send(job)
    """,
    "stars of a list": "work = lambda job: decorated(job, *kept)\ndecorated = bare(send)",
    "generic method": """
        class Handler(Generic[T]):
            def handle(self, job: Job[T]): got.append(job.value)
        handler = Handler[Mail]()
        work = lambda job: handler.handle(job)
    """,
    "a helper that reads only the id": "def note(job): log.debug(job.id)\ndef work(job): note(job); send(job)",
    "another type is only named": "def work(job): kept.append(audit); send(job)",
    "the typed function returns its job": """
        def sending(job: Job[Mail]):
            got.append(job.value)
            return job
        work = bare(sending)
    """,
    "finish": "def work(job): store.commit([Put(f'result/{job.id}', send(job), ttl=60)], finish=job)",
    "holding and lease": """
        def work(job):
            store.put("began", job.id, holding=job)
            store.commit([Put("busy", 1, lease=job)])
            send(job)
    """,
    "two functions of one type": "def check(job: Job[Mail]): pass\ndef work(job): check(job); send(job)",
    "logged": "def work(job): log.debug('%s', job); logging.getLogger('a').debug('%r', job); send(job)",
    "made into text": "def work(job): kept.append(f'{job} {job!r:>9}' + str(job)); print(job); send(job)",
    "args are logged": "def work(*args): log.debug('%d: %s', len(args), args); send(*args)",
    "a pool": "def work(job):\n    with ThreadPoolExecutor() as pool: pool.submit(send, job).result()",
    "an executor": """
        async def inner(*args): await asyncio.get_running_loop().run_in_executor(None, send, *args)
        work = lambda job: asyncio.run(inner(job))
    """,
    "a partial with the job": "work = lambda job: asyncio.run(asyncio.to_thread(partial(send, job, a=1)))",
    "a partial without the job": "work = lambda job: asyncio.run(asyncio.to_thread(partial(send_last, 1), job))",
    "a lambda with the job": "work = lambda job: asyncio.run(asyncio.to_thread(lambda: send(job)))",
    "an inner function": "def work(job):\n    def inner(): return send(job)\n    return inner()",
    "a new object": "work = lambda job: Mailer().send(job)",
    "a new callable object": "def work(job):\n    mailer = Mailer()\n    mailer(job)",
    "an object of with": "def work(job):\n    with Mailer() as mailer: mailer.send(job)",
    "an object of async with": """
        async def inner(job):
            async with Mailer() as mailer: mailer.send(job)
        work = lambda job: asyncio.run(inner(job))
    """,
    "a method that calls itself": """
        class Service:
            def handle(self, job, tries=2):
                try: send(job)
                except OSError: self.handle(job, tries - 1)
        work = Service().handle
    """,
    "a session first, under any decorator": "work = opaque(with_session(send_last))",
    "a session first, behind a lambda": "inner = opaque(with_session(send_last))\nwork = lambda job: inner(job)",
    "a session of an unresolved type": """
        @opaque
        @with_session
        def work(session: "Session", job: Job[Mail]): got.append(job.value)
    """,
    "many constants": "def work(job):\n" + "".join(f"    a{n} = {n}.5\n" for n in range(300)) + "    send(job, a=1)",
}

WARNED = {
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
    "getattr": "def work(job): getattr(job, 'value'); send(job)",
    "__dict__": "def work(job): job.__dict__['value']; send(job)",
    "locals": "def work(job): audit(job); untyped(locals()['job'])",
    "match": """
        def work(job):
            match job:
                case Job(value={"dry_run": True}): send(job)
    """,
    "stored in a list": "def work(job): kept.append(job); send(job)",
    "stored in an attribute": "def work(job): Socket.last = job; send(job)",
    "stored in a global": "def work(job):\n    global last\n    last = job\n    send(job)",
    "stored in a dict": "def work(job): audit(job); untyped({'job': job}['job'])",
    "stored in nested tuples": "def work(job): audit(job); untyped(((job,),)[0][0])",
    "captured": "def work(job): audit(job); (lambda: untyped(job))()",
    "captured args": "def work(*args): audit(*args); (lambda: untyped(*args))()",
    "captured alias": "def work(job):\n    it = job\n    audit(job)\n    (lambda: untyped(it))()",
    "in a comprehension": "def work(job): [each(job) for each in (audit, untyped)]",
    "in a loop": "def work(job):\n    for each in audit, untyped: each(job)",
    "a variable with two values": """
        def work(job):
            function = audit
            if job.attempt: function = untyped
            function(job)
    """,
    "an alias that is read earlier": """
        def work(job):
            audit(job)
            for again in False, True:
                if again: untyped(it)
                it = job
    """,
    "an attribute that is assigned": """
        class Service:
            function = staticmethod(audit)
            def handle(self, job):
                self.function = untyped
                self.function(job)
        work = Service().handle
    """,
    "a default that is replaced": """
        options = {"function": untyped}
        def choose(job, function=audit): function(job)
        work = lambda job: choose(job, **options)
    """,
    "either function": "work = lambda job: (untyped if job.attempt else audit)(job)",
    "either function, reversed": "work = lambda job: (audit if not job.attempt else untyped)(job)",
    "walrus": "def work(job): audit(it := job); untyped(it)",
    "in keywords": "def both(**kwargs): untyped(**kwargs)\ndef work(job): audit(job); both(job=job)",
    "twice in one call": "def both(one: Job[HasTo], other): untyped(other)\nwork = lambda job: both(job, job)",
    "only named": "def work(job): kept.append(send); untyped(job)",
    "gets something else": "def work(job): audit(None); untyped(job)",
    "another parameter is typed": "def work(job, parent: Job[Mail] = None): untyped(job)",
    "given to an untyped parameter": """
        def both(job, parent: Job[Mail] = None): untyped(job)
        work = bare(both)
    """,
    "finish of another function": "def end(finish): untyped(finish)\ndef work(job): audit(job); end(finish=job)",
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
    "the job or another value": "def work(job): audit(job); untyped(job if job.attempt else None)",
    "another value or the job": "def work(job): audit(job); untyped(kept or job)",
    "the job in a comprehension": "def work(job): audit(job); untyped([job for _ in 'a'][0])",
    "an inner function returns it": "def work(job): audit(job); untyped((lambda: job)())",
    "an inner function replaces the callee": """
        def work(job, function=audit):
            def choose():
                nonlocal function
                function = untyped
            choose()
            function(job)
    """,
    "a class body": "def work(job):\n    audit(job)\n    class Inner: untyped(job)",
    "a pool runs an untyped function": """
        def work(job):
            with ThreadPoolExecutor() as pool: audit(job); pool.submit(untyped, job)
    """,
    "a partial of an untyped function": "def work(job): audit(job); partial(untyped, job)()",
    "the program's own submit and info": """
        class Own:
            def submit(self, function, job): function(job); self.info("a", job)
            def info(self, text, job): untyped(job)
        work = lambda job: Own().submit(audit, job)
    """,
    "a new object replaces its method": """
        class Other(Mailer):
            def __init__(self): self.send = untyped
        def work(job): audit(job); Other().send(job)
    """,
    "with gives another object": """
        class Plain:
            send = staticmethod(untyped)
        class Other(Mailer):
            def __enter__(self): return Plain() if self else self
        def work(job):
            with Other() as other: other.send(job)
    """,
    "an optional parameter behind wraps": "@opaque\ndef work(job, parent: Job[Mail] = None): untyped(job)",
    "stars before the job": "work = lambda job: (audit(job), untyped(*kept, job))",
    "stars replace a default": """
        more = [1, untyped]
        def choose(job, a=0, function=audit): function(job)
        work = lambda job: choose(job, *more)
    """,
    "the last of stars": "def last(*args): untyped(args[-1])\nwork = lambda job: (audit(job), last(job, *kept))",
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

    def run(shape, **options):
        monkeypatch.setitem(sys.modules, "program", program := types.ModuleType("program"))
        exec(BEGINNING + textwrap.dedent(shape), vars(program))
        with MemoryStore() as program.store, program.store.worker("mail", program.work, **options):
            program.store.push("mail", PUSHED)
            program.store.advance()
        return program

    return run


@pytest.mark.parametrize("shape", TYPED.values(), ids=TYPED)
def test_a_job_that_reaches_one_typed_function_has_its_type(run, shape, caplog):
    program = run(shape)
    assert ([program.Mail("ann")], []) == (program.got, caplog.messages)


ARGUMENTS = [
    "kept or 'a'",
    "kept and log and 1",
    "1 if kept else 2",
    "kept is not None",
    "not kept",
    "'a' in kept",
    "0 < job.attempt < 3",
    "lambda a=1: job.id",
    "[each for each in 'ab' if each]",
    "{each: [1 for _ in each] for each in 'ab'}",
    "any(each for each in kept)",
    "await asyncio.sleep(0)",
    "[await asyncio.sleep(0) for _ in 'a']",
    "(it := kept[1:])",
    "{*kept, 1}",
    "{}",
]


@pytest.mark.parametrize("argument", ARGUMENTS)
@pytest.mark.parametrize("call", ["{}(job, {})", "{}(job, a={}, **{{}})"])
def test_other_arguments_neither_hide_a_type_nor_an_untyped_function(run, call, argument):
    shape = (
        "def plain(job, *_, **a): untyped(job)\nasync def inner(job): {}\nwork = lambda job: asyncio.run(inner(job))"
    )
    program = run(shape.format(call.format("send", argument)))
    assert program.got == [program.Mail("ann")]
    assert run(shape.format("audit(job); " + call.format("plain", argument))).got == [PUSHED]


@pytest.mark.parametrize("shape", WARNED.values(), ids=WARNED)
def test_a_job_that_may_reach_other_code_stays_as_pushed_with_one_warning(run, shape, caplog):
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


def test_the_command_warns_once_too(run, caplog, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    program = run("work = reading(send)", value_type=object)
    function = load_function("program:work", style=None, value_type=None)
    with MemoryStore() as store, store.worker("mail", function.call, value_type=function.value_type):
        store.push("mail", PUSHED)
        store.advance()
    assert (program.got, len(caplog.records)) == ([PUSHED, PUSHED], 1)
