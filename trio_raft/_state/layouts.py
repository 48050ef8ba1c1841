"""Where the objects of one class keep their parts, and how to reach them without calling the program's code."""

import enum
import types
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

import attrs

from trio_raft._state.graph import Block, Form
from trio_raft._state.leaves import LEAVES, Leaf, leaf_of
from trio_raft._values import classes
from trio_raft._values.defaults import constant_defaults
from trio_raft._values.library import library_shape

_HASH_CACHE = "_attrs_cached_hash"
_NO_STATE = ("__dict__", "__weakref__", "__suppress_context__")


class Slot(NamedTuple):
    """An attribute outside ``__dict__``.  ``get`` raises AttributeError if it has no value."""

    get: Callable[[Any], Any]
    put: Callable[[Any, Any], object] | None
    """None for a field of a named tuple."""


class Content(NamedTuple):
    """The methods of a built-in collection."""

    base: Any
    columns: tuple[Callable[[Any], Iterable[Any]], ...]
    """Its items; or its keys and its values."""
    add: Callable[..., object] | None
    """None if it is *sealed*: it gets its items when it is made."""
    hashes: bool = False
    """Does it need the hashes of the first column?"""


_METHODS: Any = [
    (OrderedDict, (OrderedDict.keys, OrderedDict.values), OrderedDict.__setitem__, True),
    (dict, (dict.keys, dict.values), dict.__setitem__, True),
    (list, (list.__iter__,), list.append, False),
    (deque, (deque.__iter__,), deque.append, False),
    (set, (set.__iter__,), set.add, True),
    (tuple, (tuple.__iter__,), None, False),
    (frozenset, (frozenset.__iter__,), None, True),
]
_CONTENTS = [Content(*each) for each in _METHODS]
"""The first base of a class decides."""

_KNOWN_STORAGE = {object, types.SimpleNamespace, str, bytes, int, float, *(each.base for each in _CONTENTS)}


@attrs.frozen(eq=False)
class Layout:
    """Of one class."""

    cls: Any
    form: Form
    leaf: Leaf | None = None
    content: Content | None = None
    slots: Mapping[str, Slot] = attrs.field(factory=dict[str, Slot])
    has_dict: bool = False
    caches: frozenset[str] = frozenset()
    """Attributes that are no state."""
    fields: Mapping[str, classes.Field] = attrs.field(factory=dict[str, classes.Field])
    """Of a record."""
    defaults: Mapping[str, object] = attrs.field(factory=dict[str, object])
    """Those of its fields that are constant."""
    new: Callable[..., Any] = object.__new__
    """Takes the class, and the items of a sealed one."""

    @property
    def is_sealed(self) -> bool:
        return issubclass(self.cls, tuple | frozenset)

    def attributes(self, value: object) -> dict[str, Any]:
        """Without caches."""
        found: dict[str, Any] = {}
        for name, slot in self.slots.items():
            try:
                found[name] = slot.get(value)
            except AttributeError:
                continue
        if self.has_dict:
            found |= {name: each for name, each in vars(value).items() if name not in self.caches}
        return found

    def setter(self, name: str) -> Callable[[Any, Any], object] | None:
        """None if an instance has no room for this attribute."""
        if name in self.slots:
            return self.slots[name].put
        if not self.has_dict:
            return None
        if any(hasattr(classes.type_of(vars(base).get(name)), "__set__") for base in self.cls.__mro__):
            return lambda owner, value: vars(owner).__setitem__(name, value)
        return lambda owner, value: object.__setattr__(owner, name, value)  # It needs less memory.

    def is_rebuildable(self, name: str) -> bool:
        """May the constructor make this attribute, if it cannot be saved?"""
        field = self.fields.get(name)
        is_built = attrs.has(self.cls) or hasattr(self.cls, "__dataclass_fields__")
        if not is_built or (field is not None and field.parameter and name not in self._hidden()):
            return False
        return not classes.only_stores(self.cls)

    def _hidden(self) -> set[str]:
        """Fields behind a descriptor, which may store something else than it gets."""
        members = [each for base in self.cls.__mro__ for each in vars(base).items()]
        return {name for name, each in members if hasattr(classes.type_of(each), "__set__")} - self.slots.keys()

    def needs_hashes(self, block: Block) -> bool:
        """Has it objects as keys?"""
        return self.content is not None and self.content.hashes and bool(block.content[0].mask)

    @property
    def hashed_fields(self) -> Collection[str] | None:
        """The fields that each call of ``__hash__`` visits.  None if the program has written that method."""
        function = self.cls.__hash__
        if not isinstance(function, types.FunctionType) or self.leaf is not None or self.caches_hash:
            return ()
        code = function.__code__
        if code.co_filename.startswith("<attrs gen") or code.co_qualname.startswith("__create_fn__"):
            return code.co_names
        return self.fields if str(function.__module__).startswith("pydantic.") else None

    @property
    def cached_properties(self) -> frozenset[str]:
        return self.caches - {_HASH_CACHE, "__orig_class__"}

    @property
    def caches_hash(self) -> bool:
        """Then attrs needs None there."""
        return _HASH_CACHE in getattr(getattr(self.cls.__hash__, "__code__", None), "co_names", ())


