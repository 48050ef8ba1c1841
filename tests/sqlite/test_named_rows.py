"""A row factory makes many classes with one name.  Each row keeps its own columns."""

import gc
from collections import namedtuple
from dataclasses import asdict, dataclass, make_dataclass
from functools import partial
from typing import Any

import pytest

from trio_raft import Rejected, ReplicatedSQLite, command, query
from trio_raft._calls.method_results import ResultCodec
from trio_raft._values import namesakes, untyped
from trio_raft._values.classes import class_name

MAKERS = {"tuple": namedtuple, "dataclass": make_dataclass, "slots": partial(make_dataclass, slots=True)}
DEBT = {"debtor": "ann", "creditor": "bob", "amount": 5}
SELECTIONS = [["debtor", "creditor"], ["creditor", "debtor"], list(DEBT), ["amount"]]
EXPECTED = [[(name, DEBT[name]) for name in names] for names in SELECTIONS]
CODEC = ResultCodec(Any, "the result")

Point = namedtuple("PtOld", "x y")
NewPoint = namedtuple("PtNew", "x y z", defaults=[0])


class Bank(ReplicatedSQLite):
    migrations = ("create table debts (debtor, creditor, amount); insert into debts values ('ann', 'bob', 5)",)

    def _rows(self, maker):
        def row(cursor, values):
            return MAKERS[maker]("Row", [each[0] for each in cursor.description])(*values)

        cursor = self.db.cursor()
        cursor.row_factory = row
        return [cursor.execute(f"select {', '.join(names)} from debts").fetchone() for names in SELECTIONS]

    @query
    def read(self, maker: str) -> list:
        return self._rows(maker)

    @command
    def settle(self, maker: str) -> dict:
        return {"rows": self._rows(maker)}

    @command
    def refuse(self, maker: str) -> None:
        raise Rejected(self._rows(maker))


class Geometry:
    Size = namedtuple("SizeOld", "width")
    NewSize = namedtuple("SizeNew", "width height", defaults=[0])


@dataclass
class ItemOld:
    name: str


@dataclass
class ItemNew:
    name: str


def columns(rows):
    return [list((row._asdict() if isinstance(row, tuple) else asdict(row)).items()) for row in rows]


def from_other_process(result):
    """Decode it as if its classes had "New" in their names, for "Old".  No encoder here has seen those."""
    return CODEC.decode(CODEC.prepare_wide(result).replace(b"Old", b"New"))


@pytest.mark.real_clock
@pytest.mark.parametrize("maker", MAKERS)
async def test_rows_keep_their_columns_in_answers_results_and_rejections(one_node, path, maker):
    async with one_node(Bank(path)) as node, node.session() as session:
        assert columns(await node.query(Bank.read(maker))) == EXPECTED
        assert columns((await session.propose(Bank.settle(maker)))["rows"]) == EXPECTED
        with pytest.raises(Rejected) as caught:
            await session.propose(Bank.refuse(maker))
        assert columns(caught.value.args[0]) == EXPECTED


@pytest.mark.real_clock
@pytest.mark.parametrize("maker", MAKERS)
async def test_a_namesake_from_a_concurrent_query_fails_no_command(one_node, path, monkeypatch, maker):
    namesake = MAKERS[maker]("Row", ["other"])

    def overtaken(kind):
        name = class_name(kind)
        class_name(namesake)
        return name

    monkeypatch.setattr(untyped, "class_name", overtaken)
    async with one_node(Bank(path)) as node:
        assert columns((await node.propose(Bank.settle(maker)))["rows"]) == EXPECTED


@pytest.mark.slow
def test_a_class_outlives_the_many_classes_of_another_answer():
    data = CODEC.prepare_wide([make_dataclass("Row", ["early"])(1)])
    CODEC.prepare_wide([make_dataclass("Row", ["late"])(2) for _ in range(1100)])
    gc.collect()
    assert columns(CODEC.decode(data)) == [[("early", 1)]]


def test_a_client_needs_no_class_for_named_tuple_rows():
    rows = [namedtuple("RowOld", names, rename=True)(1, 2) for names in ("a b", "b a", "a count(*)")]
    assert columns(from_other_process(rows)) == columns(rows)


def test_a_declared_named_tuple_keeps_its_class_beside_rows_with_its_name():
    values = [Point(1, 2), namedtuple("PtOld", "x y")(1, 2), namedtuple("PtOld", "y x")(1, 2)]
    assert list(map(type, CODEC.decode(CODEC.prepare_wide(values)))) == list(map(type, values))


def test_a_declared_named_tuple_may_gain_a_field_but_a_row_with_its_name_gains_none():
    row, point, size = from_other_process([namedtuple("PtOld", "x y")(1, 2), Point(1, 2), Geometry.Size(3)])
    assert (row, point, size) == ((1, 2), (1, 2, 0), (3, 0))
    assert (type(point), type(size)) == (NewPoint, Geometry.NewSize)


@pytest.mark.parametrize(("name", "defaults", "expected"), [("User", ["guest"], (1, "guest")), ("Line", [], (1,))])
def test_a_named_tuple_that_no_module_holds_gains_only_fields_with_defaults(name, defaults, expected):
    newer = namedtuple(f"{name}New", "id role", defaults=defaults)
    value = from_other_process(namedtuple(f"{name}Old", "id")(1))
    assert (value, isinstance(value, newer)) == (expected, bool(defaults))


