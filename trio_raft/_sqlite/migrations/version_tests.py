"""This module finds a test of the version with which a class awaits its new migrations.

Such a class expects that no older code runs once the test passes.  So its migrations wait for all members, even if they
only add (``additions.py``).

House rule: in doubt, a use of the version counts.  Only a comparison with numbers can be ruled out.
"""

import ast
from collections.abc import Callable, Iterator
from itertools import pairwise
from operator import eq, ge, gt, le, lt, ne
from typing import Any

from trio_raft._classes.code_hashes.syntax import is_version, path_of
from trio_raft._values.syntax_trees import definition_of

_SIGNS: dict[type, Callable[..., bool]] = {ast.Lt: lt, ast.LtE: le, ast.Gt: gt, ast.GtE: ge, ast.Eq: eq, ast.NotEq: ne}

_NOT_OF_PROGRAM = "trio_raft", "builtins", "typing", "abc"


def version_test_in(cls: Any, versions: range) -> str:
    """Say where the class, outside ``switch_version``, may tell these versions apart; empty if it does nowhere."""
    trees: list[ast.AST] = []
    for owner in cls.__mro__:
        if owner.__module__.partition(".")[0] not in _NOT_OF_PROGRAM:
            tree = definition_of(owner)
            if tree is None:
                return f"the source of {owner.__name__} cannot be read, so it may test its version"
            trees.append(tree)
    trees += [each.statement for each in cls.__raft_declaration__.code_hashes.reached() if each.by_command]
    test = next((each for tree in trees for each in _tests_in(tree, versions)), None)
    return "" if test is None else f"{cls.__name__} tests its version, with `{ast.unparse(test):.60}`"


def _tests_in(tree: ast.AST, versions: range) -> Iterator[ast.AST]:
    nodes = [tree]
    for node in nodes:
        if isinstance(node, ast.Compare) and _is_plain(node):
            if len({_outcome(node, version) for version in versions}) > 1:
                yield node
        elif is_version(path_of(node)):
            yield node
        elif not (isinstance(node, ast.FunctionDef) and node.name == "switch_version"):
            nodes += ast.iter_child_nodes(node)


def _is_plain(test: ast.Compare) -> bool:
    """Does it compare the version only with numbers?  Of two versions, one may be the class's own."""
    terms = test.left, *test.comparators
    are_known = all(is_version(path_of(each)) or _is_number(each) for each in terms)
    have_numbers = all(_is_number(left) or _is_number(right) for left, right in pairwise(terms))
    return are_known and have_numbers and all(type(each) in _SIGNS for each in test.ops)


def _is_number(term: ast.expr) -> bool:
    return isinstance(term, ast.Constant) and type(term.value) is int


def _outcome(test: ast.Compare, version: int) -> bool:
    values = [each.value if isinstance(each, ast.Constant) else version for each in (test.left, *test.comparators)]
    return all(_SIGNS[type(sign)](*pair) for sign, pair in zip(test.ops, pairwise(values), strict=True))