def layout_of(cls: Any) -> Layout | None:
    """None if its objects have storage that is not known here.  Raises TypeError for a field without a type."""
    leaf = leaf_of(cls)
    if leaf is not None and (cls in LEAVES or issubclass(cls, enum.Enum) or library_shape(cls)):
        return Layout(cls, leaf.form, leaf)
    maker = next(each for each in cls.__mro__ if isinstance(vars(each).get("__new__"), types.BuiltinFunctionType))
    if maker not in _KNOWN_STORAGE and not (issubclass(maker, Exception) and maker.__module__ == "builtins"):
        return None
    is_record = classes.is_record(cls)
    content = None
    if not classes.is_named_tuple(cls):
        content = next((each for each in _CONTENTS if issubclass(cls, each.base)), None)
    caches = classes.cached_names(cls)
    return Layout(
        cls,
        Form.VALUE if leaf else _form_of(content),
        leaf,
        content,
        {name: slot for name, slot in _slots_of(cls).items() if name not in caches},
        bool(cls.__dictoffset__),
        caches,
        {field.name: field for field in classes.declared_fields(cls)} if is_record else {},
        constant_defaults(cls) if is_record else {},
        maker.__new__,
    )


def _form_of(content: Content | None) -> Form:
    if content is None:
        return Form.RECORD
    return Form.ITEMS if len(content.columns) == 1 else Form.PAIRS


def _slots_of(cls: Any) -> dict[str, Slot]:
    slots: dict[str, Slot] = {}
    if classes.is_named_tuple(cls):
        slots |= {name: Slot(itemgetter(place), None) for place, name in enumerate(cls._fields)}
    if issubclass(cls, deque):
        slots["maxlen"] = Slot(attrgetter("maxlen"), lambda owner, value: deque[Any].__init__(owner, (), value))
    if issubclass(cls, Exception):
        slots["args"] = Slot(attrgetter("args"), vars(BaseException)["args"].__set__)
    for base in reversed(cls.__mro__):
        for name, member in vars(base).items():
            if type(member) is types.MemberDescriptorType and name not in _NO_STATE:
                is_of_error = issubclass(base, Exception) and base.__module__ == "builtins"
                slots[name] = Slot(partial(_unless_none, member) if is_of_error else member.__get__, member.__set__)
    return slots


def _unless_none(member: Any, error: Exception) -> object:
    """An unset ``filename`` reads as None, but a None would show in the error's text."""
    value = member.__get__(error)
    if value is None:
        raise AttributeError(member.__name__)
    return value
