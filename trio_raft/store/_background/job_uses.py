"""What one function does with the job that it is given.  It reads bytecode, because a program may have no source.

The reader goes through the instructions once, and keeps a picture of the top of Python's stack.  It knows only the
instructions that load a value or make a call.  At any other, and wherever a jump arrives, it forgets the stack.

House rule: a job that the reader forgets has *escaped*.  So an unknown instruction, perhaps of a newer Python, cannot
hide a use of the job.
"""

import dis
import enum
import inspect
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType, FunctionType, MemberDescriptorType, MethodType
from typing import Any, NamedTuple

import attrs

from trio_raft._values.classes import type_of


class Symbol(enum.Enum):
    """In place of a value that exists only when the function runs.  Any other value is the program's own object."""

    JOB = enum.auto()
    UNKNOWN = enum.auto()


_BESIDE_THE_VALUE = frozenset({"id", "attempt", "error", "is_finished", "lease_id", "ttl", "lost", "check"})
"""The attributes of a job that say nothing of its value."""

_ASSIGN_A_VARIABLE = ("STORE_FAST", "STORE_DEREF", "STORE_GLOBAL")
_SEE_ALL_VARIABLES = frozenset({"locals", "vars", "eval", "exec"})

_WITHOUT_EFFECT = ("EXTENDED_ARG", "NOP", "PRECALL", "PUSH_NULL", "LIST_TO_TUPLE")
"""For the reader.  Its stack lacks the NULL that Python puts beside a callable, and has tuples in place of lists."""

_ONE_RESULT = ("BINARY_", "BUILD_", "COMPARE_OP", "CONVERT_VALUE", "DICT_MERGE", "FORMAT_", "LIST_", "UNARY_")
"""How the names of instructions begin that replace their operands by one result."""


@attrs.frozen(eq=False)
class JobCall:
    """A call that has the job among its arguments, once."""

    callee: Any
    arguments: tuple[Any, ...]
    keywords: dict[str, Any] = attrs.field(factory=dict[str, Any])
    has_unknown_keywords: bool = False
    """Is there a ``**`` in it?  Then the defaults of the callee may not apply."""
    keeps_result: bool = False
    """Does a caller do more with the result than drop or return it?"""


@attrs.define
class Uses:
    """All that a function may do with its job, other than to read an attribute such as ``id``."""

    calls: list[JobCall] = attrs.field(factory=list[JobCall])
    is_returned: bool = False
    has_escaped: bool = False


def uses_of_job(function: FunctionType, parameters: dict[str, Any]) -> Uses:
    """``parameters``: the values that are known.  One is the job, or a tuple with the job, as for ``*args``."""
    return _Reader(function, parameters).read()


def holds_job(value: Any) -> bool:
    if type_of(value) is tuple:
        return any(each is Symbol.JOB for each in value)
    return value is Symbol.JOB


def closure_of(function: FunctionType) -> dict[str, Any]:
    """The variables that it shares with the functions around it."""
    variables: dict[str, Any] = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It is not assigned yet.
            variables[name] = cell.cell_contents
    return variables


def attribute_of(owner: Any, name: str) -> Any:
    """As ``getattr``, but UNKNOWN if that would fail, or run the program's code."""
    owner_type = type_of(owner)
    if owner_type is Symbol or type_of(inspect.getattr_static(owner_type, "__getattribute__")) is FunctionType:
        return Symbol.UNKNOWN
    found = inspect.getattr_static(owner, name, Symbol.UNKNOWN)
    is_class = issubclass(owner_type, type)
    if type_of(found) is staticmethod:
        return found.__func__
    if type_of(found) is classmethod:
        return MethodType(found.__func__, owner if is_class else owner_type)
    is_inherited = found is inspect.getattr_static(owner_type, name, None)
    if not is_inherited or inspect.getattr_static(type_of(found), "__get__", None) is None:
        return found
    if type_of(found) in (FunctionType, MemberDescriptorType):  # A method, or a slot.
        with suppress(AttributeError):  # The slot is empty.
            return found.__get__(owner)
    return Symbol.UNKNOWN


class _Step(NamedTuple):
    """An instruction, with the differences between Pythons removed."""

    name: str
    argument: Any
    original: dis.Instruction


def _steps(code: CodeType) -> Iterator[_Step]:
    previous = ""
    for each in dis.get_instructions(code):
        name = each.opname
        if each.is_jump_target:
            yield _Step("ARRIVAL", None, each)
        if re.fullmatch(r"((LOAD|STORE)_FAST(_BORROW|_CHECK)?_?)+", name):  # From 3.13 on, two may be joined.
            for part, variable in zip(re.findall(r"LOAD_FAST|STORE_FAST", name), _names(each.argval), strict=True):
                yield _Step(part, variable, each)
        elif name == "KW_NAMES":
            yield _Step(name, code.co_consts[each.arg or 0], each)
        elif name == "CALL_FUNCTION_EX":  # From 3.14 on it has no argument, and NULL stands for no keywords.
            has_keywords = previous != "PUSH_NULL" if each.arg is None else bool(each.arg)
            yield _Step(name, has_keywords, each)
        elif name == "BINARY_OP" and each.argrepr == "[]":
            yield _Step("BINARY_SUBSCR", None, each)
        elif name not in _WITHOUT_EFFECT and each.argrepr != "INTRINSIC_LIST_TO_TUPLE":
            yield _Step(name, each.argval, each)
        previous = name


def _names(argument: Any) -> tuple[Any, ...]:
    return argument if type_of(argument) is tuple else (argument,)


