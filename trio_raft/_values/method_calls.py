"""Calls of replicated methods (``_classes/``) as plain data: ``[method, {parameter: value}]``.

A call has all its arguments, so a default that changes later does not change the log.  But an argument that equals its
default has its name as bytes, and a member that lacks this parameter skips it.  So a method can gain a parameter
in a rolling upgrade, and only the calls that use it must wait for all members.  A database's leader skips none.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

import attrs
import msgpack

from trio_raft._values.classes import are_alike
from trio_raft._values.hints import Hint
from trio_raft._values.plain import UPGRADE, Budget, Encode, Exhausted, OtherCode, Shape, UnknownClass
from trio_raft._values.records import Misfit
from trio_raft._values.strict import require

ResultT_co = TypeVar("ResultT_co", covariant=True)


class Command(Generic[ResultT_co]):
    """A call of a ``command``, such as ``Stock.take("tea", 2)``.  Pass it to ``propose``.

    It is an instance of ``Stock.take``, and has the arguments as attributes, so ``match`` works on calls.  The type in
    brackets is the result's.  Wrong arguments raise TypeError before the call is sent.
    """

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...


class OperatorCommand(Command[Any]):
    """A command for operators that trio_raft itself adds to a replicated class.  Members refuse it from a client."""


class Query(Generic[ResultT_co]):
    """A call of a ``query``, such as ``Stock.left("tea")``.  Pass it to the method ``query`` of a node or a client."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...


@attrs.frozen(eq=False)
class Signature:
    """Describes the calls of one replicated method: their class, accepted names, parameters and defaults."""

    call_class: type[Any]
    titles: frozenset[str]
    """The qualified names, such as ``Stock.take``, of the method and of those that it overrides.

    Calls with any of these names are accepted, even if another version of the class has made them.
    """
    parameters: Mapping[str, Hint]
    defaults: Mapping[str, Any]


@attrs.frozen(eq=False)
class Shadowed:
    """A method hidden by an unrelated base's method of the same name, which a call by name would run instead."""

    call_class: type[Any]
    rivals: tuple[type[Any], ...]
    """The call classes that the method's name now stands for, beginning with that of the method that would run."""

    def has_made(self, given: type[Any]) -> bool:
        """Could ``given`` be the class of this shadowed method's calls, in any version of the program?

        Two base classes of the same name are told apart by their modules.
        """
        if given in self.rivals or given.__qualname__ != self.call_class.__qualname__:
            return False
        modules = {each.__module__ for each in self.rivals if each.__qualname__ == given.__qualname__}
        return given.__module__ not in modules - {self.call_class.__module__}

    def error(self, owner: str) -> TypeError:
        titles = [each.__qualname__ for each in (self.call_class, self.rivals[0])]
        if titles[0] == titles[1]:
            titles = [f"{each.__module__}.{each.__qualname__}" for each in (self.call_class, self.rivals[0])]
        name = self.call_class.__name__
        return TypeError(
            f"{titles[0]} cannot be called on {owner}, where {name} means {titles[1]} of another base. Give {owner} a "
            f"method with another name that does its work, or define {name} in {owner} for the calls of both"
        )


class MethodCalls:
    """A type for ``Shapes``: each subclass stands for the commands or the queries of one class."""

    owner: ClassVar[str]
    """The name of the replicated class whose methods are called."""
    kind: ClassVar[type[Any]]
    """The base class of the calls: ``Command`` or ``Query``."""
    signatures: ClassVar[Mapping[str, Signature]]
    shadowed: ClassVar[tuple[Shadowed, ...]]
    """The commands and queries that are hidden by a method of the same name in an unrelated base class."""
    skips_defaults: ClassVar[bool] = True
    """Does decoding skip an argument of an unknown parameter, if that equals its writer's default?"""


def are_method_calls(kind: object) -> bool:
    return isinstance(kind, type) and MethodCalls in kind.__bases__


def calls_shape(calls: type[MethodCalls], parts: Mapping[str, Mapping[str, Shape]]) -> Shape:
    """Return the encoder and decoder for a class's method calls.  ``parts`` has those of each method's parameters."""
    shapes = {
        name: _call_shape(signature, parts[name], skips_defaults=calls.skips_defaults)
        for name, signature in calls.signatures.items()
    }
    encoders = {signature.call_class: (name, shapes[name].encode) for name, signature in calls.signatures.items()}

    def encode(call: Any, budget: Budget) -> Any:
        if call.__class__ not in encoders:
            call = _as_own_call(calls, call)
        name, encode_arguments = encoders[call.__class__]
        return [name, encode_arguments(call, budget)]

    def structure(plain: Any, _: Any) -> Any:
        require(plain, list)
        name, arguments = plain
        if name not in shapes:
            require(name, str)
            problem = f"{calls.owner} has no {calls.kind.__name__.lower()} {name[:200]!r}"
            raise UnknownClass(f"{problem}. {UPGRADE}. If the method was renamed or removed, put it back", name, shapes)
        return shapes[name].structure(arguments, None)

    def weigh(plain: Any, budget: Budget) -> None:
        match plain:
            case [str() as name, arguments] if name in shapes:
                shapes[name].weigh(arguments, budget)
            case _:
                pass

    return Shape(encode, structure, weigh=weigh)