def test_further_attributes_of_a_declared_class_cause_one_search_of_all_classes(monkeypatch):
    item = ItemOld("rum")
    item.age = 3
    from_other_process(item)
    monkeypatch.delattr(namesakes, "classes_named")
    item.note = "dark"
    copy = from_other_process(item)
    assert (type(copy), vars(copy)) == (ItemNew, vars(item))


def test_a_new_field_with_a_default_may_stand_between_others():
    newer = namedtuple("TripNew", "start via end", defaults=["", ""])
    assert from_other_process(namedtuple("TripOld", "start end")("a", "b")) == newer("a", "", "b")


def test_an_earlier_answer_does_not_change_the_bytes_of_a_class_that_is_declared_later(monkeypatch):
    def encode_new(name, attribute):
        kind = namedtuple(name, attribute)
        monkeypatch.setattr(Geometry, attribute, kind, raising=False)
        return CODEC.prepare_wide(kind(1)).replace(name.encode(), b"")

    encode_new("Asked", "users")
    assert encode_new("Asked", "orders") == encode_new("Fresh", "orders")


def test_declared_dataclasses_with_one_name_keep_their_columns(monkeypatch):
    def declare(name, fields):
        kind = make_dataclass(name, fields)
        kind.__module__ = __name__
        monkeypatch.setattr(Geometry, name + fields, kind, raising=False)
        return kind(*fields)

    sent = [declare("DebtOld", fields) for fields in ("abc", "ba", "ab")]
    expected = [declare("DebtNew", fields) for fields in ("abc", "ba", "ab")]
    assert from_other_process(sent) == expected


def test_a_redefined_dataclass_may_have_further_attributes(monkeypatch):
    for name, fields in ("GuestNew", "a"), ("GuestNew", "ab"), ("GuestOld", "ab"):
        kind = make_dataclass(name, fields)
        kind.__module__ = __name__
        monkeypatch.setattr(Geometry, name + fields, kind, raising=False)
    guest = Geometry.GuestOldab(1, 2)
    guest.slug = "ann"
    copy = from_other_process(guest)
    assert (type(copy), vars(copy)) == (Geometry.GuestNewab, vars(guest))


def test_a_declared_named_tuple_that_gains_a_field_is_not_taken_for_a_namesake(monkeypatch):
    def declare(name, fields):
        kind = namedtuple(name, list(fields))
        monkeypatch.setattr(Geometry, name + fields, kind, raising=False)
        return kind(*fields)

    for fields in "ab", "ba", "a":
        declare("ClaimNew", fields)
    assert from_other_process([declare("ClaimOld", fields) for fields in ("abc", "bca")]) == [("a", "b"), ("b", "a")]
    with pytest.raises(TypeError, match="several classes"):
        from_other_process(declare("ClaimOld", "bc"))


def test_a_redefined_class_with_slots_keeps_all_its_fields(monkeypatch):
    for name, fields in ("HostNew", "bc"), ("HostNew", "bca"), ("HostOld", "bca"):
        kind = make_dataclass(name, fields, slots=True)
        kind.__module__ = __name__
        monkeypatch.setattr(Geometry, name + fields, kind, raising=False)
    assert from_other_process(Geometry.HostOldbca(1, 2, 3)) == Geometry.HostNewbca(1, 2, 3)


def test_the_latest_declared_class_stands_unless_a_namesake_fits_better(monkeypatch):
    for name, fields in ("RecNew", "abc"), ("RecNew", "abd"), ("RecOld", "ab"):
        monkeypatch.setattr(Geometry, name + fields, namedtuple(name, list(fields), defaults=[0]), raising=False)
    assert from_other_process(Geometry.RecOldab(1, 2))._asdict() == {"a": 1, "b": 2, "d": 0}


def test_a_client_takes_the_dataclass_with_the_same_columns_or_raises():
    kinds = [make_dataclass("DataNew", names) for names in ("ab", "ba")]
    rows = [make_dataclass("DataOld", names)(1, 2) for names in ("ab", "ba")]
    assert from_other_process(rows) == [kind(1, 2) for kind in kinds]
    with pytest.raises(TypeError, match="several classes here have the name 'DataNew'"):
        from_other_process(make_dataclass("DataOld", "abc")(1, 2, 3))


def test_a_class_is_not_taken_for_its_base_with_the_same_name(monkeypatch):
    base = make_dataclass("TaskNew", ["id"])
    newer = make_dataclass("TaskNew", [("tries", int, 0)], bases=(base,))
    older = make_dataclass("TaskOld", ["id"])
    base.__module__ = newer.__module__ = older.__module__ = __name__
    monkeypatch.setitem(globals(), "TaskNew", newer)
    assert from_other_process(older(1)) == newer(1, 0)


def test_a_reordered_named_tuple_loses_no_field_to_a_namesake(monkeypatch):
    for name, fields in ("SpotNew", "xy"), ("SpotNew", "xyz"), ("SpotOld", "xzy"):
        monkeypatch.setattr(Geometry, name + fields, namedtuple(name, list(fields)), raising=False)
    assert from_other_process(Geometry.SpotOldxzy(x=1, y=2, z=3)) == (1, 2, 3)
