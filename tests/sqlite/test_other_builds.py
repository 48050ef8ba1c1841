"""Nothing is misread between the builds of a database: no result, rejection, message or argument."""

import asyncio
import datetime
import enum
from contextlib import asynccontextmanager
from dataclasses import field, make_dataclass
from decimal import Decimal
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict

import attrs
import pytest
import trio

import trio_raft
from trio_raft import Message, NotDeployed, Rejected, ReplicatedSQLite, State, SyncClient, aio, command, query
from trio_raft._calls.method_results import for_caller
from trio_raft._calls.published import Published
from trio_raft._calls.rejection_codec import decode_rejection, encode_rejection
from trio_raft._errors import http_status_of
from trio_raft._server.members.member_vocabularies import MemberVocabularies
from trio_raft._server.rollout import rules
from trio_raft._values import classes, namesakes
from trio_raft.testing import ClusterSettings, run, running_cluster

DAY = datetime.date(2030, 1, 1)
REFUSED = object()

LIMITS = attrs.evolve(ClusterSettings().limits, max_command_bytes=48 << 10, max_batch_bytes=48 << 10)
SETTINGS = ClusterSettings(
    compares_code=True, heals=False, max_clients=5, limits=LIMITS, snapshots=trio_raft.Snapshots(chunk_bytes=4096)
)


def record(*fields, name="Receipt", **options):
    """A dataclass whose fields are ``(name, type)`` or ``(name, type, default)``."""
    declared = [(*each[:2], field(default=each[2])) if len(each) == 3 else each for each in fields]
    return make_dataclass(name, declared, **options)


Receipt = record(("total", int), ("is_paid", bool, True))
Renamed = record(("total", int), ("was_paid", bool, True))
Noted = record(("total", int), ("is_paid", bool, True), ("note", str, "none"))
Taxed = record(("total", int), ("tax", int), ("is_paid", bool, True))
Reordered = record(("is_paid", bool), ("total", int))
Retyped = record(("total", int), ("is_paid", str, "yes"))
Refund = record(("total", int), name="Refund")
Pair = NamedTuple("Pair", [("total", int), ("is_paid", bool)])  # noqa: UP014
Keys = TypedDict("Keys", {"total": int, "is_paid": NotRequired[bool]})  # noqa: UP013
NewKeys = TypedDict("Keys", {"total": int, "was_paid": NotRequired[bool]})  # noqa: UP013
Color = enum.Enum("Color", {"RED": "red"})
MoreColor = enum.Enum("Color", {"RED": "red", "BLUE": "blue"})


def shop(kind, result=None):
    class Shop(ReplicatedSQLite):
        migrations = ["create table sales (price)"]
        message_type = kind

        @command
        def sell(self) -> kind:
            self.db.execute("insert into sales values (1)")
            return result

        @query
        def last(self) -> kind:
            return result

    return Shop


# ------------------------------------------------------------------------------------ results

