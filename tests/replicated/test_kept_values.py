"""A start refuses a class that plainly keeps the host's time, a random value or a set's order, and no other class."""

import dataclasses
import inspect
import logging
import random
import secrets
import sys
import textwrap
import time
import uuid
from datetime import UTC, date, datetime

import attrs
import pydantic
import pytest

import trio_raft
from trio_raft import ConfigurationError, Rejected, Replicated, command
from trio_raft._classes.host import ClassHost
from trio_raft.store import StoreMachine
from trio_raft.testing import MachineCheckFailed, check_machine

pytestmark = pytest.mark.real_clock

log = logging.getLogger("shop")
GAUGES = {}


@dataclasses.dataclass
class Order:
    note: str = dataclasses.field(default="", kw_only=True)
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


@attrs.define
class Visit:
    at: datetime = attrs.field(factory=lambda: datetime.now(UTC))  # Visits


class Token(pydantic.BaseModel):
    text: str = pydantic.Field(default_factory=secrets.token_hex)


def now():
    return time.time()  # ThroughHelpers


class Shop(Replicated):
    last: float = 0.0
    free: set[str] = {"a", "b"}
    numbers: set[int] = {1, 2}
    names: list[str] = []
    counts: dict[str, int] = {}
    orders: list[Order] = []


# The comment on each faulty line names the class that must be refused for it.
class Stamps(Shop):
    @command
    def run(self) -> None:
        self.last = time.time()  # Stamps


class ThroughHelpers(Shop):
    @command
    def run(self) -> None:
        self._stamp()

    def _stamp(self):
        moment = now() + 60
        self.counts["due"] = int(moment)


class Decides(Shop):
    @command
    def run(self) -> None:
        if date.today().day > 25:  # Decides
            raise Rejected("closed")


class Expires(Shop):
    @command
    def run(self) -> None:
        pass

    def next_expiry(self):
        return None

    def expire(self, _time):
        self.names.append(time.strftime("%H"))  # Expires


class Publishes(Shop):
    @command
    def run(self) -> None:
        self.publish("sales", {"at": time.time_ns()})  # Publishes


class Orders(Shop):
    @command
    def run(self) -> None:
        order = Order(note="new")  # Orders
        self.orders.append(order)


class Visits(Shop):
    @command
    def run(self) -> Visit:
        return Visit()


class Tokens(Shop):
    @command
    def run(self) -> Token:
        return Token()  # Tokens


class Draws(Shop):
    @command
    def run(self) -> int:
        return random.randint(1, 6)  # Draws


class Pops(Shop):
    @command
    def run(self) -> None:
        self.names.append(self.free.pop())  # Pops


class Lists(Shop):
    @command
    def run(self) -> str:
        return list(self.free)[0]  # noqa: RUF015  # Lists


class Copies(Shop):
    @command
    def run(self) -> None:
        for name in self.free:  # Copies
            self.names.append(name)


REPLACEMENTS = {
    Stamps: "self.entry.time;",
    ThroughHelpers: "self.entry.time;",
    Decides: "datetime.fromtimestamp(self.entry.time, UTC).date()",
    Expires: "datetime.fromtimestamp(self.entry.time, UTC).strftime()",
    Publishes: "int(self.entry.time * 1e9)",
    Orders: "self.entry.uuid();",
    Visits: "datetime.fromtimestamp(self.entry.time, UTC);",
    Tokens: "self.entry.uuid().hex",
    Draws: "self.entry.random",
    Pops: "sorted() or min()",
    Lists: "sorted() or min()",
    Copies: "sorted() or min()",
}


async def start(config, machine):
    async with trio_raft.open_node(config, machine) as node:
        await node.wait_leader()


@pytest.mark.parametrize("cls", REPLACEMENTS)
async def test_the_refusal_names_the_line_and_the_replacement(config, cls):
    lines, _ = inspect.getsourcelines(inspect.getmodule(cls))
    [number] = [number for number, line in enumerate(lines, 1) if line.endswith(f"# {cls.__name__}\n")]
    with pytest.raises(ConfigurationError) as refusal:
        await start(config, cls())
    found, advice = str(refusal.value).split(". ")
    assert f"{cls.__name__}.{'expire' if cls is Expires else 'run'} keeps" in found
    assert f"{__file__}:{number}," in found
    assert advice.startswith(f"Use {REPLACEMENTS[cls]}")


