"""A call that fails, times out or is cancelled frees its arguments without the cycle collector.

An error refers to the frames that it has passed, and those hold the arguments.  So one variable that refers back to the
error keeps them until the next collection, which ``serve`` makes rarely.  Members and clients share this process.
"""

import asyncio
import gc
import inspect
import re
import sqlite3
import sys
import threading
import time
import uuid
from contextlib import AsyncExitStack, suppress

import pytest
import trio
import trio.testing

import trio_raft
from tests.etcd.test_http import post, site, until
from tests.store.conftest import prompt_founders
from tests.support.ports import held_ports
from trio_raft import MethodFailed, NoLeader, NotYet, OutcomeUnknown, ProposalDropped, Rejected, aio, store, sync
from trio_raft.store import Conflict, StoreFull

pytestmark = pytest.mark.real_clock

__all__ = ["prompt_founders", "site"]

SIZE = 100_000
BRIEFLY = 0.05
PATIENCE = 10
IMPATIENT = trio_raft.Timeouts(
    heartbeat_timeout=0.1,
    election_timeout=0.1,
    disk_stall_timeout=0.3,
    request_timeout=0.3,
    dial_timeout=0.1,
    replication_stall_timeout=0.3,
)

may_apply = threading.Event()


class Methods:
    """What the class and the database have in common."""

    def act(self, how):
        if how.endswith(" with a cause"):
            try:
                raise KeyError(how)
            except KeyError:
                self.act(how.removesuffix(" with a cause"))
        if how == "reject":
            raise Rejected("no")
        if how == "fail":
            raise KeyError(how)
        if how == "wait":
            raise NotYet("never")
        if how == "hang":
            may_apply.wait(PATIENCE)
        if how.startswith(("insert", "select")):
            self.db.execute(how).fetchall()
        return object() if how == "return nonsense" else 0


class Class(Methods, trio_raft.Replicated):
    @trio_raft.command
    def write(self, how: str, value: bytes) -> int:
        return self.act(how)

    @trio_raft.query
    def ask(self, how: str, value: bytes) -> int:
        return self.act(how)

    def check(self, command):
        if command.how.startswith("check: "):
            self.act(command.how.removeprefix("check: "))


class Database(Methods, trio_raft.ReplicatedSQLite):
    migrations = [
        "pragma foreign_keys = on",
        "create table positive (number integer primary key check (number > 0))",
        "create table child (number references positive deferrable initially deferred)",
    ]

    def connection_opened(self, db):
        db.create_collation("failing", lambda _a, _b: 1 / 0)

    @trio_raft.command
    def write(self, how: str, value: bytes) -> int:
        return self.act(how)

    @trio_raft.query
    def ask(self, how: str, value: bytes) -> int:
        return self.act(how)


class Stranger(trio_raft.Replicated):
    @trio_raft.command
    def unknown(self, value: bytes) -> None:
        pass


def write(how):
    return lambda caller, kind, value, **limit: caller.propose(kind.write(how, value), **limit)


def ask(how):
    return lambda caller, kind, value, **limit: caller.query(kind.ask(how, value), **limit)


def put(**options):
    return lambda caller, _, value, **limit: caller.put("key", value, **options, **limit)


def push(caller, _, value, **limit):
    return caller.push("queue", value, **limit)


def read(node, _, value):
    return node.read(lambda machine: machine.act("fail") + len(value))


async def submit(node, kind, value):
    ticket = await done(node.submit(kind.write("reject", value)))
    try:
        await done(ticket.wait())
    finally:
        del ticket  # It keeps its error, which leads to this frame.


def write_unknown(caller, _, value):
    return caller.propose(Stranger.unknown(value))


def write_wrong_type(caller, kind, value):
    return caller.propose(kind.write("succeed", [value]))


def put_wrong_type(caller, _, value):
    return caller.put("key", [value, object()])


CLASSES = Class, Database
STORE = (None,)