CHANGES = {
    # Two types with a value of each; then what the first makes of the second's value, and the second of the first's.
    "bool, str": (bool, False, str, "denied", REFUSED, REFUSED),
    "int, None": (int, 5, None, None, REFUSED, REFUSED),
    "int, bool": (int, 2, bool, True, REFUSED, REFUSED),
    "int, float": (int, 5, float, 0.5, REFUSED, 5.0),
    "int, optional": (int, 5, int | None, None, REFUSED, 5),
    "long int, str": (int, 1 << 70, str, "\ud800", REFUSED, REFUSED),
    "bytes, list": (bytes, b"a", list[int], [1], REFUSED, REFUSED),
    "None, record": (None, None, Receipt, Receipt(5), REFUSED, REFUSED),
    "str, Literal": (str, "a", Literal["a", "b"], "b", "b", "a"),
    "str, other Literal": (str, "c", Literal["a", "b"], "b", "b", REFUSED),
    "int, Any": (int, 5, Any, "5", REFUSED, 5),
    "new enum member": (Color, Color.RED, MoreColor, MoreColor.BLUE, REFUSED, MoreColor.RED),
    "new field": (Receipt, Receipt(5, False), Noted, Noted(6, False, "a"), Receipt(6, False), Noted(5, False)),
    "new required field": (Receipt, Receipt(5), Taxed, Taxed(6, 1, False), Receipt(6, False), REFUSED),
    "reordered fields": (Receipt, Receipt(5), Reordered, Reordered(False, 6), Receipt(6, False), Reordered(True, 5)),
    "renamed field": (Receipt, Receipt(5, False), Renamed, Renamed(5, False), REFUSED, REFUSED),
    "retyped field": (Receipt, Receipt(5, False), Retyped, Retyped(5, "no"), REFUSED, REFUSED),
    "nested renamed": (list[Receipt], [Receipt(5, False)], list[Renamed], [Renamed(5, False)], REFUSED, REFUSED),
    "nested named tuple": (list[Pair], [Pair(5, False)], list[Renamed], [Renamed(5, False)], REFUSED, REFUSED),
    "renamed key": (Keys, Keys(total=5, is_paid=False), NewKeys, NewKeys(total=5, was_paid=False), REFUSED, REFUSED),
    "new class": (Receipt, Receipt(5), Receipt | Refund, Refund(5), REFUSED, Receipt(5)),
    "optional list": (list[str], ["a", "b"], list[str] | None, ["c", "d"], ["c", "d"], ["a", "b"]),
    "optional items": (list[Receipt], [Receipt(5)], list[Receipt | None], [None], REFUSED, [Receipt(5)]),
    "float items": (list[int], [1], list[float], [0.5], REFUSED, [1.0]),
    "list, tagged": (list[str], ["a"], datetime.date | None, DAY, REFUSED, REFUSED),
    "optional list, tagged": (list[str] | None, ["a"], datetime.date | None, DAY, REFUSED, REFUSED),
    "pairs, tagged": (
        dict[str, tuple[str, str]], {"a": ("b", "c")}, dict[str, Decimal | None], {"a": Decimal(1)}, REFUSED, REFUSED
    ),
    "Any, union": (Any, [1], Receipt | Refund, Refund(5), REFUSED, REFUSED),
}  # fmt: skip


def both_directions():
    for name, (one, of_one, other, of_other, for_one, for_other) in CHANGES.items():
        yield pytest.param(one, other, of_other, for_one, id=name)
        yield pytest.param(other, one, of_one, for_other, id=f"{name}, back")


def read_as(own, kind, result):
    """What a caller who declares ``own`` gets for the result of a leader who declares ``kind``."""
    declaration = shop(kind)._raft_declaration()
    codec = declaration.methods["sell"].results
    data = codec.prepare_or_raise(result, is_wide=True)
    sent = result if data is None else declaration.result_class("sell", data, codec.outline.text)
    builds = shop(own)._raft_other_builds()
    return builds.results["sell"].fit(for_caller(builds.outcomes.decode(declaration.outcome_codec.encode(sent))))


@pytest.mark.slow
@pytest.mark.parametrize(("own", "kind", "result", "expected"), list(both_directions()))
def test_a_result_fits_its_caller_or_raises(own, kind, result, expected):
    assert read_as(kind, kind, result) == result
    if expected is REFUSED:
        with pytest.raises(TypeError, match=r"Shop\.sell was applied, but its result cannot be read here") as caught:
            read_as(own, kind, result)
        assert http_status_of(caught.value) == 504
    else:
        assert repr(read_as(own, kind, result)) == repr(expected)


@pytest.fixture
def only_class(monkeypatch):
    """Make a class the only one of its name, as it is in a process that has one build."""

    def choose(kind):
        monkeypatch.setitem(classes._classes, (kind.__module__, kind.__qualname__), kind)
        monkeypatch.setattr(namesakes, "_noted_class", lambda _layout: [kind] if classes.is_record(kind) else [])

    return choose


@pytest.mark.parametrize("is_typed", [True, False])
def test_a_message_with_a_new_field_is_read_but_not_one_with_a_renamed_field(is_typed, only_class):
    def read(message):
        data = shop(type(message) if is_typed else Any)._raft_message_codec().encode(message)
        only_class(Receipt)
        return shop(Receipt if is_typed else Any)._raft_message_codec().decode(Published("sales", data)).value

    assert read(Noted(5, False)) == Receipt(5, False)
    with pytest.raises(TypeError, match="has the field 'was_paid' of Receipt, but lacks 'is_paid'"):
        read(Renamed(5, False))


# ------------------------------------------------------------------------------------ rejections


