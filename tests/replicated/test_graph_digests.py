"""Which graphs of one class have the same digest (V1)."""

import copy
import random
from collections import OrderedDict
from decimal import Decimal
from fractions import Fraction

import pytest

from tests.replicated.graphs import LEAVES, Color, Frozen, Model, Plain, Text, Unique, World, digest
from tests.support.extent import seeds


def digest_with(value):
    world = World()
    world.anything = value
    return digest(world)


def chain(last):
    for name in range(200):
        last = Unique(name, last)
    return last


def tree(*names):
    root = Unique(0, [])
    root.a += [Unique(name, [], root) for name in names]
    return root


def ring(*targets):
    """Its nodes differ only by their places."""
    nodes = [Plain() for _ in targets]
    for node, target in zip(nodes, targets, strict=True):
        node.a = nodes[target]
    return nodes


def trie(*words):
    root = {}
    for word in words:
        node = root
        for letter in word:
            node = node.setdefault(letter, {})
    return root


def in_a_set(parent_name):
    parent = Unique(parent_name, set())
    parent.a |= {Unique(name, None, parent) for name in range(3)}
    return parent


SHARED = [1, Plain([2])]

EQUAL = {
    "sharing": ([SHARED, {"a": SHARED}], [copy.deepcopy(SHARED), {"a": copy.deepcopy(SHARED)}]),
    "sharing beside a cycle": ([tree(SHARED, SHARED)], [tree(SHARED, copy.deepcopy(SHARED))]),
    "the order of a dict on a cycle": tuple(dict(order([*enumerate(ring(1, 2, 0))])) for order in (list, reversed)),
    "the order of keys that are records": ({Frozen(1, 2): 1, Frozen(2, 1): 2}, {Frozen(2, 1): 2, Frozen(1, 2): 1}),
    "the addresses of members": (in_a_set(0), in_a_set(0)),
    "equal numbers": ([1, 1, 1, 0.5], [True, 1.0, Decimal(1), Fraction(1, 2)]),
    "equal numbers in bulk": ([1, 2], [1.0, 2]),
    "equal texts": (["a", "é" * 256], [Text("a"), Text("é" * 256)]),
}

DIFFERENT = {
    "the end of a chain": (chain(1), chain(2)),
    "a transposed matrix": ([[1, 2], [3, 4]], [[1, 3], [2, 4]]),
    "one of records": tuple([[Plain(each) for each in row] for row in rows] for rows in (["01", "00"], ["00", "10"])),
    "a reversed cycle of names": (trie("ab", "bc", "ca"), trie("ba", "cb", "ac")),
    "swapped endings": (trie("aab", "bba"), trie("aba", "bab")),
    "swapped children": (tree(1, 2), tree(2, 1)),
    "a rewired cycle": (ring(1, 2, 3, 0), ring(1, 0, 3, 2)),
    "a reversed cycle": (ring(1, 2, 0), ring(2, 0, 1)),
    "a value behind a set on a cycle": (in_a_set(0).a, in_a_set(1).a),
    "texts with one CRC": (["plumless"], ["buckeroo"]),
    "sets with one sum": ({1, 4}, {2, 3}),
    "the border of key and value": ({"a": "bc"}, {"ab": "c"}),
    "swapped values of tuples": ({(1, 2): 1, (2, 1): 2}, {(1, 2): 2, (2, 1): 1}),
    "swapped values of records": ({Frozen(1, 2): 1, Frozen(2, 1): 2}, {Frozen(1, 2): 2, Frozen(2, 1): 1}),
    "the order of an OrderedDict": (OrderedDict(a=1, b=1), OrderedDict(b=1, a=1)),
    "that with records": tuple(OrderedDict.fromkeys(Frozen(name, 0) for name in names) for names in ("ab", "ba")),
    "the end of a long text": ("a" * 5000 + "b", "a" * 5000 + "c"),
    "an extra attribute of a model": (Model(extra=1), Model(extra=2)),
    "a member as a key": ({Color.RED: 1}, {Color.BLUE: 1}),
}


@pytest.mark.parametrize("case", EQUAL)
def test_the_digest_ignores(case):
    one, other = map(digest_with, EQUAL[case])
    assert one == other


@pytest.mark.parametrize("case", DIFFERENT)
def test_the_digest_notices(case):
    one, other = map(digest_with, DIFFERENT[case])
    assert one != other


@pytest.mark.slow
def test_leaves_that_differ_have_different_digests():
    leaves = list(dict.fromkeys(each for each in LEAVES if each not in (Color.RED, Color.BLUE)))
    assert len({digest_with([each]) for each in leaves}) == len(leaves)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 200))
def test_each_changed_value_and_link_in_a_random_graph_changes_the_digest(seed):
    chance = random.Random(seed)
    nodes = [Unique(name) for name in range(12)]
    for node, following in zip(nodes, [*nodes[1:], None], strict=True):
        node.a = chance.choice([lambda each: each, lambda each: (each,), lambda each: {"key": each}])(following)
        node.b = chance.choice(nodes)
    found = [digest_with(nodes[0])]
    for node in nodes:
        node.name += 100
        found.append(digest_with(nodes[0]))
        node.b = chance.choice([each for each in nodes if each is not node.b])
        found.append(digest_with(nodes[0]))
    assert len(set(found)) == len(found)
