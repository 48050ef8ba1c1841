"""What one function does with the job that it is given.  It reads bytecode, because a program may have no source.

The reader goes through the instructions once, and keeps a picture of Python's stack.  It knows the instructions that
load a value or make a call.  Of any other it knows how it changes the height of the stack, and forgets the operands.
Where two branches meet, it forgets what differs.  It reads an inner function as if that were called.

House rule: a job that the reader forgets has *escaped*.  So an unknown instruction, perhaps of a newer Python, cannot
hide a use of the job.
"""

import builtins
import dis
import functools
import inspect
from collections import Counter
from collections.abc import Iterator
from itertools import zip_longest
from types import CodeType, FunctionType, MethodType
from typing import Any

import attrs

from trio_raft._values.classes import type_of
from trio_raft.store._background.job_names import (
    NewObject,
    Symbol,
    UnknownAttribute,
    attribute_of,
    closure_of,
    has_more,
    holds_job,
    makes_own_instances,
    package_of,
)
from trio_raft.store._background.job_steps import Step, steps_of

_BESIDE_THE_VALUE = frozenset({"id", "attempt", "error", "is_finished", "lease_id", "ttl", "lost", "check"})
"""The attributes of a job that say nothing of its value."""

_ASSIGN_A_VARIABLE = ("STORE_FAST", "STORE_DEREF", "STORE_GLOBAL")
_SEE_ALL_VARIABLES = frozenset({"locals", "vars", "eval", "exec"})

_WITHOUT_RESULT = ("POP_", "JUMP_", "STORE_")
_WITHOUT_NEXT_STEP = ("JUMP_FORWARD", "JUMP_BACKWARD", "RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE")
_MAKE_TEXT = ("FORMAT_", "CONVERT_VALUE")
"""These three hold the beginnings of names of instructions."""


@attrs.frozen(eq=False)
class JobCall:
    """A call that has the job among its arguments, or in a tuple among them."""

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
    uses = Uses()
    _Reader(function, function.__code__, closure_of(function) | parameters, uses).read()
    return uses