def declined(*fields, **options):
    return record(*fields, name="Declined", bases=(Rejected,), namespace={"__module__": __name__}, **options)


def plain_declined(*, has_hint):
    class Declined(Rejected):
        def __init__(self, amount: int):
            self.amount = amount

        if has_hint:

            def __init__(self, amount: int, hint: str = "none"):
                self.amount, self.hint = amount, hint

    return Declined


def rejections():
    old = declined(("amount", int), ("is_final", bool, True))
    hinted = declined(("amount", int), ("is_final", bool, True), ("hint", str, "none"), slots=True)
    renamed = declined(("amount", int), ("was_final", bool, True))
    retyped = declined(("amount", int), ("is_final", str, "yes"))
    optional = declined(("amount", int | None), ("is_final", bool, True))
    dated = declined(("amount", int), ("day", datetime.date), ("is_final", bool, True))
    yield old, old("not as declared", False), {"amount": "not as declared", "is_final": False}
    yield old, hinted(5, False), {"amount": 5, "is_final": False}
    yield hinted, old(5, False), {"amount": 5, "is_final": False, "hint": "none"}
    yield old, renamed(5, False), REFUSED
    yield renamed, old(5, False), REFUSED
    yield old, retyped(5, "no"), REFUSED
    yield retyped, old(5, False), REFUSED
    yield old, optional(5), {"amount": 5}
    yield old, optional(None), REFUSED
    yield optional, old(5), {"amount": 5}
    yield old, dated(5, DAY), {"amount": 5}
    yield dated, old(5), REFUSED
    yield plain_declined(has_hint=False), plain_declined(has_hint=True)(5), {"amount": 5}
    yield plain_declined(has_hint=True), plain_declined(has_hint=False)(5), {"amount": 5, "hint": "none"}


@pytest.mark.parametrize(("own", "raised", "expected"), list(rejections()))
def test_a_rejection_fits_its_class_or_is_a_plain_one(own, raised, expected, only_class):
    data = encode_rejection(raised, is_outlined=True)
    only_class(own)
    error = decode_rejection(data)
    if expected is REFUSED:
        assert type(error) is Rejected
        assert "Another build has raised Declined" in error.__notes__[0]
    else:
        assert type(error) is own
        assert {name: getattr(error, name) for name in expected} == expected


def test_a_rejection_whose_class_has_no_outline_still_travels():
    class Unhashable(type):
        __hash__ = None

    class Odd(Rejected, metaclass=Unhashable):
        pass

    assert encode_rejection(Odd("no"), is_outlined=True) == encode_rejection(Odd("no"))


def test_a_record_in_a_rejection_gets_no_default_for_a_renamed_field(only_class):
    added, renamed = (
        encode_rejection(Rejected(each), is_outlined=True) for each in (Noted(5, False), Renamed(5, False))
    )
    only_class(Receipt)
    assert decode_rejection(added).args == (Receipt(5, False),)
    assert decode_rejection(renamed).args == (str(Renamed(5, False)),)


# ------------------------------------------------------------------------------------ in a cluster


class Closed(Rejected):
    def __init__(self, until: int):
        super().__init__(until)
        self.until = until


def release(*, is_new):
    sold = Renamed if is_new else Receipt

    class Shop(ReplicatedSQLite):
        migrations = ["create table sales (price, tax)"]
        logs_arguments = True
        message_type = sold

        @command
        def pay(self) -> str if is_new else bool:
            return "denied" if is_new else False

        @command
        def count(self) -> None if is_new else int:
            return None if is_new else 5

        @command
        def announce(self) -> sold:
            self.publish("sales", sold(5, False))
            return sold(5, False)

        @command
        def close(self) -> None:
            raise Closed(7)

        @query
        def is_open(self) -> str if is_new else bool:
            return "no" if is_new else False

        @query
        def sales(self) -> list[tuple[int, int]]:
            return self.db.execute("select price, tax from sales").fetchall()

        if is_new:

            @command
            def sell(self, price: int, tax: int = 20) -> None:
                self.db.execute("insert into sales values (?, ?)", (price, tax))

            @command
            def refund(self, price: int, reason: str = "") -> int:
                return -price

        else:

            @command
            def sell(self, price: int) -> None:
                self.db.execute("insert into sales values (?, 0)", (price,))

    return Shop


