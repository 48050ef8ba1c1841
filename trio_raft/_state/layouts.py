"""Finds where the objects of a class keep their parts, so that a snapshot can read and set them directly.

Of the program's accessors, only a field's descriptor is called.
"""

import enum
import types
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import cached_property, partial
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

RAW, _ABSENT = " (raw)", " (absent)"
"""Suffixes of the names under which a snapshot stores the ``__dict__`` entry of a field in ``indirect_fields``.

``RAW`` is for an entry that is not the field's visible value, and ``_ABSENT`` says that there is no entry.
"""

CACHED = " (cached)"
"""The name suffix under which a snapshot stores the hash of a cached property's value (``caches.py``)."""


class Slot(NamedTuple):
    """Reads and sets an attribute outside ``__dict__``.  ``get`` raises AttributeError if it has no value."""

    get: Callable[[Any], Any]
    put: Callable[[Any, Any], object] | None
    """Sets the attribute on an object.  None for a field of a named tuple, which cannot be set."""


class Content(NamedTuple):
    """Reads and adds items by the methods of a built-in collection, so that no method of a subclass runs."""

    base: Any
    columns: tuple[Callable[[Any], Iterable[Any]], ...]
    """Functions that iterate over a collection: one for its items, or one for its keys and one for its values."""
    add: Callable[..., object] | None
    """Adds an item to a collection.  None for a tuple or frozen set, which is *sealed*: made with all its items."""
    hashes: bool = False
    """Whether the collection hashes its keys or items, as dicts and sets do."""


def _content(base: Any, columns: str, add: str = "", *, hashes: bool = False) -> Content:
    """Make the ``Content`` of the collection class ``base`` from the names of its methods that read and add items."""
    return Content(base, tuple(getattr(base, each) for each in columns.split()), getattr(base, add, None), hashes)


_CONTENTS = [
    _content(OrderedDict, "keys values", "__setitem__", hashes=True),
    _content(dict, "keys values", "__setitem__", hashes=True),
    _content(list, "__iter__", "append"),
    _content(deque, "__iter__", "append"),
    _content(set, "__iter__", "add", hashes=True),
    _content(tuple, "__iter__"),
    _content(frozenset, "__iter__", hashes=True),
]
"""How to read and fill each built-in collection.  A class uses the first entry of which it is a subclass."""

_KNOWN_STORAGE = {object, types.SimpleNamespace, str, bytes, int, float, *(each.base for each in _CONTENTS)}


@attrs.frozen(eq=False, slots=False)
class Layout:
    """Says how to take the objects of one class apart, and how to make them again."""

    cls: Any
    form: Form
    leaf: Leaf | None = None
    content: Content | None = None
    slots: Mapping[str, Slot] = attrs.field(factory=dict[str, Slot])
    has_dict: bool = False
    caches: frozenset[str] = frozenset()
    """The names of the attributes that are only caches, and so are not saved."""
    fields: Mapping[str, classes.Field] = attrs.field(factory=dict[str, classes.Field])
    """The declared fields by name, if the class is a record such as a dataclass; otherwise empty."""
    defaults: Mapping[str, object] = attrs.field(factory=dict[str, object])
    """The fields' default values by name, for the defaults that are known to be constant."""
    new: Callable[..., Any] = object.__new__
    """The built-in ``__new__`` that creates an instance.  For a tuple or frozen set, it also takes the items."""

    @cached_property
    def reads_plainly(self) -> bool:
        """Is the class a record with only a ``__dict__``, whose fields can be read without the program's code?"""
        members = [each for name, each in _members_of(self.cls) if name in self.fields]
        has_hooks = self.cls.__getattribute__ is not object.__getattribute__ or hasattr(self.cls, "__getattr__")
        has_descriptors = any(hasattr(classes.type_of(each), "__get__") for each in members)
        return bool(self.fields) and self.form is Form.RECORD and not (self.slots or has_hooks or has_descriptors)

    @cached_property
    def can_share_names(self) -> bool:
        """Are the instances plain objects with Python's own ``__dict__``?  See ``shared_names.py``."""
        accessors = {classes.type_of(each) for name, each in _members_of(self.cls) if name == "__dict__"}
        return self.has_dict and self.new is object.__new__ and accessors == {types.GetSetDescriptorType}

    @cached_property
    def is_sealed(self) -> bool:
        return self.leaf is None and issubclass(self.cls, tuple | frozenset)

    @cached_property
    def length_of(self) -> Callable[[Any], int]:
        """The function that returns an instance's length.  ``len`` is quicker, but would call a subclass's method."""
        return len if self.content is None or self.cls is self.content.base else self.content.base.__len__

    def attributes(self, value: object) -> dict[str, Any]:
        """Return the attributes of the instance ``value`` by name, without its caches."""
        found: dict[str, Any] = {}
        for name, slot in self.slots.items():
            try:
                found[name] = slot.get(value)
            except AttributeError:
                continue
        if self.has_dict:
            found |= {name: each for name, each in _dict_of(value).items() if name not in self.caches}
        for name in self.indirect_fields:
            with suppress(Exception):  # The field may be unset, and a descriptor may then raise anything.
                seen = getattr(value, name)
                if name not in found:
                    found |= {name: seen, name + _ABSENT: None}
                elif found[name] is not seen:
                    found |= {name: seen, name + RAW: found[name]}
        return found

    @cached_property
    def indirect_fields(self) -> list[str]:
        """The fields that an instance need not hold itself: behind a descriptor, or left to the class's default.

        Their values are stored all the same.  The digest needs them, and so does a later class that has plain fields.
        """
        left = {name for name, field in self.fields.items() if not field.parameter and hasattr(self.cls, name)}
        names = (left | self._behind_descriptors) - self.slots.keys() - self.caches
        return [] if classes.is_model(self.cls) else [name for name in self.fields if name in names]

    def setter(self, name: str) -> Callable[[Any, Any], object] | None:
        """Return a function that sets the attribute ``name`` on an instance; None if instances cannot take it."""
        if name in self.slots:
            return self.slots[name].put
        if not self.has_dict or name.endswith(CACHED):
            return None
        if (key := name.removesuffix(RAW)) in self._behind_descriptors:
            return lambda owner, value: _dict_of(owner).__setitem__(key, value)
        if name.endswith((RAW, _ABSENT)):
            key = name.removesuffix(_ABSENT)
            return (lambda owner, _: _dict_of(owner).pop(key, None)) if key in self.indirect_fields else None
        return lambda owner, value: object.__setattr__(owner, name, value)  # Uses less memory than ``__dict__``.

    def is_rebuildable(self, name: str) -> bool:
        """May the constructor make this attribute, if it cannot be saved?"""
        return self._constructor_computes and name not in self._arguments

    @cached_property
    def _constructor_computes(self) -> bool:
        is_built = attrs.has(self.cls) or hasattr(self.cls, "__dataclass_fields__")
        return is_built and not classes.only_stores(self.cls)

    @cached_property
    def private_names(self) -> tuple[str, ...]:
        """The names of the private attributes, if the class is a pydantic model."""
        return tuple(self.cls.__private_attributes__) if classes.is_model(self.cls) else ()

    @cached_property
    def computed_fields(self) -> tuple[str, ...]:
        """The fields and private attributes that custom constructor code may set without being given a value."""
        if not (classes.has_validators(self.cls) if classes.is_model(self.cls) else self._constructor_computes):
            return ()
        optional = [name for name, field in self.fields.items() if field.default or not field.parameter]
        return (*optional, *self.private_names)

    @cached_property
    def _arguments(self) -> set[str]:
        """The fields that the constructor takes, except those behind a descriptor, which may store another value."""
        return {name for name, field in self.fields.items() if field.parameter} - self._behind_descriptors

    @cached_property
    def _behind_descriptors(self) -> set[str]:
        names = {name for name, each in _members_of(self.cls) if hasattr(classes.type_of(each), "__set__")}
        return names - self.slots.keys()

    def needs_hashes(self, block: Block) -> bool:
        """Does ``block`` hold dicts or sets with keys that are objects, and not just primitives?"""
        return self.content is not None and self.content.hashes and bool(block.content[0].mask)

    @cached_property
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

    @cached_property
    def caches_hash(self) -> bool:
        """Whether attrs caches each instance's hash.  A restore must then set that cache to None."""
        return _HASH_CACHE in getattr(getattr(self.cls.__hash__, "__code__", None), "co_names", ())


