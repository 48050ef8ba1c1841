"""The faults that a source file can get: those of cosmic-ray's operators, and skipped statements."""

import ast
import difflib
import random
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import islice

import attrs
from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.operators.provider import OperatorProvider

from tests.mutate.sources import Source

# The slips that a programmer makes.  Any test would catch << for +, which would flatter the count.
COMPARISONS = "Eq_NotEq NotEq_Eq Is_IsNot IsNot_Is Lt_LtE LtE_Lt Gt_GtE GtE_Gt Lt_NotEq Gt_NotEq LtE_Eq GtE_Eq"
ARITHMETIC = "Add_Sub Sub_Add Mul_FloorDiv FloorDiv_Mul Div_Mul BitAnd_BitOr"
OPERATORS = (
    *(f"ReplaceComparisonOperator_{pair}" for pair in COMPARISONS.split()),
    *(f"ReplaceBinaryOperator_{pair}" for pair in ARITHMETIC.split()),
    "ReplaceUnaryOperator_Delete_Not",
    "AddNot",
    "ReplaceTrueWithFalse",
    "ReplaceFalseWithTrue",
    "ReplaceAndWithOr",
    "ReplaceOrWithAnd",
    "ReplaceBreakWithContinue",
    "ReplaceContinueWithBreak",
    "NumberReplacer",
    "ZeroIterationForLoop",
)


@attrs.frozen
class Fault:
    source: Source
    line: int
    column: int
    kind: str
    text: Callable[[], str]
    """Makes the whole file with the fault."""

    @property
    def name(self):
        return f"{self.source.path}:{self.line}:{self.column}:{self.kind}"

    @property
    def statement(self):
        return self.source.statement_at(self.line)

    def is_python(self):
        """``AddNot`` before ``:=`` is not."""
        try:
            ast.parse(self.text())
        except SyntaxError:
            return False
        return True

    def changed_lines(self):
        lines = difflib.unified_diff(self.source.text.splitlines(), self.text().splitlines(), n=0)
        return [f"{line[0]} {line[1:].strip()}" for line in list(lines)[2:] if line[0] in "+-"]


def faults_of(source):
    return [fault for fault in (*changed_operators(source), *skipped_statements(source)) if fault.statement]


def draw(faults, count, seed):
    """At most one fault for a place, so that an operator with many replacements weighs no more than the others."""
    chance = random.Random(seed)
    by_place = defaultdict(list)
    for fault in faults:
        by_place[fault.source.path, fault.line, fault.column].append(fault)
    drawn = (chance.choice(by_place[place]) for place in chance.sample(sorted(by_place), len(by_place)))
    return list(islice(filter(Fault.is_python, drawn), count))


def changed_operators(source):
    nodes = list(ast_nodes(get_ast(source.text)))
    for name in OPERATORS:
        operator = OperatorProvider()[name]()
        starts = [start for node in nodes for start, _ in operator.mutation_positions(node)]
        for occurrence, (line, column) in enumerate(starts):
            text = partial(mutated, source, operator, occurrence, line)
            yield Fault(source, line, column, f"{name}.{starts[:occurrence].count((line, column))}", text)


def mutated(source, operator, occurrence, line):
    """An operator may join lines.  Empty ones after the statement keep the later functions in their places."""
    lines = mutate_code(source.text, operator, occurrence).splitlines(keepends=True)
    joined = len(source.text.splitlines()) - len(lines)
    end = source.statements[source.statement_at(line)].end_lineno - joined
    return "".join([*lines[:end], "\n" * joined, *lines[end:]])


def skipped_statements(source):
    for statement, node in source.statements.items():
        if can_be_forgotten(node) and ".__init__ " not in statement:
            yield Fault(source, node.lineno, node.col_offset, "Skip", partial(skipped, source, node))


def can_be_forgotten(node):
    """Without a local variable or a function's result, the code would not pass the type checker."""
    match node:
        case ast.Assign(targets=[ast.Attribute() | ast.Subscript()]) | ast.AugAssign() | ast.Delete():
            return True
        case ast.Expr(ast.Call() | ast.Await()) | ast.Return(None) | ast.Raise() | ast.Continue():
            return True
    return False


def skipped(source, node):
    lines = source.text.splitlines(keepends=True)
    line = lines[node.lineno - 1]
    lines[node.lineno - 1] = f"{line[: node.col_offset]}if False: {line[node.col_offset :]}"
    return "".join(lines)