Old, New = release(is_new=False), release(is_new=True)


def simulated(test):
    def simulate():
        run(test, seed=1)

    simulate.__doc__ = test.__doc__
    return pytest.mark.slow(simulate)


@asynccontextmanager
async def client_of(cluster, kind, member):
    """A client with this class, which reaches only this member."""
    make_machine, cluster.make_machine = cluster.make_machine, kind
    async with cluster.open_client(f"app-{member}", members=[member]) as client:
        cluster.make_machine = make_machine
        for other in {*cluster.ids} - {member}:
            cluster.network.cut(f"app-{member}", other)
        yield client


async def check_raises_after_effect(call):
    with pytest.raises(TypeError, match="was applied, but its result cannot be read here") as caught:
        await call
    assert caught.value.http_status == 504


@simulated
async def test_no_caller_on_old_code_misreads_a_new_leader():
    async with running_cluster(Old, SETTINGS) as cluster:
        former = await cluster.wait_leader()
        canary, follower = (each for each in cluster.ids if each != former.node_id)
        async with client_of(cluster, Old, canary) as client, former.session() as session:
            await cluster.deploy(New, canary, orderly=True)
            await cluster.nodes[canary].propose(New.refund(1))
            key = await session.new_key()
            for call in Old.pay(), Old.count(), Old.announce():
                for caller in former, cluster.nodes[follower], session, client:
                    await check_raises_after_effect(caller.propose(call))
                await check_raises_after_effect((await former.submit(call)).wait())
                for caller in session, session, client:  # The last two get the stored outcome.
                    await check_raises_after_effect(caller.propose(call, key=key))
                key = key.next()
            for caller in former, session, client:
                with pytest.raises(Closed) as caught:
                    await caller.propose(Old.close())
                assert vars(caught.value) == {"until": 7}
            with pytest.raises(TypeError, match="has run, but its result cannot be read here"):
                await client.query(Old.is_open())

        async with (
            former.subscribe(Old.sales(), "sales") as updates,
            cluster.nodes[canary].subscribe(New.sales(), "sales") as own_updates,
        ):
            assert await anext(updates) == await anext(own_updates) == State([])
            await cluster.nodes[canary].propose(New.announce())
            assert await anext(updates) == State([], after_gap=True)
            assert await anext(own_updates) == Message("sales", Renamed(5, False))


@simulated
async def test_an_outcome_that_the_old_build_has_stored_is_not_misread():
    async with running_cluster(Old, SETTINGS) as cluster:
        async with (await cluster.wait_leader()).session() as session:
            key = await session.new_key()
            assert await session.propose(Old.pay(), key=key) is False
        await cluster.deploy(New, "n1", orderly=True)
        async with cluster.nodes["n1"].session() as session:
            await check_raises_after_effect(session.propose(New.pay(), key=key))


@simulated
async def test_an_old_member_forwards_new_calls_and_its_changes_go_on():
    async with running_cluster(Old, SETTINGS) as cluster:
        old = await cluster.wait_leader()
        canary = next(each for each in cluster.ids if each != old.node_id)
        changes = old.changes()
        await cluster.deploy(New, canary, orderly=True)
        await trio.sleep(2)
        async with client_of(cluster, New, old.node_id) as client:
            assert await client.propose(New.refund(3)) == -3
            await client.propose(New.sell(1))
            await client.propose(New.sell(2, tax=7))
            assert await client.query(New.sales()) == [(1, 20), (2, 7)]
            refund, *sales = [(await anext(changes)).command for _ in range(3)]
            assert await client.propose(New.refund(4, "long" * 10_000)) == -4
        assert (type(refund).__name__, vars(refund)) == ("refund", {"price": 3, "reason": ""})
        assert sales == [Old.sell(1), Old.sell(2)]


async def check_refuses_new_calls(caller):
    for call in New.sell(1, tax=20), New.sell(1), New.sell(1, tax=7), New.refund(1), New.refund(1, "long" * 10_000):
        with pytest.raises(NotDeployed):
            await caller.propose(call)
    assert await caller.query(New.sales()) == []