async def test_a_class_beside_the_store_and_a_test_get_the_refusal_too(config):
    with pytest.raises(ConfigurationError, match=r"Stamps\.run keeps the host's time"):
        await start(config, StoreMachine(Stamps()))
    with pytest.raises(ConfigurationError, match=r"Stamps\.run keeps the host's time"):
        check_machine(Stamps, [Stamps.run()])


class Correct(Shop):
    @command
    def measure(self) -> None:
        began = time.perf_counter()
        self.last = self.entry.time
        GAUGES["last sale"] = time.time()
        if time.perf_counter() - began > 0.1 or random.random() < 0.01:
            log.info("sale %s took %f s", uuid.uuid4(), time.perf_counter() - began)

    @command
    def log_an_event(self, name: str) -> dict[str, float]:
        event = {"name": name, "at": time.time()}
        self.names.append(event["name"])
        shown = self.names[:]
        shown.append(time.strftime("%H"))
        times = {"at": time.time()}
        times["at"] = self.entry.time
        return times

    @command
    def replace_defaults(self) -> None:
        self.orders.append(Order(self.entry.uuid()))
        order = self._new_order()
        order.id = self.entry.uuid()
        self.orders.append(order)

    def _new_order(self):
        return Order()

    @command
    def draw_with_a_seed(self) -> float:
        self._seed()
        return random.random()

    def _seed(self):
        random.seed(self.entry.index)

    @command
    def draw_from_the_entry(self) -> str:
        random = self.entry.random
        return time.strftime("%H", time.gmtime(random.random()))

    @command
    def sort_later(self) -> list[str]:
        names = self._free()
        names.sort()
        return names

    def _free(self):
        return list(self.free)

    @command
    def drain(self) -> None:
        while self.free:
            self._count_one()

    def _count_one(self):
        self.counts[self.free.pop()] += 1

    @command
    def search(self, name: str) -> str:
        self.names = [each for each in self.free if each == name]
        return next(each for each in self.free if each.lower() in name)

    @command
    def ignore_the_order(self) -> int:
        self.free = set(list(self.free))  # noqa: C414
        self.free.update(list(self.free))
        return sum(len(each) for each in self.free)

    @command
    def is_complete(self) -> bool:
        missing = [each for each in self.free if each not in self.names]
        return not missing

    @command
    def take_the_last(self) -> str:
        return next(iter(self.free)) if len(self.free) == 1 else ""

    @command
    def list_integers(self) -> list[int]:
        return list(self.numbers)


class CorrectedBehindAVersion(Shop):
    state_version = 2

    @command
    def run(self) -> None:
        if self.entry.version < 2:
            self.last = time.time()
        else:
            self.last = self.entry.time


class LeavesItOut(Stamps):
    def state_digest(self):
        return self.names


class Allowed(Stamps):
    allows_host_values = True


@pytest.mark.parametrize("cls", [Correct, CorrectedBehindAVersion, LeavesItOut, Allowed])
async def test_a_correct_or_doubtful_class_starts(config, cls):
    await start(config, cls())


class Doubtful(Shop):
    @command
    def run(self, at: float | None = None) -> None:
        self.last = at or time.time()


@pytest.mark.parametrize("cls", [Doubtful, Allowed])
def test_check_machine_finds_what_the_start_lets_pass(cls):
    with pytest.raises(MachineCheckFailed, match="uses a clock"):
        check_machine(cls, [cls.run()])


class Corrected(Shop):
    @command
    def run(self) -> None:
        self.last = self.entry.time


async def test_a_single_node_that_was_stopped_gracefully_takes_the_corrected_class(config):
    async with trio_raft.open_node(config, Allowed()) as node:
        await node.wait_leader()
        await node.propose(Allowed.run())
        stored = await node.read(lambda shop: shop.last)
    async with trio_raft.open_node(config, Corrected()) as node:
        await node.wait_leader()
        assert await node.read(lambda shop: shop.last) == stored


PROGRAM = """
{imports}
import logging, trio_raft
COUNT = "select count(*) from t"
PURGE = "with old as (select 1) delete from t"
class App(trio_raft.{base}):
    {state}
    @trio_raft.command
    def run(self) -> Any:
{body}
"""


