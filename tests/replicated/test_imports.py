"""A program that starts afresh finds the classes and constants of its snapshot, however it imports them."""

import importlib
import sys
import threading

import pytest

from tests.replicated.graphs import digest, restored
from tests.replicated.node_snapshots import node_snapshot
from tests.replicated.test_hostile_graphs import leaf, snapshot_of
from trio_raft._classes.snapshots import to_the_end
from trio_raft._server.machine.host import host_of
from trio_raft._state import lazy
from trio_raft._state.graph import ROOT, TYPES, Form

FILES = {
    "depot/__init__.py": """
import importlib

def __getattr__(name):
    if name in ("Size", "Colour", "Circle", "MISSING", "GONE", "PLANS", "circle"):
        globals()[name] = getattr(importlib.import_module("depot_parts"), name)
        return globals()[name]
    return importlib.import_module(f"depot.{name}")
""",
    "depot/__main__.py": "",
    "depot/wipe.py": "",
    "depot/script.py": "raise SystemExit('usage: script FILE')",
    "depot/shapes.py": "from depot_parts import Circle",
    "depot/uncached.py": """
def __getattr__(name):
    if name not in ("Size", "Circle"):
        raise AttributeError(name)
    import depot_parts
    return getattr(depot_parts, name)
""",
    "depot/base.py": """
import dataclasses, importlib.util, sys, types

@dataclasses.dataclass
class Shape:
    size: int = 0

def lazily(name):
    spec = importlib.util.find_spec(name)
    spec.loader = importlib.util.LazyLoader(spec.loader)
    sys.modules[name] = module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module

class Proxy(types.ModuleType):
    def __getattr__(self, name):
        module = importlib.import_module(self.__name__)
        vars(self).update(vars(module))
        return getattr(module, name)

def late_circle():
    from .shapes import Circle
    return Circle(1)
""",
    "depot/helpers.py": """
import decimal, functools

TEXT, NUMBER, PRICE, PAIR, LONG = "(cancelled)", 10**6, decimal.Decimal("1.5"), (1, "a b"), "long " * 100
BARE = object()
WRAPPED = (BARE,)
TAGS = ["new"]

def get(name):
    return globals()[name]

cached = functools.cache(get)
""",
    "depot/main.py": "from depot import base; base.open_node()",
    "depot/back.py": "import depot.main",
    "depot/pages/__init__.py": "from . import views",
    "depot/pages/views.py": "from ..main import base\ndef index(): ...",
    "depot/pages/plain.py": "",
    "depot/optional.py": "if __name__:\n    import depot.pages",
    "depot/fallback.py": "try:\n    import depot.missing\nexcept ImportError:\n    import depot.pages",
    "depot/typed.py": """
import typing
from depot_parts import Circle

if typing.TYPE_CHECKING:
    import depot.main

if __name__ == "__main__":
    import depot.main

def report():
    import depot.main
""",
    "depot/other.py": "MISSING = object()",
    "depot/front.py": "from depot.helpers import get",
    "depot_parts.py": """
import enum
from depot.base import Shape

class Size(int): ...
class Circle(Shape): ...
Colour = enum.Enum("Colour", "RED")
MISSING, GONE, PLANS = object(), "(gone)", {"free": (1, 2)}

def circle():
    return Circle(1)
""",
}
PROGRAM = """
import collections, typing
import trio_raft
from depot.base import Proxy, Shape, late_circle, lazily
{top}

class App(trio_raft.Replicated):
    shape: Shape | None = None
    value: typing.Any = None

    def make(self):
        {body}

def main():
    import depot.wipe
"""