@simulated
async def test_an_old_leader_drops_no_argument():
    """Not that of a client, whichever member it calls, nor that of a member with new code that cannot lead."""
    async with running_cluster(Old, SETTINGS) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(Old.pay())
        other = next(each for each in cluster.ids if each != leader.node_id)
        for member in leader.node_id, other:
            async with client_of(cluster, New, member) as client:
                await check_refuses_new_calls(client)
        cluster.make_machine = New
        other = await cluster.start_new()
        await leader.add_member(other, f"{other}:1", voter=False)
        await trio.sleep(1)
        async with cluster.nodes[other].session() as session:
            await check_refuses_new_calls(cluster.nodes[other])
            with pytest.raises(NotDeployed, match="new parameter 'tax' of sell"):
                await session.propose(New.sell(1, tax=20))
        with pytest.MonkeyPatch.context() as patch:  # As if no member knew the others' commands.
            patch.setattr(MemberVocabularies, "_refusal", lambda *_: None)
            await check_refuses_new_calls(cluster.nodes[other])


@simulated
async def test_a_rollback_fails_no_call_with_the_parameter_that_it_removes():
    class Untaxed(New):
        @command
        def sell(self, price: int) -> None:
            self.db.execute("insert into sales values (?, 0)", (price,))

    async with running_cluster(New, SETTINGS) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(New.sell(1))
        other = next(each for each in cluster.ids if each != leader.node_id)
        await cluster.deploy(Untaxed, other, orderly=True)
        for _ in range(3):
            await leader.propose(New.sell(1))
            await cluster.nodes[other].propose(Untaxed.sell(1))
            await trio.sleep(1)
        assert await leader.query(New.sales()) == [(1, 20)] * 7


def ordering(*names):
    """A release whose argument has these optional fields, in a class within its own."""
    line = record(("price", int), *((name, str, "") for name in names), name="Line")
    order = record(("lines", list[line]), name="Order")

    class Shop(ReplicatedSQLite):
        migrations = ["create table sales (price)"]

        @command
        def sell(self, sale: order) -> dict[str, int | str]:
            return vars(sale.lines[0])

    def sale(**fields):
        return Shop.sell(order([line(1, **fields)]))

    return Shop, sale


(Bare, bare_sale), (WithNote, noted_sale), (WithTag, tagged_sale) = ordering(), ordering("note"), ordering("tag")
NOT_DEPLOYED = "cannot decode the command: it has the field 'note' of Line. Finish the deploy or rollback"


@simulated
async def test_a_rollback_fails_no_call_with_the_field_that_it_removes():
    """Also if a member with the earlier code gets to lead.  Afterwards, the field is refused, not dropped."""
    async with running_cluster(WithNote, SETTINGS) as cluster:
        second = (await cluster.wait_leader()).node_id
        first, last = (each for each in cluster.ids if each != second)
        await cluster.nodes[last].propose(noted_sale())
        for member in first, second:
            await cluster.deploy(Bare, member, orderly=True)
            for _ in range(2):
                assert await cluster.nodes[last].propose(noted_sale(note="a")) == {"price": 1, "note": "a"}
                assert await cluster.nodes[member].propose(bare_sale()) == {"price": 1, "note": ""}
                await trio.sleep(1)
            await cluster.leader().transfer_leadership(member)
        await cluster.deploy(Bare, last, orderly=True)
        assert await cluster.nodes[last].propose(bare_sale()) == {"price": 1}
        async with client_of(cluster, WithNote, first) as client:
            for note in "", "a", "long" * 10_000:
                with pytest.raises(NotDeployed, match=NOT_DEPLOYED):
                    await client.propose(noted_sale(note=note))


@simulated
async def test_a_missed_member_defers_a_rollback_only_for_a_while():
    async with running_cluster(WithNote, SETTINGS) as cluster:
        missed = await cluster.wait_leader()
        others = [each for each in cluster.ids if each != missed.node_id]
        await missed.propose(noted_sale())
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(rules, "MAX_DEFERRAL_SECONDS", 8)
            await cluster.deploy(Bare, *others, orderly=True)
            assert await missed.propose(noted_sale(note="a")) == {"price": 1, "note": "a"}
            for _ in range(10):
                await trio.sleep(1)
                sold = await cluster.nodes[others[0]].propose(bare_sale())
            assert sold == {"price": 1}
        with pytest.raises(NotDeployed, match=NOT_DEPLOYED):
            await missed.propose(noted_sale(note="a"))