def _result_of(callee: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
    """Of a call without the job.  It is known only where it may be what the job is passed to next."""
    if type_of(callee) is MethodType and _enters_itself(callee.__func__):
        return callee.__self__
    if callee is functools.partial and arguments and callable(arguments[0]):
        return Symbol.UNKNOWN if has_more(arguments) else functools.partial(arguments[0], *arguments[1:], **keywords)
    if package_of(callee) == "asgiref" and arguments and callable(arguments[0]):  # sync_to_async and async_to_sync
        return arguments[0]
    if makes_own_instances(callee):
        return NewObject(callee)
    return Symbol.UNKNOWN


def _enters_itself(method: Any) -> bool:
    """Is it an ``__enter__`` that returns ``self``, and nothing else?"""
    if type_of(method) is not FunctionType or method.__name__ not in ("__enter__", "__aenter__"):
        return False
    code = method.__code__
    steps = [*steps_of(code)]
    returned = [steps[index - 1] for index, step in enumerate(steps) if step.name in ("RETURN_VALUE", "RETURN_CONST")]
    return {(step.name, step.original.arg) for step in returned} == {("LOAD_FAST", 0)}


def _inner_codes(code: CodeType) -> list[CodeType]:
    return [each for each in code.co_consts if isinstance(each, CodeType)]


def _assigned_variables(code: CodeType) -> Iterator[str]:
    """Once for each assignment.  Also those that an inner function makes after ``nonlocal``."""
    yield from (step.argument for step in steps_of(code) if step.name in _ASSIGN_A_VARIABLE)
    for inner in _inner_codes(code):
        yield from (name for name in _assigned_variables(inner) if name in inner.co_freevars)


class _Reader:
    """See the top of this module.  ``code`` is that of the function, or of one inside it.  It adds to ``uses``."""

    def __init__(self, function: FunctionType, code: CodeType, variables: dict[str, Any], uses: Uses) -> None:
        self._function = function
        self._code = code
        self._steps = [*steps_of(code)]
        self._variables = variables
        self._assignments = Counter(_assigned_variables(code))
        self._assigned_attributes = {step.argument for step in self._steps if step.name == "STORE_ATTR"}
        self._may_be_in_use = {*inspect.getargs(code).args, *self._variables}
        """The variables that may have had a value, or a reader, before the present step."""
        self._stack: list[Any] = []
        self._jumps: dict[int, list[list[Any]]] = {}
        """The stacks with which jumps arrive, by offset."""
        self._keyword_names: tuple[str, ...] = ()
        """Of the next call."""
        self._uses = uses

    def read(self) -> None:
        if _SEE_ALL_VARIABLES.intersection(self._code.co_names):
            self._uses.has_escaped = True
        for name in self._assignments:
            self._forget(self._variables.pop(name, None))
        for index, step in enumerate(self._steps):
            if step.name == "ARRIVAL":
                self._arrive(step.argument, previous=self._steps[index - 1])
            elif step.name in ("CALL", "CALL_KW", "CALL_FUNCTION_EX"):
                self._call(step, keeps_result=self._steps[index + 1].name not in ("POP_TOP", "RETURN_VALUE"))
            else:
                self._take(step)
        for inner in _inner_codes(self._code):
            self._read_inner(inner)

    def _read_inner(self, code: CodeType) -> None:
        shared = {name: self._variables[name] for name in code.co_freevars if name in self._variables}
        if not any(map(holds_job, shared.values())):
            return
        uses = Uses()
        reader = _Reader(self._function, code, shared, uses)
        reader._assigned_attributes |= self._assigned_attributes
        reader.read()
        self._uses.calls += [attrs.evolve(each, keeps_result=True) for each in uses.calls]
        if uses.has_escaped or uses.is_returned:
            self._uses.has_escaped = True

    def _take(self, step: Step) -> None:  # noqa: C901  # One flat table.
        push = self._stack.append
        match step.name:
            case "LOAD_CONST" | "LOAD_SMALL_INT" | "LOAD_COMMON_CONSTANT":
                push(step.argument)
            case "LOAD_FAST" | "LOAD_DEREF":
                self._may_be_in_use.add(step.argument)
                push(self._variables.get(step.argument, Symbol.UNKNOWN))
            case "LOAD_CLOSURE":  # For an inner function, which is read later.
                push(Symbol.UNKNOWN)
            case "PUSH_NULL":
                push(Symbol.NULL)
            case "LOAD_GLOBAL":
                if step.stack_effect() == 2:
                    push(Symbol.NULL)
                push(self._global(step.argument))
            case "LOAD_ATTR" | "LOAD_METHOD":
                push(self._attribute(self._pop(), step.argument))
                if step.stack_effect() == 1:
                    push(Symbol.NULL)
            case "ENTER":
                enter = self._attribute(self._pop(), step.argument)
                push(Symbol.UNKNOWN)  # Its ``__exit__``.
                push(_result_of(enter, (), {}))
            case "GET_AWAITABLE" if self._stack and type_of(self._stack[-1]) is NewObject:
                pass  # From ``__aenter__``.
            case "STORE_FAST":
                self._assign(step.argument, self._pop())
            case "KW_NAMES":
                self._keyword_names = step.argument
            case "COPY" if step.argument <= len(self._stack):
                push(self._stack[-step.argument])
            case "SWAP" if step.argument <= len(self._stack):
                self._stack[-1], self._stack[-step.argument] = self._stack[-step.argument], self._stack[-1]
            case "BUILD_TUPLE" | "BUILD_LIST":
                push(self._flat(self._pop_items(step.argument)))
            case "LIST_APPEND" if step.argument == 1:
                self._extend(self._flat(self._pop_items(1)))
            case "LIST_EXTEND" if step.argument == 1:
                self._extend(self._pop())
            case "COPY" | "SWAP" | "LIST_APPEND" | "LIST_EXTEND":  # They reach down into the stack.
                self._replace(step.argument - min(step.stack_effect(), 0), step.stack_effect())
            case "BINARY_SUBSCR":
                self._index(self._pop())
            case "RETURN_VALUE" if self._stack and self._stack[-1] is Symbol.JOB:
                self._uses.is_returned = True
                self._stack.clear()
            case name if name.startswith(_MAKE_TEXT):
                self._pop_items(1 - step.stack_effect())
                push(Symbol.UNKNOWN)
            case _:
                self._take_unknown(step)

    def _take_unknown(self, step: Step) -> None:
        if step.original.opcode in (*dis.haslocal, *dis.hasfree):
            self._forget(self._variables.get(step.argument))
        if step.original.opcode in dis.hasjrel:
            before = self._stack.copy()
            self._apply(step, step.stack_effect(jump=True))
            self._jumps.setdefault(step.argument, []).append(self._stack)
            self._stack = before
        self._apply(step, step.stack_effect())
        if step.name.startswith(_WITHOUT_NEXT_STEP):
            self._stack.clear()

    def _apply(self, step: Step, effect: int) -> None:
        """Unless its name says otherwise, an instruction takes at least one operand, and gives a result."""
        if step.name.startswith(_WITHOUT_RESULT):
            operands = -effect
        elif step.name.startswith("BUILD_") or step.name == "LOAD_FAST_AND_CLEAR":
            operands = 1 - effect
        else:
            operands = max(1 - effect, 1)
        self._replace(operands, effect)

    def _replace(self, operands: int, effect: int) -> None:
        self._forget(*self._pop_items(operands))
        self._stack += [Symbol.UNKNOWN] * (operands + effect)

    def _arrive(self, offset: int, previous: Step) -> None:
        """A jump backwards comes too late for this.  It ends a loop or a handler, which leave nothing on the stack."""
        stacks = self._jumps.pop(offset, [])
        if not previous.name.startswith(_WITHOUT_NEXT_STEP):
            stacks.append(self._stack)
        self._stack = []
        for values in zip_longest(*map(reversed, stacks), fillvalue=Symbol.UNKNOWN):
            is_same = all(each is values[0] for each in values)
            self._stack.insert(0, values[0] if is_same else self._forget(*values))

    def _call(self, step: Step, *, keeps_result: bool) -> None:
        has_unknown_keywords = False
        if step.name == "CALL_FUNCTION_EX" and step.original.arg != 0:  # From 3.14 on, NULL stands for no keywords.
            has_unknown_keywords = self._pop() is not Symbol.NULL
        names = self._pop() if step.name == "CALL_KW" else self._keyword_names
        values = self._pop() if step.name == "CALL_FUNCTION_EX" else self._pop_items(step.argument)
        callee = self._pop_callee()
        self._keyword_names = ()
        if type_of(values) is not tuple:
            self._stack.append(self._forget(values))
            return
        positional = len(values) - len(names)
        keywords = dict(zip(names, values[positional:], strict=True))
        result = Symbol.UNKNOWN
        if any(map(holds_job, values)):
            self._uses.calls.append(JobCall(callee, values[:positional], keywords, has_unknown_keywords, keeps_result))
        elif not has_unknown_keywords or callee is not functools.partial:
            result = _result_of(callee, values[:positional], keywords)
        self._stack.append(result)

    def _pop_callee(self) -> Any:
        """It takes two places.  Which of them is NULL depends on the version of Python."""
        found = [each for each in self._pop_items(2) if each is not Symbol.NULL]
        if len(found) == 1 and not holds_job(found[0]):
            return found[0]
        return self._forget(*found)

    def _global(self, name: str) -> Any:
        if name in self._assignments:
            return Symbol.UNKNOWN
        return self._function.__globals__.get(name, vars(builtins).get(name, Symbol.UNKNOWN))

    def _attribute(self, owner: Any, name: str) -> Any:
        if owner is Symbol.JOB and name in _BESIDE_THE_VALUE:
            return Symbol.UNKNOWN
        if holds_job(owner) or name in self._assigned_attributes:
            return self._forget(owner)
        found = attribute_of(owner, name)
        return UnknownAttribute(name) if found is Symbol.UNKNOWN else found

    def _assign(self, name: str, value: Any) -> None:
        """Only a variable with one value is followed, as after ``job = args[0]``.  A list may change."""
        if self._assignments[name] > 1 or name in self._may_be_in_use or type_of(value) is tuple:
            self._forget(value)
        else:
            self._variables[name] = value

    def _extend(self, more: Any) -> None:
        items = self._pop()
        if type_of(items) is not tuple:
            self._stack.append(self._forget(items, more))
        elif has_more(items):
            self._forget(more)
            self._stack.append(items)
        elif type_of(more) is tuple:
            self._stack.append(items + more)
        else:
            self._forget(more)
            self._stack.append((*items, Symbol.MORE))

    def _index(self, index: Any) -> None:
        items = self._pop()
        is_known = holds_job(items) and type_of(items) is tuple and not has_more(items)
        if is_known and type_of(index) is int and -len(items) <= index < len(items):
            self._stack.append(items[index])
        else:
            self._stack.append(self._forget(items, index))

    def _pop(self) -> Any:
        return self._stack.pop() if self._stack else Symbol.UNKNOWN

    def _pop_items(self, count: int) -> tuple[Any, ...]:
        """In the order in which they were pushed."""
        return tuple(reversed([self._pop() for _ in range(count)]))

    def _flat(self, items: tuple[Any, ...]) -> tuple[Any, ...]:
        """A job is not followed into a tuple within a tuple."""
        self._forget(*(each for each in items if type_of(each) is tuple))
        return items

    def _forget(self, *values: Any) -> Symbol:
        """Returns what stands for a result that was computed from them."""
        if any(map(holds_job, values)):
            self._uses.has_escaped = True
        return Symbol.UNKNOWN