def _as_own_call(calls: type[MethodCalls], call: Any) -> Any:
    """Convert a call of an overridden method, or of another version of the class, to one of ``calls``.

    Raises TypeError for any other value.
    """
    given: Any = call.__class__
    signature = calls.signatures.get(given.__name__)
    if signature is None or not issubclass(given, calls.kind) or given.__qualname__ not in signature.titles:
        raise wrong_call(calls, call)
    if any(each.has_made(given) for each in calls.shadowed):
        raise wrong_call(calls, call)
    defaults = {field.name: field.default for field in attrs.fields(given)}
    arguments = {
        name: value
        for name, value in call.__dict__.items()
        if name in signature.parameters or not are_alike(value, defaults[name])
    }
    return signature.call_class(**arguments)


def wrong_call(calls: type[MethodCalls], call: Any) -> TypeError:
    """Return the TypeError that explains why ``call`` is not one of the commands or queries in ``calls``."""
    is_class = isinstance(call, type)
    given: Any = call if is_class else call.__class__
    name, wanted = given.__qualname__, calls.kind.__name__.lower()
    shadowed = next((each for each in calls.shadowed if each.has_made(given)), None)
    if not issubclass(given, Command | Query):
        return TypeError(f"expected a {wanted} of {calls.owner}, as in {calls.owner}.method(...), got {name}")
    if is_class:
        return TypeError(f"{name} lacks its arguments: write {name}(...)")
    if shadowed is not None:
        return shadowed.error(calls.owner)
    if issubclass(given, calls.kind):
        return TypeError(f"{name} is no {wanted} of {calls.owner}")
    if issubclass(given, Query):
        return TypeError(f"{name} is a query: pass it to query, not to propose")
    return TypeError(f"{name} is a command: pass it to propose, not to query")


def _arguments_encoder(signature: Signature, parts: Mapping[str, Shape]) -> Encode:
    call_class, defaults = signature.call_class, signature.defaults
    size, steps = sum(len(name) + 2 for name in parts), len(parts) + 2

    def encode(call: Any, budget: Budget) -> Any:
        budget.size -= size  # ``Budget.spend``, inlined to save a call for each command.
        budget.steps -= steps
        if budget.size < 0 or budget.steps < 0:
            raise Exhausted
        plain: dict[str | bytes, Any] = {}
        for name, value in call.__dict__.items():
            try:
                item = parts[name].encode(value, budget)
            except (TypeError, ValueError, Misfit) as problem:
                raise Misfit(problem, call_class, name) from None
            is_default = name in defaults and (value is defaults[name] or are_alike(value, defaults[name]))
            plain[name.encode() if is_default else name] = item
        return plain

    return encode


def _call_shape(signature: Signature, parts: Mapping[str, Shape], *, skips_defaults: bool) -> Shape:
    call_class = signature.call_class
    names: dict[Any, str] = {key: name for name in parts for key in (name, name.encode())}
    """Maps each parameter's encoded key, which is str or bytes, to its name."""

    def structure(plain: Any, _: Any) -> Any:
        require(plain, dict)
        call: Any = object.__new__(call_class)
        arguments = call.__dict__
        for key, item in plain.items():
            if key in names:
                name = names[key]
                arguments[name] = parts[name].structure(item, None)
            elif key.__class__ is not bytes or not skips_defaults:
                problem = f"{call_class.__qualname__} has no parameter {parameter_of(key)!r:.200}"
                raise OtherCode(f"{problem}. {UPGRADE}. If the parameter was renamed or removed, put it back")
        if len(arguments) < len(parts):
            _add_defaults(signature, parts, arguments)
        return call

    def weigh(plain: Any, budget: Budget) -> None:
        if plain.__class__ is dict:
            budget.spend(0, len(plain) + 2)
            for key in plain.keys() & names.keys():
                parts[names[key]].weigh(plain[key], budget)

    return Shape(_arguments_encoder(signature, parts), structure, weigh=weigh)


def parameter_of(key: Any) -> Any:
    """The name of the parameter that has this key in an encoded call."""
    return key.decode(errors="replace") if key.__class__ is bytes else key


def _add_defaults(signature: Signature, parts: Mapping[str, Shape], arguments: dict[str, Any]) -> None:
    """Add defaults to ``arguments`` for the parameters that a call written by older code lacks."""
    for name in [name for name in parts if name not in arguments]:
        if name not in signature.defaults:
            problem = f"a call of {signature.call_class.__qualname__} lacks {name!r}, because older code wrote it"
            raise OtherCode(f"{problem}; give every new parameter a default")
        # Copy the default, because the method may keep it in the state.
        data = packed_default(parts[name], signature.defaults[name])
        arguments[name] = parts[name].structure(msgpack.unpackb(data, strict_map_key=False), None)


def packed_default(shape: Shape, value: object) -> bytes:
    """Encode a parameter's default ``value`` as msgpack.  Raises TypeError, ValueError and Misfit."""
    return msgpack.packb(shape.encode(value, Budget()))
