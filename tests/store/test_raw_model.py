"""Random operations of ``raw``, between the store's other writes, restores and expiries, against a plain model.

The model learns the keys only from ``changes``, and works out each outcome by brute force.
"""

import contextlib
import operator
import random

import pytest

from tests.store.driving import Driver, commit, put
from tests.support.extent import seeds
from trio_raft import Rejected
from trio_raft.store import Conflict, InvalidArgument, LeaseLost, Store
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._machine import apply as _machine
from trio_raft.store.raw import AFTER_ALL_KEYS, Compare, Erase, Outcome, RawStore, Read, Record, Transaction, Write

pytestmark = pytest.mark.real_clock

KEYS = ["a", "a/1", "a/2", "a/é", "b", "b/😀", "c"]
VALUES = [b"", b"1", b"2", b"\xff", b"text"]
LEASES = [1, 2, -3]
OPERATORS = {"==": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}


class Direct:
    """In place of a cluster: one machine that is restored now and then, and one that never is."""

    prefix = ""

    def __init__(self):
        self.restored, self.replayed = self.both = Driver(), Driver()

    async def propose(self, command, urgent=False):
        with contextlib.suppress(Rejected):
            self.replayed.apply(command)
        return self.restored.apply(command)

    async def query(self, question):
        return self.restored.machine.query(question)

    async def require_format_2(self):
        pass

    def raw(self):
        store = object.__new__(Store)
        store._calls, store.node = self, None
        return RawStore(store)


def selected(records, part):
    return [
        records[key] for key in sorted(records) if (key == part.key if part.end is None else part.key <= key < part.end)
    ]


def holds(records, compare):
    found, test = selected(records, compare), OPERATORS[compare.operator]
    if not found:
        return compare.field != "value" and test(0, compare.operand)
    return all(test(getattr(each, compare.field), compare.operand) for each in found)


class Model:
    def __init__(self, records, leases, revision):
        self.before, self.records, self.leases, self.revision = records, dict(records), leases, revision
        self.changed = set()

    def run(self, operation):
        fields = getattr(self, type(operation).__name__.lower())(operation)
        return Outcome(self.revision + bool(self.changed), **fields)

    def transaction(self, it):
        succeeded = all(holds(self.before, each) for each in it.compare)
        return {"succeeded": succeeded, "outcomes": [*map(self.run, it.success if succeeded else it.failure)]}

    def read(self, it):
        found = [each if it.values else each._replace(value=b"") for each in selected(self.records, it)]
        return {"count": len(found), "records": found[: it.limit]}

    def write(self, it):
        old = self.before.get(it.key)
        if old is None and None in (it.value, it.lease):
            raise Conflict
        if it.lease and it.lease not in self.leases:
            raise LeaseLost
        self.change(it.key)
        now, last = self.revision + 1, old or Record("", b"", self.revision + 1, 0, 0, 0)
        value, lease = last.value if it.value is None else it.value, last.lease if it.lease is None else it.lease
        self.records[it.key] = Record(it.key, value, last.created, now, last.version + 1, lease)
        return {"count": 1, "records": [old] if old and it.previous else []}

    def erase(self, it):
        found = selected(self.records, it)
        for each in found:
            self.change(each.key)
            del self.records[each.key]
        return {"count": len(found), "records": found if it.previous else []}

    def change(self, key):
        if key in self.changed:
            raise InvalidArgument
        self.changed.add(key)


def random_operation(draw, revision, depth=2):
    def place():
        return draw.choice(["", *KEYS]), draw.choice([None, None, "a0", "b", AFTER_ALL_KEYS])

    def compare():
        (key, end), field = place(), draw.choice(["value", "created", "modified", "version", "lease"])
        operand = draw.choice(VALUES if field == "value" else [0, 1, 2, revision, revision - 3])
        return Compare(key, field, draw.choice([*OPERATORS]), operand, end)

    def branch():
        return [random_operation(draw, revision, depth - 1) for _ in range(draw.randrange(4))]

    flag = draw.random() < 0.6
    match draw.randrange(8 if depth else 6):
        case 0 | 1:
            return Read(*place(), draw.choice([None, None, 0, 2]), flag)
        case 2 | 3 | 4:
            return Write(draw.choice(KEYS), draw.choice([*VALUES, None]), draw.choice([0, 0, 0, None, *LEASES]), flag)
        case 5:
            return Erase(*place(), flag)
    return Transaction([compare() for _ in range(draw.randrange(3))], branch(), branch())


