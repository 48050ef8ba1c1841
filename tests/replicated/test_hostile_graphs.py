"""A damaged or hostile snapshot is refused with a ValueError, or read."""

import random
import sys
import tracemalloc
from contextlib import suppress

import msgpack
import pytest

from tests.replicated.graphs import World, drawn_world, restored
from tests.replicated.node_snapshots import node_snapshot
from tests.support.extent import extent, seeds
from trio_raft._state.graph import BLOCK, FOURTH_HEADER, HEADER, KIND, MORE, ROOT, TYPES, Form
from trio_raft._state.hash_costs import MAX_DEPTH


def snapshot_of(frames):
    pack = msgpack.Packer(unicode_errors="surrogatepass").pack
    return HEADER + b"".join(pack(each if type(each) is bytes else pack(each)) for each in frames)


def frames_in(data):
    frames = msgpack.Unpacker()
    frames.feed(data.removeprefix(FOURTH_HEADER))
    return [msgpack.unpackb(each, unicode_errors="surrogatepass") for each in frames]


def objects(*numbers):
    """A column."""
    return [list(numbers), b"\1" * len(numbers)]


def kind(label, form=Form.ITEMS, names=(), rebuilt=()):
    return [KIND, label, form, names, names, rebuilt]


def collections(place, first, contents):
    numbers = list(range(first, first + len(contents)))
    items = objects(*(each for content in contents for each in content))
    return [BLOCK, place, numbers, list(map(len, contents)), [], [], [items]]


def root(name="anything"):
    """Its attribute is object 1."""
    return [kind(ROOT, Form.RECORD, [name]), [BLOCK, 0, [0], [], [False], [objects(1)], []]]


def tuples_in_a_set(label, count, width):
    contents = [[number + 1] * width for number in range(2, count + 2)]
    return [*root(), kind(label), collections(1, 1, [[2]]), kind("tuple"), collections(2, 2, [*contents, []])]


def frozen_records_in_a_set(count):
    following = [[*range(3, count + 2), None], b"\1" * (count - 1) + b"\0"]
    records = [BLOCK, 2, list(range(2, count + 2)), [], [False] * 2, [following] * 2, []]
    return [*root(), kind("set"), collections(1, 1, [[2]]), kind("Frozen", Form.RECORD, ["a", "b"]), records]


def leaf(label, value, form=Form.VALUE):
    return [*root(), kind(label, form), [BLOCK, 1, [1], [], [], [], [[[value], b""]]]]


HOSTILE = {
    "no objects": ([], "lacks"),
    "no attributes": ([kind("list"), collections(0, 1, [[]])], "does not begin with its attributes"),
    "attributes twice": ([*root(), [BLOCK, 0, [1], [], [False], [objects(1)], []]], "does not begin"),
    "a reference to the attributes": ([*root(), kind("list"), collections(1, 1, [[0]])], "a number is wrong"),
    "a method as an attribute": (
        [[KIND, ROOT, Form.RECORD, ["change"], [], []], [BLOCK, 0, [0], [], [False], [[[1], b""]], []]],
        "the attribute 'change', which World lacks",
    ),
    "an unknown class": ([*root(), kind("this.Class"), collections(1, 1, [[]])], "'this.Class', which World does not"),
    "a function as a factory": (leaf("(factory)", "os.system", Form.NAME), "cannot be made"),
    "an enum of a module that is not imported": (leaf("signal.Signals", 15), "does not know"),
    "a plain class of an imported module": (leaf("random.Random", 1), "does not know"),
    "an unknown sentinel": (leaf("(sentinel)", b""), "does not know"),
    "a mark that is no text": ([*root(), [*kind("list"), 5], collections(1, 1, [[]])], "a name is no text"),
    "a constant whose name is no text": (
        [kind(ROOT, Form.RECORD, ["anything"]), [BLOCK, 0, [0], [], [False], [[[1], b"", [1], [[1, 5]]]], []]],
        "a name is no text",
    ),
    "codes of another length": (
        [kind(ROOT, Form.RECORD, ["anything"]), [BLOCK, 0, [0], [], [False], [[[1], b"", [1, 1], [[1, "A"]]]], []]],
        "malformed",
    ),
    "a class of another form": (leaf("list", 1), "of another kind"),
    "a wrong leaf": (leaf("bytearray", 1 << 40), "cannot be made"),
    "a dangling reference": (root(), "an object that it lacks"),
    "a huge number": ([*root(), kind("list"), collections(1, 1 << 60, [[]])], "an object that it lacks"),
    "one number twice": ([*root(), kind("list"), *[collections(1, 1, [[]])] * 2], "one number"),
    "a huge length": ([*root(), kind("list"), [BLOCK, 1, [1], [1 << 60], [], [], [[[], b""]]]], "lacks items"),
    "too many items": ([*root(), kind("list"), collections(1, 1, [[]]), [MORE, [objects(1)]]], "too many"),
    "huge counts in a frame": ([b"\xdd\0\1\0\0" * 500 + bytes(1 << 16)], "malformed"),
    "types that are none": ([[TYPES, 5], *leaf("Decimal", "1")], "types are malformed"),
    "a tuple in itself": ([*root(), kind("tuple"), collections(1, 1, [[2], [1]])], "contains itself"),
    "a frozen set in itself": ([*root(), kind("frozenset"), collections(1, 1, [[1]])], "contains itself"),
    "a list as a key": (
        [*root(), kind("set"), collections(1, 1, [[2]]), kind("list"), collections(2, 2, [[]])],
        "cannot be made",
    ),
    "a key with endless paths": (tuples_in_a_set("set", 100, 2), "to be hashed"),
    "that in a frozen set": (tuples_in_a_set("frozenset", 100, 2), "to be hashed"),
    "that of records": (frozen_records_in_a_set(100), "to be hashed"),
}