CLASSES = [
    ("import depot", "return depot.Size(1)"),
    ("import depot as d", "return getattr(d, 'Colour').RED"),
    ("import depot", "return depot.Circle(1)"),
    ("import depot", "return depot.circle()"),
    ("import depot.uncached", "return depot.uncached.Circle(1)"),
    ("import depot", "return collections.defaultdict(depot.Circle)"),
    ("import depot", "return depot.shapes.Circle(1)"),
    ("parts = lazily('depot_parts')", "return parts.Size(1)"),
    ("parts = Proxy('depot_parts')", "return parts.Colour.RED"),
    ("", "from depot_parts import Circle as C; return C(1)"),
    ("", "import depot.shapes as s; return s.Circle(1)"),
    ("", "import depot; return depot.shapes.Circle(1)"),
    ("", "return late_circle()"),
    ("import depot; del depot.__getattr__", "from . import shapes; return shapes.Circle(1)"),
    ("import importlib", "return importlib.import_module('.shapes', __package__).Circle(1)"),
    ("", "global depot_parts; import depot_parts; return depot_parts.Colour.RED"),
    ("", "global Size; from depot_parts import Size; return Size(1)"),
]
CONSTANTS = [
    ("import depot", "return depot.MISSING"),
    ("import depot", "return depot.GONE"),
    ("import depot", "return depot.PLANS['free']"),
    ("parts = lazily('depot_parts')", "return parts.MISSING"),
    *(
        ("from depot.helpers import get", f"return get({name!r})")
        for name in ("TEXT", "NUMBER", "PRICE", "PAIR", "LONG")
    ),
    ("from .helpers import cached", "return cached('TEXT')"),
    ("from depot.front import get", "return get('TEXT')"),
    ("import depot.helpers", "return depot.helpers.TEXT"),
    ("from depot.helpers import BARE, get", "return get('WRAPPED')"),
    ("from depot.helpers import get; default = '(cancelled)'", "return get('TEXT')"),
    ("from depot.helpers import TEXT as OTHER, get; TEXT = '(cancelled)'", "return get('TEXT')"),
    ("from depot.helpers import get; TEXT = '(cancelled)'", "return TEXT"),
]
UNSAVABLE = [
    ("from depot.helpers import get", "return get('BARE')"),
    ("from depot.helpers import get", "return get('WRAPPED')"),
    ("import depot.helpers", "return depot.helpers.BARE"),
    ("import depot.uncached", "return depot.uncached.Size(1)"),
    ("", "from depot_parts import Size; return Size(1)"),
]
if sys.version_info >= (3, 15):
    CLASSES += [
        ("lazy import depot_parts", "return depot_parts.Size(1)"),
        ("lazy from depot_parts import Colour as C", "return C.RED"),
        ("lazy from depot_parts import circle", "return circle()"),
    ]
    CONSTANTS += [
        ("lazy from depot.helpers import get", "return get('TEXT')"),
        ("lazy from depot.helpers import PRICE", "return PRICE"),
        ("lazy import depot_parts", "return depot_parts.GONE"),
    ]
    UNSAVABLE += [("lazy import depot_parts", "return depot_parts.MISSING")]


def loaded():
    return {name for name in sys.modules if name.startswith("depot")}


def unload():
    for name in loaded():
        del sys.modules[name]


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Makes an instance of a program whose modules are all new, as in a fresh process."""
    (tmp_path / "depot/pages").mkdir(parents=True)
    for name, source in FILES.items():
        (tmp_path / name).write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def start(top, body):
        unload()
        (tmp_path / "depot/app.py").write_text(PROGRAM.format(top=top, body=body))
        return importlib.import_module("depot.app").App()

    yield start
    unload()


def used_and_saved(app):
    app.value = app.make()
    return list(node_snapshot(app))


@pytest.mark.parametrize(("top", "body"), CLASSES)
def test_a_lazily_loaded_class_comes_back(start, top, body):
    first = start(top, body)
    snapshot = used_and_saved(first)
    before = repr(first.value), digest(first)
    second = restored(start(top, body), snapshot)
    assert before == (repr(second.value), digest(second))
    assert type(second.make()) is type(second.value)


@pytest.mark.parametrize(("top", "body"), CONSTANTS)
def test_an_imported_constant_comes_back_as_itself(start, top, body):
    snapshot = used_and_saved(start(top, body))
    second = restored(start(top, body), snapshot)
    assert second.make() is second.value


@pytest.mark.parametrize(("top", "body"), UNSAVABLE)
def test_what_the_last_release_could_not_read_is_not_saved(start, top, body):
    with pytest.raises(ValueError, match="cannot be saved"):
        used_and_saved(start(top, body))


def test_a_value_that_only_equals_an_imported_constant_stays_another_object(start):
    top = "from depot.helpers import get"
    snapshot = used_and_saved(start(top, "return '(cancelled)'"))
    second = restored(start(top, "return get('TEXT')"), snapshot)
    assert second.make() == second.value
    assert second.make() is not second.value


def test_a_constant_that_is_gone_becomes_neither_of_two_equal_ones(start):
    snapshot = used_and_saved(start("OLD = 'a b'", "return OLD"))
    second = restored(start("ONE = ' '.join('ab'); TWO = ' '.join('ab')", "return ONE, TWO"), snapshot)
    assert second.make() == (second.value, second.value)
    assert not any(each is second.value for each in second.make())


def test_a_renamed_constant_is_found_although_an_imported_module_has_its_equal(start):
    snapshot = used_and_saved(start("from depot.helpers import get; OLD = '(cancelled)'", "return OLD"))
    second = restored(start("from depot.helpers import get; NEWER = '(cancelled)'", "return NEWER"), snapshot)
    assert second.make() is second.value


@pytest.mark.parametrize("own", ["OWN = '(cancelled)'", "TEXT = '(cancelled)'", "OWN = ['(cancelled)']"])
@pytest.mark.parametrize("is_below", [False, True])
def test_an_imported_constant_that_is_gone_is_not_mistaken_for_an_equal_one(start, own, is_below):
    above, below = ("", own) if is_below else (own, "")
    snapshot = used_and_saved(start(f"from depot.helpers import get; {above}", f"return get('TEXT')\nApp(); {below}"))
    second = restored(start(own, "return '(cancelled)'"), snapshot)
    assert second.make() == second.value
    assert second.make() is not second.value


def test_a_constant_below_the_class_is_not_mistaken_for_an_imported_namesake(start):
    body = "return TEXT\nApp(); TEXT = '(cancelled)'"
    snapshot = used_and_saved(start("", body))
    second = restored(start("from depot.helpers import get", body), snapshot)
    assert second.make() is second.value


@pytest.mark.parametrize(("names", "is_reported"), [("get", False), ("TAGS, get", True)])
def test_a_mutable_global_of_another_module_is_reported_only_if_imported(start, names, is_reported):
    app = start(f"from depot.helpers import {names}", "return get('TAGS')")
    app.value = app.make()
    copier = host_of(app).copier
    to_the_end(copier.in_steps(app.snapshot))
    assert bool(copier.inexact_values()) == is_reported


def test_a_lazy_sentinel_is_not_mistaken_for_its_namesake(start):
    program = "one = lazily('depot_parts'); other = lazily('depot.other')", "return other.MISSING"
    snapshot = used_and_saved(start(*program))
    with pytest.raises(ValueError, match="the constant 'MISSING'"):
        restored(start(*program), snapshot)


def test_a_renamed_class_loads_nothing(start):
    top = "parts = Proxy('depot_parts')"
    snapshot = used_and_saved(start(f"{top}; Shape.__name__ = 'Figure'", "return Shape(1)"))
    second = restored(start(top, "import depot.wipe"), snapshot)
    assert second.value.size == 1
    assert {"depot", "depot.app", "depot.base"} == loaded()


@pytest.mark.parametrize("module", ["depot.absent", "depot.script"])
def test_an_import_that_fails_does_not_hide_the_next(start, module):
    snapshot = used_and_saved(start("", "return late_circle()"))
    assert restored(start("", f"import {module}; return late_circle()"), snapshot).value.size == 1


@pytest.fixture
def import_main(start, monkeypatch):
    """That module keeps its lock while it waits for the node's thread, and ``then`` goes on."""
    monkeypatch.setattr(lazy, "IMPORT_SECONDS", 1)

    def import_main(body, then=lambda: None):
        snapshot = used_and_saved(start("", "return late_circle()"))
        app = start("", body)
        sizes = []

        def open_node():
            thread = threading.Thread(target=lambda: sizes.append(restored(app, snapshot).value.size))
            thread.start()
            thread.join(20)
            assert sizes == [1]
            then()

        sys.modules["depot.base"].open_node = open_node
        importlib.import_module("depot.main")

    yield import_main
    # A thread that has waited for the module's lock would otherwise import it into the next test.
    for thread in threading.enumerate():
        if thread.name == "trio_raft lazy import":
            thread.join(20)


