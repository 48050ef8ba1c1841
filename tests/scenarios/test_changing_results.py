"""The servers run a newer version of the program than their client, and its results have changed."""

import base64
import dataclasses
import datetime
import enum
from contextlib import asynccontextmanager
from itertools import product
from typing import Any, Literal, NamedTuple, TypedDict

import attrs
import msgpack
import pydantic
import pytest

import trio_raft
from tests.support.extent import extent
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft.testing import ClusterSettings, running_cluster

DAY = datetime.date(2030, 1, 1)


def machine_of(kind, outcome=None):
    """Its ``apply`` and ``query`` return the outcome, or raise it."""

    def tell():
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    class Machine(trio_raft.StateMachine[int, kind]):
        def apply(self, entry):
            return tell()

        def query(self, question: int) -> kind:
            return tell()

    return Machine


@asynccontextmanager
async def client_of_versions(old, new):
    installed = old
    settings = ClusterSettings(size=1, max_clients=5, heals=False)
    async with running_cluster(lambda: installed(), settings) as cluster, cluster.open_client("app") as client:  # noqa: PLW0108
        await cluster.kill("n1")
        installed = new
        await cluster.start("n1")
        yield client


async def read_as(old, new, result):
    """What a client with the old type gets for the result of a write, and as the answer to a query."""
    async with client_of_versions(machine_of(old), machine_of(new, result)) as client:
        return [await client.propose(1), await client.query(1)]


def slotted(fields):
    return attrs.make_class("Item", {name: attrs.field(type=kind) for name, kind in fields.items()}, slots=True)


def validated(fields):
    checked = {name: attrs.field(type=kind, validator=lambda *_: None) for name, kind in fields.items()}
    return attrs.make_class("Item", checked, slots=True)


def dataclass(fields):
    return dataclasses.make_dataclass("Item", fields.items())


def named_tuple(fields):
    return NamedTuple("Item", fields.items())


def typed_dict(fields):
    return TypedDict("Item", fields)


def model(fields):
    return pydantic.create_model("Item", **{name: (kind, ...) for name, kind in fields.items()})


RECORDS = [slotted, validated, dataclass, named_tuple, model]
FIELDS = [(bytes, b"a"), (datetime.date, DAY), (dict[Any, Any], {1: 2})]


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize(
    ("make", "field"),
    extent([*zip([*RECORDS, typed_dict], FIELDS * 2, strict=True)], [*product([*RECORDS, typed_dict], FIELDS)]),
)
async def test_a_new_field_is_ignored_at_any_depth(autojump_clock, make, field):
    """The type of the field decides in which form the whole result is written."""
    kind, value = field
    old, new = make({"total": int}), make({"total": int, "more": kind})
    item = new(total=1, more=value)
    assert 2 * [old(total=1)] == await read_as(old, new, item)
    found = await read_as(dict[str, list[old | None]], dict[str, list[new | None]], {"a": [item, None]})
    assert 2 * [{"a": [old(total=1), None]}] == found


async def test_a_typed_dict_of_plain_json_arrives_whole(autojump_clock):
    old, new = typed_dict({"total": int}), typed_dict({"total": int, "more": int})
    result = [{"total": 1, "more": 2}]
    assert 2 * [result] == await read_as(list[old], list[new], result)


async def test_a_new_field_leaves_the_other_members_of_a_union_readable(autojump_clock):
    old, new = slotted({"total": int}), slotted({"total": int, "day": datetime.date})
    assert await read_as(old | dict[str, int], new | dict[str, int], {"a": 1}) == 2 * [{"a": 1}]


@pytest.mark.parametrize("is_declared", [True, False])
async def test_a_new_attribute_that_the_constructor_does_not_take_is_ignored(autojump_clock, is_declared):
    def derive(self):
        self.double = 2 * self.total

    fields = [("total", int), ("double", int, dataclasses.field(init=False))] if is_declared else [("total", int)]
    old, new = slotted({"total": int}), dataclasses.make_dataclass("Item", fields, namespace={"__post_init__": derive})
    assert 2 * [old(1)] == await read_as(old, new, new(1))


async def test_a_class_may_become_a_member_of_a_union(autojump_clock):
    item = slotted({"total": int})
    assert 2 * [[item(1)]] == await read_as(list[item], list[item | None] | int, [item(1)])