@pytest.mark.parametrize("case", HOSTILE)
def test_it_is_refused_in_little_memory_and_without_an_import(case):
    frames, problem = HOSTILE[case]
    data = snapshot_of(frames)
    world = World()
    modules = set(sys.modules)
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match=problem):
            restored(world, [data])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5 << 20
    assert modules == set(sys.modules)


def test_a_key_that_would_overflow_the_stack_is_refused():
    with pytest.raises(ValueError, match="nested too deeply"):
        restored(World(), [snapshot_of(tuples_in_a_set("set", MAX_DEPTH, 1))])


def test_a_snapshot_cannot_ask_for_a_constructor_that_only_stores():
    frames = [
        *root(),
        kind("Frozen", Form.RECORD, ["a", "b"], ["lock"]),
        [BLOCK, 1, [1], [], [False] * 2, [[[1], b""]] * 2, []],
    ]
    assert vars(restored(World(), [snapshot_of(frames)]).anything) == {"a": 1, "b": 1}


@pytest.mark.slow
def test_a_truncated_snapshot_is_refused():
    world = World()
    world.anything = [{"a": (1, 2)}, {3}]
    data = b"".join(node_snapshot(world))
    for size in range(len(data)):
        with pytest.raises(ValueError, match=r"damaged|was not written by"):
            restored(world, [data[:size]])


ODD = [
    None,
    True,
    -1,
    0,
    1,
    2,
    3,
    5,
    1 << 40,
    1.5,
    "",
    "list",
    "tuple",
    "Model",
    ROOT,
    b"",
    b"\1",
    [],
    [[]],
    {},
    {"a": 1},
]


def mutate(frames, chance):
    """Replace, drop or repeat one value, or swap it for a similar one."""
    places = []
    owners = [frames]
    for owner in owners:
        for key in owner if isinstance(owner, dict) else range(len(owner)):
            places.append((owner, key))
            if isinstance(owner[key], list | dict):
                owners.append(owner[key])
    owner, key = chance.choice(places)
    similar = [each[at] for each, at in places if type(each[at]) is type(owner[key])]
    action = chance.randrange(6)
    if action == 0:
        del owner[key]
    elif action == 1 and isinstance(owner, list):
        owner.insert(key, owner[key])
    elif action == 2 or isinstance(owner[key], list | dict):
        owner[key] = chance.choice(ODD)
    else:
        owner[key] = chance.choice(similar)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 300))
def test_a_mutated_snapshot_is_refused_or_read(seed):
    chance = random.Random(seed)
    world = drawn_world(seed, size=16)
    data = b"".join(node_snapshot(world))
    count = extent(40, 200)
    read = 0
    for _ in range(count):
        frames = frames_in(data)
        mutate(frames, chance)
        flipped = bytearray(data)
        flipped[chance.randrange(len(data))] = chance.randrange(256)
        for mutant in snapshot_of(frames), bytes(flipped):
            with suppress(ValueError):
                restored(world, [mutant])
                read += 1
    assert 0 < read < 2 * count