class _Reader:
    """See the top of this module."""

    def __init__(self, function: FunctionType, parameters: dict[str, Any]) -> None:
        self._function = function
        self._steps = [*_steps(function.__code__)]
        self._variables = closure_of(function) | parameters
        self._assignments = Counter(step.argument for step in self._steps if step.name in _ASSIGN_A_VARIABLE)
        self._assigned_attributes = {step.argument for step in self._steps if step.name == "STORE_ATTR"}
        self._may_be_in_use = {*inspect.getargs(function.__code__).args, *self._variables}
        """The variables that may have had a value, or a reader, before the present step."""
        self._stack: list[Any] = []
        self._keyword_names: tuple[str, ...] = ()
        """Of the next call."""
        self._uses = Uses()

    def read(self) -> Uses:
        if _SEE_ALL_VARIABLES.intersection(self._function.__code__.co_names):
            self._uses.has_escaped = True
        for name in self._assignments:
            self._forget(self._variables.pop(name, None))
        for step, following in zip(self._steps, [*self._steps[1:], self._steps[-1]], strict=True):
            if step.name in ("CALL", "CALL_KW", "CALL_FUNCTION_EX"):
                self._call(step, keeps_result=following.name not in ("POP_TOP", "RETURN_VALUE"))
            else:
                self._take(step)
        return self._uses

    def _take(self, step: _Step) -> None:  # noqa: C901  # One flat table.
        push = self._stack.append
        match step.name:
            case "LOAD_CONST" | "LOAD_SMALL_INT" | "LOAD_COMMON_CONSTANT":
                push(step.argument)
            case "LOAD_FAST" | "LOAD_DEREF":
                self._may_be_in_use.add(step.argument)
                push(self._variables.get(step.argument, Symbol.UNKNOWN))
            case "LOAD_GLOBAL":
                push(self._global(step.argument))
            case "LOAD_ATTR" | "LOAD_METHOD":
                push(self._attribute(self._pop(), step.argument))
            case "STORE_FAST":
                self._assign(step.argument, self._pop())
            case "KW_NAMES":
                self._keyword_names = step.argument
            case "BUILD_TUPLE" | "BUILD_LIST":
                push(self._pop_items(step.argument))
            case "LIST_APPEND":
                self._extend(self._pop_items(1))
            case "LIST_EXTEND":
                self._extend(self._pop())
            case "BINARY_SUBSCR":
                self._index(self._pop())
            case "RETURN_VALUE" if self._stack and self._stack[-1] is Symbol.JOB:
                self._uses.is_returned = True
                self._pop()
            case name if name.startswith(_ONE_RESULT):
                operands = 1 - dis.stack_effect(step.original.opcode, step.original.arg)
                push(self._forget(*self._pop_items(operands)))
            case _:
                self._forget(*self._stack)
                self._stack.clear()
                if step.original.opcode in (*dis.haslocal, *dis.hasfree):  # An inner function may capture the job.
                    self._forget(*map(self._variables.get, _names(step.argument)))

    def _call(self, step: _Step, *, keeps_result: bool) -> None:
        has_unknown_keywords = step.name == "CALL_FUNCTION_EX" and step.argument
        if has_unknown_keywords:
            self._forget(self._pop())
        names = self._pop() if step.name == "CALL_KW" else self._keyword_names
        values = self._pop() if step.name == "CALL_FUNCTION_EX" else self._pop_items(step.argument)
        callee = self._pop()
        self._keyword_names = ()
        self._stack.append(self._forget(callee))
        if not holds_job(values):
            return
        if values is Symbol.JOB or len([each for each in values if each is Symbol.JOB]) > 1:
            self._forget(values)
            return
        positional = len(values) - len(names)
        keywords = dict(zip(names, values[positional:], strict=True))
        self._uses.calls.append(JobCall(callee, values[:positional], keywords, has_unknown_keywords, keeps_result))

    def _global(self, name: str) -> Any:
        if name in self._assignments:
            return Symbol.UNKNOWN
        return self._function.__globals__.get(name, Symbol.UNKNOWN)

    def _attribute(self, owner: Any, name: str) -> Any:
        if owner is Symbol.JOB and name in _BESIDE_THE_VALUE:
            return Symbol.UNKNOWN
        if holds_job(owner) or name in self._assigned_attributes:
            return self._forget(owner)
        return attribute_of(owner, name)

    def _assign(self, name: str, value: Any) -> None:
        """Only a variable with one value is followed, as after ``job = args[0]``.  A list may change."""
        if self._assignments[name] > 1 or name in self._may_be_in_use or type_of(value) is tuple:
            self._forget(value)
        else:
            self._variables[name] = value

    def _extend(self, more: Any) -> None:
        items = self._pop()
        if type_of(items) is tuple and type_of(more) is tuple:
            self._stack.append(items + more)
        else:
            self._stack.append(self._forget(items, more))

    def _index(self, index: Any) -> None:
        items = self._pop()
        if holds_job(items) and type_of(items) is tuple and type_of(index) is int and -len(items) <= index < len(items):
            self._stack.append(items[index])
        else:
            self._stack.append(self._forget(items, index))

    def _pop(self) -> Any:
        return self._stack.pop() if self._stack else Symbol.UNKNOWN

    def _pop_items(self, count: int) -> tuple[Any, ...]:
        """In the order in which they were pushed.  A job is not followed into a tuple within a tuple."""
        items = [self._pop() for _ in range(count)]
        self._forget(*(each for each in items if type_of(each) is tuple))
        return tuple(reversed(items))

    def _forget(self, *values: Any) -> Symbol:
        """Returns what stands for a result that was computed from them."""
        if any(map(holds_job, values)):
            self._uses.has_escaped = True
        return Symbol.UNKNOWN
