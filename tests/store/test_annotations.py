"""Annotations that name later classes, or what only a type checker imports.

Each program runs with quoted annotations, and from Python 3.14 on also without quotes.  Both must mean the same.
"""

import importlib
import inspect
import sys
import textwrap
import types

import pytest

import trio_raft
from trio_raft.testing import MemoryStore

pytestmark = pytest.mark.real_clock

BEGINNING = """
import dataclasses, typing
from dataclasses import dataclass
from datetime import date
from functools import partial, wraps
from typing import ClassVar, NamedTuple, NotRequired, TypedDict

import attrs, pydantic, pytest

from trio_raft import StateMachine
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.machine_types import CallCodecs
from trio_raft._server.machine.hooks import hooks_of
from trio_raft.testing import MemoryStore

if typing.TYPE_CHECKING:
    from database import Session
    from trio_raft.sync import Job, Lock

def as_value(value, kind):
    with MemoryStore() as store:
        store.put("a", value)
        return store.get("a", value_type=kind).value

def as_command(value, kind):
    codec = CommandCodec(kind)
    return codec.decode(codec.encode(value))

def work(function, value):
    with MemoryStore() as store, store.worker("a", function):
        store.push("a", value)
        store.advance()
"""
CLASSES = {
    "dataclass": "@dataclass\nclass Outer:",
    "slots": "@dataclass(slots=True)\nclass Outer:",
    "attrs": "@attrs.frozen\nclass Outer:",
    "tuple": "class Outer(NamedTuple):",
    "dict": "class Outer(TypedDict):",
}
is_lazy = pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated at once before Python 3.14")


@pytest.fixture(params=["quoted", pytest.param("lazy", marks=is_lazy)])
def run(request, monkeypatch):
    """Runs these parts as one module."""

    def run(*parts):
        future = "from __future__ import annotations" if request.param == "quoted" else ""
        monkeypatch.setitem(sys.modules, "program", module := types.ModuleType("program"))
        exec("\n".join([future, BEGINNING, *map(textwrap.dedent, parts)]), vars(module))

    return run


@pytest.mark.parametrize("statement", CLASSES.values(), ids=CLASSES)
def test_fields_may_name_later_classes(run, statement):
    fields = "\n    one: Inner | list[int]\n    many: dict[str, list[Inner]]\n    again: Outer | None"
    program = """
        @dataclass
        class Inner:
            day: date

        inner = Inner(date.min)
        value = Outer(one=inner, many={"a": [inner]}, again=Outer(one=[1], many={}, again=None))
        assert as_command(value, Outer) == value
        box = dataclasses.make_dataclass("Box", [("it", Outer)])
        assert as_value(box(value), box) == box(value)
    """
    run(statement + fields, program)


@pytest.mark.parametrize("statement", CLASSES.values(), ids=CLASSES)
def test_a_field_whose_type_is_not_imported_is_a_type_error(run, statement):
    program = """
        with pytest.raises(TypeError, match="Session"):
            CommandCodec(Outer)
        with pytest.raises(TypeError, match="Outer.*Session"), MemoryStore() as store:
            store.get("a", value_type=Outer)
    """
    run(statement + "\n    session: Session | list[int]", program)


def test_what_is_no_field_need_not_be_imported(run):
    run("""
        class Base:
            session: Session

        @dataclass
        class Sale(Base):
            pool: ClassVar[list[Session]] = []
            date: date | None = None

        assert as_value(Sale(date.min), Sale) == as_command(Sale(date.min), Sale) == Sale(date.min)
    """)


def test_a_typed_dict_inherits_optional_keys(run):
    run("""
        class Base(TypedDict):
            inner: NotRequired[Inner]

        class Options(Base):
            day: date

        @dataclass
        class Inner:
            options: Options

        value = Inner({"day": date.min, "inner": Inner({"day": date.max})})
        assert as_value(value, Inner) == as_command(value, Inner) == value
    """)


def test_a_model_may_name_a_later_model(run):
    run("""
        class Outer(pydantic.BaseModel):
            inner: Inner | None

        class Inner(pydantic.BaseModel):
            day: date

        value = Outer(inner=Inner(day=date.min))
        assert as_value(value, Outer) == as_command(value, Outer) == value
    """)


@pytest.mark.parametrize("function", ["send", "partial(send, session=1)", "wrapped", "Sender()", "Sender().send"])
def test_a_worker_gets_the_type_of_its_annotation(run, function):
    program = """
        def send(job: Job[Mail], session: Session = None) -> Session:
            sent.append(job.value)

        @wraps(send)
        def wrapped(*arguments):
            send(*arguments)

        class Sender:
            def send(self, job: Job[Mail]) -> list[Session]:
                send(job)

            __call__ = list = send

        @dataclass
        class Mail:
            to: str

        sent = []
    """
    run(program, f"work({function}, Mail('ann'))", "assert sent == [Mail('ann')]")


