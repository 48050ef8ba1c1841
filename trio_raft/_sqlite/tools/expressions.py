"""This module parses SQL as far as is needed to tell whether two expressions differ only in their wording.

    these have one meaning
    ``"Age" >= 0``, ``(people.age >= 0)`` and ``0 <= age``
    ``a between 1 and 9`` and ``a <= 9 and a >= 1``
    ``a in (1, 2)`` and ``a in (2, 1)``
    ``a != 1`` and ``a <> true``

House rule: if in doubt, two expressions differ.
"""

import re
from collections.abc import Collection, Hashable, Sequence
from itertools import zip_longest
from typing import TypeAlias

from trio_raft._sqlite.connections.scripts import quoted, unquoted

Term: TypeAlias = "str | tuple[Term, ...]"
"""A token, or the terms between two parentheses.  Only what stands in single or double quotes keeps its case."""

_TOKEN = re.compile(
    r"""(?:'[^']*')+|(?:"[^"]*")+|(?:`[^`]*`)+|\[[^]]*]|[0-9]*\.[0-9]+|[\w$]+|[<>!=]=|<>|<<|>>|->>?|\|\||\S"""
)
_SYNONYMS = {"==": "=", "!=": "<>", "true": "1", "false": "0", "isnull": "is null", "notnull": "is not null"}
_COMPARISONS = ("=", "<>", "<", "<=", ">", ">=")
_LOOSE_OPERATORS = (*_COMPARISONS, "not", "is", "in", "like", "glob", "regexp", "match", "between")
"""The operators that bind no tighter than a comparison does, apart from ``and`` and ``or``."""


def terms_of(sql: str) -> tuple[Term, ...]:
    """Split valid SQL without comments into tokens, nested by its parentheses."""
    stack: list[list[Term]] = [[]]
    for token in _TOKEN.findall(sql):
        if token == "(":
            stack.append([])
        elif token == ")":
            group = tuple(stack.pop())
            stack[-1].append(group)
        elif token.lower() in _SYNONYMS:
            stack[-1] += _SYNONYMS[token.lower()].split()
        else:
            stack[-1].append(token if token[0] in "'\"" else token.lower())
    return tuple(stack[0])


def name_in(term: Term) -> str:
    """The lower-case name that a token stands for; empty for parentheses."""
    return unquoted(term).lower() if isinstance(term, str) else ""


def text_of(terms: Sequence[Term]) -> str:
    return " ".join(each if isinstance(each, str) else f"({text_of(each)})" for each in terms).replace(" ,", ",")


def split(terms: Sequence[Term], separator: str) -> list[tuple[Term, ...]]:
    """Split at each ``separator`` that belongs to no ``case`` and no ``between``."""
    parts: list[list[Term]] = [[]]
    awaited: list[str] = []
    for term in terms:
        if term == separator and not awaited:
            parts.append([])
            continue
        parts[-1].append(term)
        if term in ("case", "between"):
            awaited.append("end" if term == "case" else "and")
        elif [term] == awaited[-1:]:
            awaited.pop()
    return [tuple(each) for each in parts]


def with_plain_names(terms: Sequence[Term], columns: Collection[str]) -> tuple[Term, ...]:
    """Spell each of a table's ``columns`` in one way, without the table's name, and each text in single quotes."""
    plain: list[Term] = []
    for term, following in zip_longest(terms, terms[1:]):
        if plain[-1:] == ["."] and name_in(term) in columns:
            del plain[-2:]
        if not isinstance(term, str):
            plain.append(with_plain_names(term, columns))
        elif term[0] != "'" and name_in(term) in columns and not isinstance(following, tuple):  # Or it is a function.
            plain.append(quoted(name_in(term)))
        elif term[0] == '"':  # SQLite takes an unknown name in double quotes for a text.
            plain.append("'" + unquoted(term).replace("'", "''") + "'")
        else:
            plain.append(term)
    return tuple(plain)


def conditions_in(terms: Sequence[Term]) -> list[tuple[Term, ...]]:
    """Split an expression into the conditions that ``and`` joins.  A ``between`` gives two."""
    whole = _bare(terms)
    if len(split(whole, "or")) > 1:
        return [whole]
    if len(parts := split(whole, "and")) > 1:
        return [each for part in parts for each in conditions_in(part)]
    if _loose_operators_in(whole) == ["between"] and whole.count("and") == 1 and "case" not in whole:
        value, low = whole.index("between"), whole.index("and")
        return [(*whole[:value], ">=", *whole[value + 1 : low]), (*whole[:value], "<=", *whole[low + 1 :])]
    return [whole]


def meaning_of(terms: Sequence[Term]) -> Hashable:
    """A value that is equal for expressions which differ only in their wording.  Their names must be plain."""
    if len(items := split(terms, ",")) > 1:
        return "list", *map(meaning_of, items)
    if len(conditions := conditions_in(terms)) > 1:
        return "and", frozenset(map(meaning_of, conditions))
    whole = _bare(terms)
    if len(choices := split(whole, "or")) > 1:
        return "or", frozenset(map(meaning_of, choices))
    match _loose_operators_in(whole), whole:
        case _, ["not", *negated]:
            return "not", meaning_of(negated)
        case [operator], _ if operator in _COMPARISONS and "case" not in whole and "collate" not in whole:
            place = whole.index(operator)
            return _comparison(meaning_of(whole[:place]), operator, meaning_of(whole[place + 1 :]))
        case ["in"] | ["not", "in"], (*value, tuple(members)) if value[-1] == "in":
            return "in", tuple(map(_meaning_of_term, value)), frozenset(map(meaning_of, split(members, ",")))
        case _, [term]:
            return _meaning_of_term(term)
        case _:
            return "terms", *map(_meaning_of_term, whole)


def _meaning_of_term(term: Term) -> Hashable:
    return term if isinstance(term, str) else meaning_of(term)


def _comparison(left: Hashable, operator: str, right: Hashable) -> Hashable:
    if operator in ("=", "<>"):
        return operator, frozenset([left, right])
    return (operator, left, right) if "<" in operator else (operator.replace(">", "<"), right, left)


def _loose_operators_in(terms: Sequence[Term]) -> list[str]:
    return [each for each in terms if isinstance(each, str) and each in _LOOSE_OPERATORS]


def _bare(terms: Sequence[Term]) -> tuple[Term, ...]:
    """An expression without the parentheses around all of it."""
    while len(terms) == 1 and isinstance(terms[0], tuple) and "," not in terms[0]:
        terms = terms[0]
    return tuple(terms)
