"""The public names of trio_raft, and which of them a piece of inline code means.  This module needs no Sphinx.

House rule: no link is better than a wrong link.  So a plain word such as ``status`` never means a name.
"""

import builtins
import functools
import importlib
import inspect
import re
from collections import defaultdict
from pathlib import Path

COMMON = ("trio_raft.events", "trio_raft", "trio_raft.store")
"""The modules that any page may mean.  Elsewhere, a one-word class such as ``Outcome`` needs a page on its module."""
OTHER_STYLES = ("trio_raft.aio", "trio_raft.sync")
SPECIAL = ("trio_raft.store.raw", "trio_raft.monitoring", "trio_raft.recovery", "trio_raft.abc", "trio_raft.testing")
MODULES = (*COMMON, *OTHER_STYLES, *SPECIAL)
"""A class that several modules export is documented under the first of them."""

VARIABLES = {
    "cluster": "Cluster",
    "config": "Config",
    "entry": "Committed",
    "job": "Job",
    "leadership": "LeadershipScope",
    "limits": "Limits",
    "lock": "Lock",
    "node": "Node",
    "session": "Session",
    "snapshots": "Snapshots",
    "store": "Store",
    "ticket": "Ticket",
    "timeouts": "Timeouts",
    "tls": "TLS",
}
"""The manual's usual names for instances, as in ``store.put``."""

KNOWN_METHODS = ("Node", "Session", "StateMachine", "Store")
KNOWN_ATTRIBUTES = ("Config", "Limits", "Snapshots", "StateMachine", "Timeouts")
"""The classes whose members the manual names alone.  Other members share their names with metrics and JSON keys."""

STORE_PAGES = ("store", "keys", "locks", "jobs", "schedules", "namespaces")
SUBJECTS = {
    **dict.fromkeys(STORE_PAGES, ("trio_raft.store.Store", "trio_raft.store")),
    "clients": ("trio_raft.Node", "trio_raft"),
    "leases": ("trio_raft.Node", "trio_raft.StateMachine"),
    "membership": ("trio_raft.Node",),
    "settings": ("trio_raft.Config", "trio_raft.Timeouts", "trio_raft.Limits", "trio_raft.Snapshots"),
    "state-machines": ("trio_raft.StateMachine",),
    "testing": ("trio_raft.testing",),
}
"""The classes and modules that a page prefers if a name is ambiguous."""

OTHER_WORDS = ("contributing/architecture", "contributing/rules", "monitoring")
"""On these pages, a member without its class is usually a private name or a metric."""

CODE = re.compile(r"(?:await |async with )?(?P<name>[A-Za-z]\w*(?:\.\w+)*)(?P<call>\(.*\))?", flags=re.DOTALL)


def meaning(code: str, page: str, subjects: tuple[str, ...] = ()) -> str | None:
    """The full name of the one public object that `code` names on a page.  `subjects` come before the page's own."""
    found = CODE.fullmatch(code)
    if found is None or hasattr(builtins, found["name"]):
        return None
    name, subjects = found["name"], subjects + SUBJECTS.get(page, ())
    if name.startswith("trio_raft."):
        return name if name in MODULES else homes().get(name)
    head, dot, member = name.partition(".")
    if dot:
        return _choose(_endings().get(f"{VARIABLES.get(head, head)}.{member}", set()), subjects)
    is_class = name[0].isupper()
    if not (is_class or "_" in name or found["call"]):
        return None
    target = _choose(_endings().get(name, set()), subjects)
    if target is None or _owner(target) in subjects:
        return target
    if _owner(target) not in MODULES:
        return target if _is_familiar(target, is_called=bool(found["call"])) and page not in OTHER_WORDS else None
    is_compound = re.search(r"_|[a-z][A-Z]", name)
    return target if (is_compound or _owner(target) in COMMON) and name not in _example_classes() else None


def _choose(names: set[str], subjects: tuple[str, ...]) -> str | None:
    """The one object among these names that the subjects, or else Trio's style, leave."""
    for subject in subjects:
        if own := {homes()[name] for name in names if subject in (_owner(name), _module(name))}:
            return own.pop() if len(own) == 1 else None
    on_trio = {name for name in names if _module(name) not in OTHER_STYLES} or names
    # The simulator repeats settings and calls of the real classes.
    real = {name for name in on_trio if _module(name) != "trio_raft.testing" or _owner(name) in MODULES} or on_trio
    targets = {homes()[name] for name in real}
    return targets.pop() if len(targets) == 1 else None


def _is_familiar(name: str, *, is_called: bool) -> bool:
    owner, _, member = name.rpartition(".")
    if callable(getattr(exports()[owner], member, None)):
        return owner.rpartition(".")[2] in KNOWN_METHODS
    return owner.rpartition(".")[2] in KNOWN_ATTRIBUTES and not is_called


def _owner(name: str) -> str:
    return name.rpartition(".")[0]


def _module(name: str) -> str:
    return _owner(name) if _owner(name) in MODULES else _owner(_owner(name))


@functools.cache
def exports() -> dict[str, object]:
    """Every name in the ``__all__`` of a public module, in full, with its object."""
    modules = map(importlib.import_module, MODULES)
    return {f"{module.__name__}.{name}": getattr(module, name) for module in modules for name in module.__all__}


@functools.cache
def homes() -> dict[str, str]:
    """Every exported name, and every member of an exported class → the name under which it is documented."""
    first: dict[int, str] = {}
    names = {name: first.setdefault(id(value), name) for name, value in exports().items()}
    for name, value in exports().items():
        for base in value.__mro__ if isinstance(value, type) else ():
            for member in (*vars(base), *inspect.get_annotations(base)) if id(base) in first else ():
                if not member.startswith("_"):
                    names.setdefault(f"{name}.{member}", f"{first[id(base)]}.{member}")
    return names


@functools.cache
def _endings() -> dict[str, set[str]]:
    """``put`` and ``Store.put`` → the names that end so."""
    endings = defaultdict(set)
    for name in homes():
        short = name.removeprefix(f"{_module(name)}.")
        endings[short].add(name)
        endings[short.rpartition(".")[2]].add(name)
    return dict(endings)


@functools.cache
def _example_classes() -> set[str]:
    """The classes that the manual's programs define, such as the tutorial's ``Counter``."""
    text = "".join(page.read_text(encoding="utf-8") for page in Path(__file__).parents[1].glob("*.md"))
    return set(re.findall(r"^class (\w+)", text, flags=re.MULTILINE))