# The name, the machines, the call, and what it raises.  A call that raises TimeoutError is cancelled, or has a timeout.
WITH_LEADER = [
    ("rejected", CLASSES, write("reject"), Rejected),
    ("rejected with a cause", CLASSES, write("reject with a cause"), Rejected),
    ("rejected by check with a cause", [Class], write("check: reject with a cause"), Rejected),
    ("rejected ticket", CLASSES, submit, Rejected),
    ("unknown command", CLASSES, write_unknown, Exception),
    ("failed", CLASSES, write("fail"), MethodFailed),
    ("rejected by check", [Class], write("check: reject"), Rejected),
    ("failed in check", [Class], write("check: fail"), Exception),
    ("wrong type", CLASSES, write_wrong_type, TypeError),
    ("too large", CLASSES, write("succeed"), ValueError),
    ("constraint", [Database], write("insert into positive values (0)"), (Rejected, MethodFailed)),
    ("deferred constraint", [Database], write("insert into child values (1)"), (Rejected, MethodFailed)),
    ("forbidden SQL", [Database], write("select load_extension('x')"), MethodFailed),
    ("rolled back", [Database], write("insert or rollback into positive values (0)"), (Rejected, MethodFailed)),
    ("wrong SQL", [Database], write("insert into nowhere values (0)"), MethodFailed),
    ("wrong result", [Database], write("return nonsense"), Exception),
    ("query rejected", CLASSES, ask("reject"), Rejected),
    ("query failed", CLASSES, ask("fail"), Exception),
    ("query with wrong SQL", [Database], ask("select * from nowhere"), (sqlite3.Error, MethodFailed, ValueError)),
    ("query waits", CLASSES, ask("wait"), TimeoutError),
    ("query waits with a cause", CLASSES, ask("wait with a cause"), TimeoutError),
    ("collation fails", [Database], ask("select 'a' union all select 'b' order by 1 collate failing"), Exception),
    ("query writes", [Database], ask("insert into positive values (1)"), Exception),
    ("query hangs", [Database], ask("hang"), TimeoutError),
    ("read failed", CLASSES, read, KeyError),
    ("write hangs", [Database], write("hang"), TimeoutError),
    ("full", STORE, put(), StoreFull),
    ("full queue", STORE, push, StoreFull),
    ("conflict", STORE, put(expect=None), Conflict),
    ("wrong type", STORE, put_wrong_type, TypeError),
    ("too large", STORE, put(), ValueError),
]
WITHOUT_LEADER = [
    ("write", [Class], write("succeed"), NoLeader),
    ("write waits", [Class], write("succeed"), TimeoutError),
    ("query", [Class], ask("succeed"), NoLeader),
    ("query waits", [Class], ask("succeed"), TimeoutError),
    ("put", STORE, put(), NoLeader),
    ("put waits", STORE, put(), TimeoutError),
]


class OnTrio:
    open_node = staticmethod(trio_raft.open_node)
    open_client = staticmethod(trio_raft.open_client)
    stores = store
    sleep = staticmethod(trio.sleep)

    def run(self, function):
        trio.run(function)

    async def call_briefly(self, call, *arguments):
        with trio.move_on_after(BRIEFLY):
            return await call(*arguments)
        raise TimeoutError


class OnAsyncio:
    open_node = staticmethod(aio.open_node)
    open_client = staticmethod(aio.open_client)
    stores = aio
    sleep = staticmethod(asyncio.sleep)

    def run(self, function):
        asyncio.run(function())

    async def call_briefly(self, call, *arguments):
        async with asyncio.timeout(BRIEFLY):
            return await call(*arguments)


class Plain:
    open_node = staticmethod(sync.open_node)
    open_client = trio_raft.SyncClient
    stores = sync
    sleep = staticmethod(time.sleep)

    def run(self, function):
        with pytest.raises(StopIteration):
            function().send(None)  # Nothing in it suspends.

    async def call_briefly(self, call, *arguments):
        return call(*arguments, timeout=BRIEFLY)


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def enter(stack, manager):
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