HIDDEN = """
    from typing import Annotated, Any, Generic, Optional, TypeVar
    from typing_extensions import TypeAliasType
    from trio_raft.sync import Job

    @dataclass
    class Mail:
        to: str

    T, sent = TypeVar("T"), []
    MailJob = TypeAliasType("MailJob", Job[Mail])
    Generic_ = TypeAliasType("Generic_", Job[T], type_params=(T,))

    def send(job: Job[Mail]): sent.append(job.value)
    def untyped(job): sent.append(job.value)
    def run(function, job): function(job)

    def bare(function):
        def wrapper(*arguments): function(*arguments)
        return wrapper

    def typed(function):
        def wrapper(job: Job[Any]): function(job)
        return wrapper

    def injecting(function):
        return wraps(function)(lambda job: function(None, job))

    @injecting
    def injected(session: Session, job: Job[Mail]): send(job)

    class Decorator:
        __slots__ = ("function",)
        def __init__(self, function): self.function = function
        def __call__(self, job): self.function(job)

    class Handler(Generic[T]):
        def handle(self, job: Job[T]): sent.append(job.value)

    class Sender(Handler[Mail]):
        @bare
        def decorated(self, job: Job[Mail]): sent.append(job.value)
"""


def test_a_worker_finds_a_hidden_annotation(run):
    program = """
        def annotated(job: Annotated[Job[Mail], []]): untyped(job)
        def optional(job: Optional[Job["Mail"]]): untyped(job)
        def aliased(job: MailJob | None): untyped(job)
        def generic(job: Generic_[Mail]): untyped(job)

        for function in [annotated, optional, aliased, generic, injected, Sender().handle]:
            work(function, Mail("ann"))
            assert sent.pop() == Mail("ann"), function
    """
    run(HIDDEN, program)


def test_a_worker_without_an_annotation_gets_plain_values(run, caplog):
    program = """
        for function in [
            untyped, bare(typed(send)), Decorator(bare(send)), partial(run, send), lambda job: send(job),
            Sender().decorated,
        ]:
            work(function, Mail("ann"))
            assert sent.pop() == {"to": "ann"}, function
    """
    run(HIDDEN, program)
    assert caplog.records == []


def test_a_worker_is_not_silent_if_the_type_is_unclear(run, caplog):
    program = """
        def quoted(job: Optional[Job["Session"]]): untyped(job)
        def aliased(job: SessionJob): untyped(job)

        for function in [quoted, aliased]:
            work(function, Mail("ann"))
        with MemoryStore() as store, store.worker("a", quoted, value_type=object):
            store.push("a", Mail("bob"))
            store.advance()
        assert sent == 2 * [{"to": "ann"}] + [{"to": "bob"}]
    """
    run(HIDDEN, program)
    assert ["Pass value_type" in message for message in caplog.messages] == 2 * [True]


def test_the_functions_of_a_store_need_not_import_their_annotations(run):
    run("""
        def report(lock: Lock) -> None:
            calls.append("report")

        def send(job: Job) -> None:
            calls.append(job.value)

        def unknown(job: Job[Session]) -> None: ...

        calls = []
        with MemoryStore() as store, store.singleton("report", report, every=60):
            store.advance()
        work(send, {"a": 1})
        assert calls == ["report", {"a": 1}]
        with pytest.raises(TypeError, match="Session.*value_type"):
            work(unknown, 1)
    """)


def test_a_state_machine_need_not_import_the_annotations_of_its_hooks(run, caplog):
    run("""
        class Machine(StateMachine[int, int]):
            def __init__(self, session: Session = None): ...
            def apply(self, command: int) -> int: ...
            def check(self, command: Session) -> None: ...
            def next_expiry(self) -> Session: ...
            def expire(self, time: Session, index: Session) -> None: ...
            def query(self, question: date) -> list[date]: ...
            def list(self): ...

        hooks = hooks_of(Machine())
        assert hooks.check and hooks.expiry
        codecs = CallCodecs.of(Machine)
        assert codecs.questions.decode(codecs.questions.encode(date.min)) == date.min
        with MemoryStore(machine=Machine()) as store:
            store.advance(1)
    """)
    assert caplog.records == []


@is_lazy
def test_a_lazy_annotation_may_name_a_later_local_class():
    program = """
        @dataclasses.dataclass
        class Outer:
            inner: Inner | None

        @dataclasses.dataclass
        class Inner:
            number: int

        return Outer(Inner(1))
    """
    exec(f"import dataclasses\ndef make():{program}", names := {"__name__": __name__})
    with MemoryStore() as store:
        store.put("a", value := names["make"]())
        assert store.get("a", value_type=type(value)).value == value


@pytest.mark.skipif(sys.version_info < (3, 12), reason="the type statement needs Python 3.12")
def test_a_type_statement_that_names_what_is_not_imported_is_a_type_error(run):
    run("""
        type Sessions = list[Session]
        with pytest.raises(TypeError, match="Session"):
            CommandCodec(Sessions)
        with pytest.raises(TypeError, match="Session"):
            as_value([], Sessions)
    """)


@is_lazy
@pytest.mark.parametrize("name", ["", ".store", ".store.raw", ".aio", ".sync", ".abc", ".testing"])
def test_the_public_signatures_can_be_read(name):
    """A method such as ``list`` hides that class from all lazy annotations of its class, and mock's autospec fails."""
    module = importlib.import_module(trio_raft.__name__ + name)
    public = [getattr(module, each) for each in module.__all__]
    methods = [each for cls in public if inspect.isclass(cls) for _, each in inspect.getmembers(cls)]
    for function in filter(inspect.isfunction, public + methods):
        inspect.signature(function)