@pytest.fixture
def check_source(load):
    """Checks a class with this command as a start does.  It is a database if the command uses one."""

    def check(body, imports="import time, uuid", others=()):
        is_database = "self.db" in body
        source = PROGRAM.format(
            imports=f"{imports}\nfrom typing import Any",
            base="ReplicatedSQLite" if is_database else "Replicated",
            state="migrations = ['create table t (n)']" if is_database else "free: set[str] = set()",
            body=textwrap.indent(body, " " * 8),
        )
        app = load(source, others)
        host = (app(":memory:") if is_database else app())._raft_host()
        ClassHost.require_choices(host)  # A database heeds the same findings, but only while its log has calls.

    return check


@pytest.mark.parametrize(
    "body",
    [
        "self.publish('free', list(self.free))",
        "names = [each.upper() for each in self.free]\nself.publish('free', {'names': names, 'at': self.entry.time})",
        "self.publish('free', message=', '.join(self.free))",
        "if time.time() > 1: logging.info('%s', self.db.execute('select count(*) from t').fetchone())",
        "if time.time() > 1:\n    [[count]] = self.db.execute(COUNT)\n    logging.info('%s', count)",
        "if time.time() > 1: print(self.db.execute(f'WITH a AS ({COUNT}) SELECT * FROM a').fetchall())",
    ],
)
def test_a_message_may_have_any_order_and_a_clock_may_decide_about_a_logged_select(check_source, body):
    check_source(body)


@pytest.mark.parametrize(
    "body",
    [
        "self.publish('winner', self.free.pop())",
        "self.publish('winner', next(iter(self.free)))",
        "self.publish('winners', {'all': list(self.free), 'first': list(self.free)[:3]})",
        "self.publish('free', [list(self.free), time.time()])",
        "names = list(self.free)\nself.publish('free', names)\nreturn names",
        "if time.time() > 1: self.publish('free', sorted(self.free))",
        "if time.time() > 1: print(self.db.execute('delete from t returning n').fetchall())",
        "if time.time() > 1: self.db.execute(PURGE)",
        "if time.time() > 1: print(self.db.execute('select random()').fetchone())",
        "if time.time() > 1: self.db.execute('insert into t values (?)', self.db.execute(COUNT).fetchone())",
        "if time.time() > 1: return self.db.execute(COUNT).fetchone()",
        "count = 0\nif time.time() > 1: [[count]] = self.db.execute(COUNT)\nreturn count",
    ],
)
def test_their_wrong_mirror_images_are_refused(check_source, body):
    with pytest.raises(ConfigurationError, match=r"App\.run keeps"):
        check_source(body)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="these versions of UUID need Python 3.14")
@pytest.mark.parametrize("version", [6, 7])
def test_a_uuid_from_the_hosts_clock_is_refused_unless_it_is_only_logged(check_source, version):
    check_source(f"logging.info('%s', uuid.uuid{version}())\nreturn str(uuid.uuid5(uuid.NAMESPACE_URL, 'a'))")
    with pytest.raises(ConfigurationError, match=r"Use self\.entry\.uuid\(\)"):
        check_source(f"self.free.add(uuid.uuid{version}().hex)")


needs_lazy_import = pytest.mark.skipif(sys.version_info < (3, 15), reason="lazy import needs Python 3.15")


@needs_lazy_import
@pytest.mark.parametrize(
    ("imports", "clock"),
    [
        ("lazy import time", "time.time()"),
        ("lazy import datetime as dates", "dates.datetime.now()"),
        ("lazy from datetime import datetime", "datetime.now()"),
        ("import rules", "rules.time.time()"),
        ("import rules\nlazy from rules import now", "now()"),
    ],
)
def test_a_clock_behind_a_lazy_import_is_refused(check_source, imports, clock):
    with pytest.raises(ConfigurationError, match="keeps the host's time"):
        check_source(f"return str({clock})", imports, {"rules.py": "lazy import time\ndef now(): return time.time()"})


@needs_lazy_import
def test_the_check_neither_loads_a_lazy_module_of_the_program_nor_needs_one_to_exist(check_source):
    imports = "lazy from rules import price\nlazy import pricing\nlazy from time import missing"
    check_source("return price() + pricing.tax() + missing()", imports, {"rules.py": "def price(): return 1"})
    assert "rules" not in sys.modules