@pytest.mark.real_clock
@pytest.mark.parametrize("module", ["depot.main", "depot.back", "depot; depot.back"])
def test_a_restore_ends_although_the_module_that_opens_the_node_is_still_imported(import_main, module):
    import_main(f"import {module}; return late_circle()")
    importlib.import_module("depot.back")


@pytest.mark.real_clock
@pytest.mark.parametrize(
    "statement",
    ["import depot.pages.plain", "from .pages import views", "import depot.optional", "import depot.fallback"],
)
def test_a_restore_leaves_no_module_half_imported(import_main, statement):
    import_main(f"{statement}; return late_circle()", then=lambda: importlib.import_module("depot.pages.views").index())


@pytest.mark.real_clock
def test_a_module_that_needs_the_opening_one_only_later_is_loaded(import_main):
    import_main("from depot.typed import Circle")


def test_a_changed_constant_is_sought_once_in_each_module(start):
    snapshot = used_and_saved(start("TEXT = 'an old text'", "return TEXT"))
    app = start("TEXT = 'a new text'", "pass")
    asked = []
    sys.modules["depot.base"].__getattr__ = asked.append
    assert restored(app, snapshot).value == "an old text"
    assert asked.count("TEXT") == 1


def test_each_of_many_removed_constants_is_sought_once(start, monkeypatch):
    texts = {f"TEXT{number}": f"text {number}" for number in range(1500)}
    snapshot = used_and_saved(start(f"globals().update({texts})", f"return [{', '.join(texts)}] * 3"))
    sought = []
    monkeypatch.setattr(lazy, "load_name", lambda name, _: sought.append(name))
    assert restored(start("", "pass"), snapshot).value == [*texts.values()] * 3
    assert len(sought) == len(texts)


@pytest.mark.parametrize("name", ["wipe", "depot.wipe", "depot.wipe.Thing", "depot.__main__", "depot_parts.Other"])
@pytest.mark.parametrize("role", ["class", "factory", "sentinel"])
def test_a_snapshot_chooses_no_module_even_of_a_package_that_imports_any_name(start, name, role):
    app = start("import depot", "pass")
    frames = {
        "class": leaf(name, 1),
        "factory": leaf("(factory)", name, Form.NAME),
        "sentinel": leaf("(sentinel)", b""),
    }[role]
    frames[0][3:5] = ["value"], ["value"]
    if role == "sentinel":
        frames[2].append(name)
    with pytest.raises(ValueError, match=r"does not know|cannot be made"):
        restored(app, [snapshot_of([[TYPES, [{}, {ROOT: [Form.RECORD, {}]}]], *frames])])
    assert {"depot", "depot.app", "depot.base"} == loaded()