@simulated
async def test_a_release_that_adds_a_field_leads_at_once_even_if_it_removes_another():
    async with running_cluster(Bare, SETTINGS) as cluster:
        old = await cluster.wait_leader()
        noted, tagged = (each for each in cluster.ids if each != old.node_id)
        await old.propose(bare_sale())
        await cluster.deploy(WithNote, noted, orderly=True)
        assert await cluster.nodes[noted].propose(noted_sale(note="a")) == {"price": 1, "note": "a"}
        await cluster.deploy(WithTag, tagged, orderly=True)
        assert await cluster.nodes[tagged].propose(tagged_sale(tag="b")) == {"price": 1, "tag": "b"}
        assert await old.propose(bare_sale()) == {"price": 1, "tag": ""}
        with pytest.raises(NotDeployed, match=NOT_DEPLOYED):
            await cluster.nodes[noted].propose(noted_sale(note="a"))


class Untyped(ReplicatedSQLite):
    migrations = ["create table sales (price)"]

    @command
    def announce(self) -> None:
        self.publish("sales", Pair(4, True))

    @query
    def count(self) -> int:
        return 0


class Typed(Untyped):
    message_type = Pair

    @command
    def announce(self) -> None:
        self.publish("sales", Pair(5, True))


@simulated
async def test_a_subscriber_that_declares_any_gets_no_dict_in_place_of_a_record():
    async with running_cluster(Untyped, SETTINGS) as cluster:
        old = await cluster.wait_leader()
        canary = next(each for each in cluster.ids if each != old.node_id)
        await cluster.deploy(Typed, canary, orderly=True)
        async with (
            client_of(cluster, Untyped, canary) as old_client,
            client_of(cluster, Typed, old.node_id) as new_client,
            old.subscribe(Untyped.count(), "sales") as on_member,
            old_client.subscribe(Untyped.count(), "sales") as on_client,
            new_client.subscribe(Typed.count(), "sales") as with_type,
        ):
            for updates in on_member, on_client, with_type:
                assert await anext(updates) == State(0)
            await old.propose(Untyped.announce())
            assert await anext(on_member) == await anext(on_client) == State(0, after_gap=True)
            assert await anext(with_type) == Message("sales", Pair(5, True))


def tagging(kind):
    class Shop(ReplicatedSQLite):
        migrations = ["create table sales (price)"]

        @command
        def tag(self, tags: kind) -> str:
            return repr(tags)

    return Shop


@simulated
async def test_a_member_that_is_down_holds_back_no_retyped_argument():
    """While it runs, it may be the caller."""
    old, new = tagging(list[str]), tagging(set[str])
    async with running_cluster(old, SETTINGS) as cluster:
        missed = (await cluster.wait_leader()).node_id
        others = [each for each in cluster.ids if each != missed]
        await cluster.deploy(new, *others, orderly=True)
        await cluster.kill(missed)
        await trio.sleep(2)
        for member in others:
            assert await cluster.nodes[member].propose(new.tag({"a"})) == "{'a'}"
        await cluster.start(missed)
        async with cluster.nodes[missed].session() as session:
            for is_heard in True, False:
                if not is_heard:  # As if only the connection for the heartbeats had ended.
                    [leader] = [each.leadership for each in cluster.servers() if each.leadership]
                    leader.followers[missed].forget_process()
                with pytest.raises(NotDeployed, match="another type"):
                    await session.propose(old.tag(["a", "a"]))


@pytest.mark.real_clock
async def test_clients_of_the_other_styles_misread_nothing(config, tmp_path):
    def in_plain_python(address):
        with SyncClient([address], config.cluster_id, Old) as client:
            for _ in range(5):
                for _ in range(10):  # After a few good calls, this thread uses the socket itself.
                    client.query(Old.sales())
                with pytest.raises(TypeError, match="was applied"):
                    client.propose(Old.pay())

    async def on_asyncio(address):
        async with aio.open_client([address], cluster_id=config.cluster_id, machine=Old) as client:
            await check_raises_after_effect(client.propose(Old.count()))

    async with trio_raft.open_node(config, New(tmp_path / "shop.db")) as node:
        address = node.members["n1"].address
        await trio.to_thread.run_sync(in_plain_python, address)
        await trio.to_thread.run_sync(asyncio.run, on_asyncio(address))