async def outcome_of(call):
    try:
        return await call
    except Rejected as error:
        return type(error)


@pytest.mark.parametrize("portion", [1000, 1])
@pytest.mark.parametrize("seed", seeds(1, 3))
async def test_operations_agree_with_the_model_and_the_changes(seed, portion, monkeypatch):
    """With portions of one, keys that have expired stay hidden for some steps."""
    monkeypatch.setattr(_machine, "MAX_ITEMS", portion)
    draw, direct = random.Random(seed), Direct()
    raw = direct.raw()
    for key in KEYS * 2:
        await direct.propose(commit(put(key)))  # In format 1.
    [start] = (await raw.run(Transaction([], [Read("", AFTER_ALL_KEYS)], [Erase("")]))).outcomes
    followed, since = {each.key: each for each in start.records}, start.revision + 1

    async def follow():
        nonlocal since
        changes = await raw.changes("", AFTER_ALL_KEYS, since=since, previous=True, wait=False)
        for new, old in changes.items:
            assert old == followed.pop(new.key, None)
            assert new.version == 0 or (new.version, new.created) == (
                (old.version + 1, old.created) if old else (1, new.modified)
            )
            followed.update({new.key: new} if new.version else {})
        assert sorted({new.modified for new, _ in changes.items}) == [*range(since, changes.next)]
        since = changes.next

    for _ in range(300):
        await follow()
        present = {each.key: each for each in (await raw.run(Read("", AFTER_ALL_KEYS))).records}
        assert present == followed if portion > 1 else present.items() <= followed.items()
        leases = [each for each in LEASES if await outcome_of(raw.lease_info(each)) is not LeaseLost]
        assert {each.lease for each in present.values()} <= {0, *leases}

        operation = random_operation(draw, since - 1)
        outcome = await outcome_of(raw.run(operation))
        model = Model(present, leases, since - 1)
        try:
            expected = model.run(operation)
        except Rejected as error:
            expected, model.records = type(error), present
        if not isinstance(expected, type) and model.changed & (followed.keys() - present.keys()):
            expected = (model := Model(present, leases, since)).run(operation)  # The expiry takes a revision first.
        assert outcome == expected
        assert {each.key: each for each in (await raw.run(Read("", AFTER_ALL_KEYS))).records} == model.records

        await disturb(draw, direct, raw)
    usage = direct.restored.machine.query(v1.StoreUsageV1())
    assert usage == direct.replayed.machine.query(v1.StoreUsageV1())


async def disturb(draw, direct, raw):
    key, lease = draw.choice(KEYS), draw.choice(LEASES)
    match draw.randrange(10):
        case 0:
            await direct.propose(commit(*(put(each, ttl=0.5) for each in draw.sample(KEYS, 4))))
        case 1:
            await outcome_of(direct.propose(commit(v1.AddV1(key, 1))))
        case 2 | 3:
            await outcome_of(raw.grant(draw.choice([2, 8]), lease))
        case 4:
            await outcome_of(draw.choice([raw.renew, raw.revoke])(lease))
        case 5:
            direct.restored.restore(direct.restored.saved())
    seconds, elects = draw.choice([0.01, 0.01, 0.3, 0.7, 0.7, 9]), draw.random() < 0.05
    for driver in direct.both:
        driver.term += elects
        driver.advance(seconds)
    assert direct.restored.machine == direct.replayed.machine
    assert direct.restored.machine.next_expiry() == direct.replayed.machine.next_expiry()
