"""The instructions of a function, with the differences between Pythons removed."""

import dis
import re
from collections.abc import Iterator
from types import CodeType
from typing import Any, NamedTuple

_WITHOUT_EFFECT = ("EXTENDED_ARG", "NOP", "NOT_TAKEN", "PRECALL", "RESUME", "MAKE_CELL", "LIST_TO_TUPLE")
"""For ``job_uses``, whose stack has tuples in place of lists."""


class Step(NamedTuple):
    """An instruction, or ARRIVAL where jumps arrive.  A whole ``await`` is the one step GET_AWAITABLE."""

    name: str
    argument: Any
    original: dis.Instruction

    def stack_effect(self, *, jump: bool = False) -> int:
        return dis.stack_effect(self.original.opcode, self.original.arg, jump=jump)


def steps_of(code: CodeType) -> Iterator[Step]:
    for each in _without_await_loops(code):
        name = each.opname
        if each.is_jump_target:
            yield Step("ARRIVAL", each.offset, each)
        if re.fullmatch(r"((LOAD|STORE)_FAST(_BORROW|_CHECK)?_?)+", name):  # From 3.13 on, two may be joined.
            for part, variable in zip(re.findall(r"LOAD_FAST|STORE_FAST", name), _variables(each), strict=True):
                is_cell = part == "LOAD_FAST" and variable in (*code.co_cellvars, *code.co_freevars)
                yield Step("LOAD_CLOSURE" if is_cell else part, variable, each)
        elif name == "KW_NAMES":
            yield Step(name, code.co_consts[each.arg or 0], each)
        elif name == "LOAD_SPECIAL":  # From 3.14 on, ``with`` looks up its methods and calls them.
            yield Step("LOAD_ATTR", each.argrepr, each)
        elif name in ("BEFORE_WITH", "BEFORE_ASYNC_WITH"):
            yield Step("ENTER", "__enter__" if name == "BEFORE_WITH" else "__aenter__", each)
        elif name == "BINARY_OP" and each.argrepr == "[]":
            yield Step("BINARY_SUBSCR", None, each)
        elif name not in _WITHOUT_EFFECT and each.argrepr != "INTRINSIC_LIST_TO_TUPLE":
            yield Step(name, each.argval, each)


def _without_await_loops(code: CodeType) -> Iterator[dis.Instruction]:
    """The instructions after GET_AWAITABLE send to it in a loop, which ends where its SEND jumps to."""
    instructions = [*dis.get_instructions(code)]
    end_of_loop = 0
    for index, each in enumerate(instructions):
        if each.offset < end_of_loop or (each.offset == end_of_loop and each.opname == "END_SEND"):
            continue
        yield each
        if each.opname == "GET_AWAITABLE":
            end_of_loop = next((later.argval for later in instructions[index:] if later.opname == "SEND"), 0)


def _variables(instruction: dis.Instruction) -> tuple[str, ...]:
    names: Any = instruction.argval
    return (names,) if isinstance(names, str) else names