class Refused(trio_raft.Rejected):
    pass


@pytest.mark.parametrize("make", [slotted, named_tuple, dataclass])
def test_a_record_in_a_rejection_ignores_new_fields(make):
    """One process has one class of a name, so the outcome is encoded before the old class takes its place."""
    codec = OutcomeCodec(int)
    reason = dataclasses.make_dataclass("Reason", [])
    new = make({"total": int, "more": int, "reason": reason})
    outcome = codec.encode_rejection(Refused(new(1, 2, reason())))
    outcome = outcome_without_class(outcome, b"Reason")
    old = make({"total": int})
    codec.encode_rejection(Refused(old(0)))
    with pytest.raises(Refused) as caught:
        codec.decode(outcome)
    assert (old(1),) == caught.value.args


def outcome_without_class(outcome, name):
    """The rejection, as if this process had no class of that name."""
    *start, fields = msgpack.unpackb(outcome[1:])
    whole = base64.b64decode(fields["whole"]).replace(name, name.swapcase())
    return outcome[:1] + msgpack.packb([*start, {"whole": base64.b64encode(whole).decode()}])


def unreadable():
    item, other = slotted({"total": int}), dataclasses.make_dataclass("Other", [])
    yield item, item | other, other(), "it has the class 'Other', but this program knows only Item"
    yield item, (new := slotted({"sum": int})), new(1), "it lacks the field 'total' of Item, which has no default"
    yield item, (new := slotted({"total": str})), new("a"), r"expected int, got 'a' \(str\) @ Item.total"
    yield enum.Enum("Colour", "RED"), (new := enum.Enum("Colour", "RED BLUE")), new.BLUE, "2 is not a value of Colour"
    new = enum.Enum("Size", {"S": 0.5, "L": 1.5})
    yield enum.Enum("Size", {"S": 0.5}), new, new.L, "'L' is not a member of Size"
    yield Literal[b"a"], Literal[b"a", b"b"], b"b", "expected b'a', got b'b'"
    yield tuple[int, int], tuple[int, int, int], (1, 2, 3), "expected 2 items, got 3"


@pytest.mark.parametrize(("old", "new", "result", "problem"), list(unreadable()))
async def test_a_result_that_cannot_be_read_says_why_and_what_to_do(autojump_clock, old, new, result, problem):
    async with client_of_versions(machine_of(old), machine_of(new, result)) as client:
        text = f"cannot be read here: {problem}.* upgrade this program"
        with pytest.raises(TypeError, match=f"^the command was applied, but its result {text}"):
            await client.propose(1)
        with pytest.raises(TypeError, match=f"^the answer {text}"):
            await client.query(1)


async def test_commands_and_queries_stay_strict(autojump_clock):
    def program(kind):
        class Machine(trio_raft.StateMachine[kind, None]):
            def apply(self, entry):
                pass

            def query(self, question: kind) -> None:
                pass

        return Machine

    old, new = slotted({"total": int}), slotted({"total": int, "more": int})
    async with client_of_versions(program(new), program(old)) as client:
        for call in (client.propose, client.query):
            with pytest.raises(ValueError, match="carries the field 'more'"):
                await call(new(1, 2))


async def test_an_old_member_reads_a_result_that_a_new_one_has_stored(autojump_clock):
    """The repeated command gets its first result, from the session in the snapshot."""

    def program(kind, result):
        class Machine(machine_of(kind, result)):
            def snapshot(self):
                return [b""]

            def restore(self, state):
                pass

        return Machine

    old, new = slotted({"total": int}), slotted({"total": int, "more": int})
    installed = program(new, new(1, 2))
    async with running_cluster(lambda: installed(), ClusterSettings(size=1, heals=False)) as cluster:  # noqa: PLW0108
        node = await cluster.wait_leader()
        async with node.session() as session:
            key = await session.new_key()
            await session.propose(1, key=key)
        await node.snapshot()
        await cluster.kill("n1")
        installed = program(old, old(0))
        await cluster.start("n1")
        node = await cluster.wait_leader()
        async with node.session() as session:
            assert old(1) == await session.propose(1, key=key)