def layout_of(cls: Any) -> Layout | None:
    """Return the ``Layout`` by which instances of ``cls`` are saved; None if it has an unsupported built-in base.

    Raises TypeError for an attrs field without a type annotation.
    """
    leaf = leaf_of(cls)
    if leaf is not None and (cls in LEAVES or issubclass(cls, enum.Enum) or library_shape(cls)):
        return Layout(cls, leaf.form, leaf)
    maker = next(each for each in cls.__mro__ if isinstance(_dict_of(each).get("__new__"), types.BuiltinFunctionType))
    if maker not in _KNOWN_STORAGE and not (issubclass(maker, Exception) and maker.__module__ == "builtins"):
        return None
    is_record = classes.is_record(cls)
    content = None
    if not classes.is_named_tuple(cls):
        content = next((each for each in _CONTENTS if issubclass(cls, each.base)), None)
    fields = {field.name: field for field in classes.declared_fields(cls)} if is_record else {}
    caches = classes.cached_names(cls) - {name for name, field in fields.items() if field.parameter}
    return Layout(
        cls,
        Form.VALUE if leaf else _form_of(content),
        leaf,
        content,
        {name: slot for name, slot in _slots_of(cls).items() if name not in caches},
        bool(cls.__dictoffset__),
        caches,
        fields,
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
        slots["maxlen"] = Slot(attrgetter("maxlen"), _set_maxlen)
    if issubclass(cls, Exception):
        slots["args"] = Slot(attrgetter("args"), vars(BaseException)["args"].__set__)
    for base in reversed(cls.__mro__):
        for name, member in vars(base).items():
            if type(member) is types.MemberDescriptorType and name not in _NO_STATE:
                is_of_error = issubclass(base, Exception) and base.__module__ == "builtins"
                slots[name] = Slot(partial(_unless_none, member) if is_of_error else member.__get__, member.__set__)
    return slots


def _dict_of(owner: object) -> dict[str, Any]:
    return vars(owner)


def _members_of(cls: type) -> list[tuple[str, Any]]:
    return [each for base in cls.__mro__ for each in vars(base).items()]


def _set_maxlen(owner: Any, maxlen: Any) -> None:
    """Set the ``maxlen`` of the deque ``owner``, which also removes all its items."""
    vars(deque)["__init__"](owner, (), maxlen)


def _unless_none(member: Any, error: Exception) -> object:
    """Read a slot of a built-in exception, and raise AttributeError if it is None.

    An unset ``filename`` reads as None, but a restored None would show in the error's text.
    """
    value = member.__get__(error)
    if value is None:
        raise AttributeError(member.__name__)
    return value