async def open_callers(stack, style, kind, directory, *, has_leader):
    """Open a cluster of two, and use it.  Returns each way to call it, by name."""
    ports = stack.enter_context(held_ports(2))
    members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports)}
    timeouts = trio_raft.Timeouts() if has_leader else IMPATIENT

    def open_member(name):
        settings = {"members": members, "data_directory": directory / name, "timeouts": timeouts, "max_clients": 5}
        config = trio_raft.Config(node_id=name, cluster_id="freed", **settings)
        if kind is None:
            return style.stores.open_store(config)
        return style.open_node(config, Database(directory / f"{name}.db") if kind is Database else Class())

    callers = {"n0": await enter(stack, open_member("n0"))}
    if kind is None:
        callers["client"] = await enter(stack, style.stores.connect_store(members, "freed", timeouts=timeouts))
    else:
        callers["client"] = await enter(stack, style.open_client(members, "freed", kind, timeouts=timeouts))
        callers["session on n0"] = await enter(stack, callers["n0"].session())
    async with AsyncExitStack() as second:
        other = await enter(stack if has_leader else second, open_member("n1"))
        for caller in callers.values():
            await write_once(caller, kind)
    if not has_leader:
        await done(style.sleep(4 * IMPATIENT.heartbeat_timeout))
        return callers
    callers["n1"] = other
    if kind is None:
        await done(other.set_quota(SIZE // 2))
    else:
        callers["session on n1"] = await enter(stack, other.session())
    return callers


async def write_once(caller, kind):
    call = put() if kind is None else write("succeed")
    for _ in range(50):
        with suppress(NoLeader, OutcomeUnknown, ProposalDropped):
            return await done(call(caller, kind, b""))
    pytest.fail("no leader was elected")


def can_make(place, name, call):
    if call in (read, submit):
        return place in ("n0", "n1")
    return not (name.startswith("query") and place.startswith("session"))


async def is_freed(style, label, call, caller, kind, expected):
    """Make a call fail.  Returns whether everything but this function has let go of its argument."""
    value = f"<<{label}>>".encode().ljust(50 * SIZE if "too large" in label else SIZE)
    references = sys.getrefcount(value)
    may_apply.clear()
    try:
        if expected is TimeoutError:
            await style.call_briefly(call, caller, kind, value)
        else:
            await done(call(caller, kind, value))
    except expected:
        pass
    else:
        pytest.fail(f"{label}: nothing was raised")
    finally:
        may_apply.set()
    for _ in range(100):  # Another thread may still be ending the call.
        if sys.getrefcount(value) == references:
            return True
        await done(style.sleep(0.01))
    return False


def labels_in_garbage():
    """Collect, and return the labels of the large values, or copies of them, that only a collection would release."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    labels = set()
    parts = gc.get_referents(*gc.garbage)
    while parts:
        part = parts.pop()
        if type(part) in (tuple, dict) and not gc.is_tracked(part):
            parts += gc.get_referents(part)
        elif type(part) in (bytes, bytearray) and len(part) >= SIZE // 10:
            labels.update(label.decode() for label in re.findall(rb"<<([\w ,]+)>>", part))
    gc.garbage.clear()
    gc.collect()
    return labels


@pytest.fixture
def without_collector():
    gc.collect()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.gate_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("style", [OnTrio(), OnAsyncio(), Plain()], ids=["trio", "asyncio", "plain"])
@pytest.mark.parametrize(
    ("kind", "has_leader"),
    [(Class, True), (Database, True), (None, True), (Class, False), (None, False)],
    ids=["class", "database", "store", "class without leader", "store without leader"],
)
@pytest.mark.usefixtures("without_collector", "prompt_founders")
def test_failed_calls_free_their_arguments(style, kind, has_leader, tmp_path):
    """Neither the caller's value nor a member's copy of it waits for the collector."""
    kept = []
    in_garbage = set()
    mark = uuid.uuid4().hex  # A thread may keep the nodes of an earlier test until after this one has begun.

    async def main():
        async with AsyncExitStack() as stack:
            callers = await open_callers(stack, style, kind, tmp_path, has_leader=has_leader)
            for name, kinds, call, expected in WITH_LEADER if has_leader else WITHOUT_LEADER:
                for place, caller in callers.items():
                    if kind not in kinds or not can_make(place, name, call):
                        continue
                    label = f"{name}, {place}, {mark}"
                    if not await is_freed(style, label, call, caller, kind, expected):
                        kept.append(label)
            in_garbage.update(each for each in labels_in_garbage() if each.endswith(mark))

    style.run(main)
    assert (kept, sorted(in_garbage)) == ([], [])


UPLOAD = post("/echo", b"<<upload>>" * SIZE)
CHUNKS = b"POST /echo HTTP/1.1\r\nHost: 127.0.0.1\r\nTransfer-Encoding: chunked\r\n\r\n"
CHUNK = b"%x\r\n%s\r\n" % (SIZE, b"<<upload>>" * (SIZE // 10))
UPLOADS = {
    "cut off": UPLOAD[:-1],
    "cut off in a chunk": CHUNKS + CHUNK[:-10],
    "malformed": CHUNKS + CHUNK + b"nonsense\r\n",
    "too large": CHUNKS + CHUNK * 40,
    "unanswered": post("/slow", b"<<upload>>" * SIZE),
}


@pytest.mark.parametrize("sent", UPLOADS.values(), ids=UPLOADS)
@pytest.mark.usefixtures("without_collector")
async def test_the_gateway_frees_a_request_that_it_gets_in_part(site, mock_clock, sent):
    mock_clock.rate = 1  # The gateway waits a while before it gives up on a half-closed connection.
    client = await site.connect(sent)
    await client.stream.send_eof()
    await client.rest()
    await until(lambda: not site.server.connections.open)
    await trio.testing.wait_all_tasks_blocked()
    site.asked.clear()
    site.ends.clear()  # These would keep the conversation, and so hide its cycles.
    assert "upload" not in labels_in_garbage()
