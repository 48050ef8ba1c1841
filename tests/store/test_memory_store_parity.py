"""Where a ``MemoryStore`` and a real store fail, they fail alike.  ``test_behaviour.py`` compares the rest."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import product

import attrs
import pytest
import trio

import trio_raft.store
from tests.store.styles import PATIENCE, place_for
from trio_raft import NoLeader, Rejected, StateMachine, StateMachineError, Timeouts
from trio_raft.sync import Put, connect_store, open_store
from trio_raft.testing import MemoryStore

pytestmark = pytest.mark.real_clock

MEBIBYTE = 1 << 20


def outcome_of(function, *arguments):
    try:
        function(*arguments)
    except Exception as error:
        return type(error)
    return None


def enter(block):
    with block:
        pass


# ---------------------------------------------------------------------------------------- outages

TIMEOUTS = Timeouts(heartbeat_timeout=0.1, disk_stall_timeout=1, request_timeout=1, replication_stall_timeout=1)

CALLS = {
    "get": lambda store, timeout: store.get("key", timeout=timeout),
    "push": lambda store, timeout: store.push("mail", 1, timeout=timeout),
    "wrong key": lambda store, timeout: store.put("", 1, timeout=timeout),
    "watch": lambda store, timeout: next(store.watch(timeout=timeout)),
    "lease": lambda store, timeout: enter(store.lease(timeout=timeout)),
    "lock": lambda store, timeout: enter(store.lock("printer", timeout=timeout)),
    "lock, no wait": lambda store, timeout: enter(store.lock("printer", wait=False, timeout=timeout)),
    "take": lambda store, timeout: enter(store.take("mail", timeout=timeout)),
    "take, no wait": lambda store, timeout: enter(store.take("mail", wait=False, timeout=timeout)),
    "mirror": lambda store, timeout: enter(store.mirror(timeout=min(timeout or 1.5, 1.5))),  # It would never end.
    "mirror, no wait": lambda store, timeout: enter(store.mirror(wait=False, timeout=timeout)),
    "mirror, some wait": lambda store, timeout: enter(store.mirror(wait="1h", timeout=timeout)),
}


def outcomes_in(outage, address):
    """By call, timeout and ``fail_fast``."""
    with ExitStack() as stack:
        stores = [stack.enter_context(connect_store(address, timeouts=TIMEOUTS, fail_fast=bool(n))) for n in range(2)]
        for store in stores:
            enter(store.mirror())  # It waits for the connection, whereas a call might fail by these short timeouts.
        stack.enter_context(outage())
        for store in stores:
            enter(store.mirror(wait=PATIENCE))  # Now the client knows of the outage.
        cases = list(product(CALLS, [None, 0, 0.5, PATIENCE], [False, True]))

        def run(case):
            return case, outcome_of(CALLS[case[0]], stores[case[2]], case[1])

        # Many threads could delay a call that ends at once beyond its timeout.
        slow = [case for case in cases if not case[2] and not case[0].startswith("mirror,")]
        with ThreadPoolExecutor(len(slow)) as pool:
            return dict([*pool.map(run, slow), *(run(case) for case in cases if case not in slow)])


@pytest.mark.slow
def test_each_call_raises_the_same_in_an_outage(tmp_path):
    @contextmanager
    def real_outage():
        server.close()
        yield

    with ExitStack() as server:
        real = outcomes_in(real_outage, server.enter_context(place_for("client", tmp_path)))
    with MemoryStore() as memory:
        assert outcomes_in(memory.outage, "unused:1") == real
    assert issubclass(real["push", 0.5, False], TimeoutError)
    assert (real["push", PATIENCE, False], real["push", 0.5, True]) == (NoLeader, NoLeader)


def test_no_timeout_is_waited_out_in_an_outage(raft_store):
    with raft_store.outage(), pytest.raises(TimeoutError):
        enter(raft_store.mirror(timeout="24h"))


def test_waiting_calls_end_when_an_outage_begins_if_they_fail_fast(raft_store):
    with connect_store(fail_fast=True) as store, raft_store.lock("printer"), ThreadPoolExecutor() as pool:
        watch = store.watch(after=store.put("key", 1))
        waits = [pool.submit(enter, store.lock("printer")), pool.submit(enter, store.take("mail"))]
        waits.append(pool.submit(next, watch))
        while raft_store.usage().leases < 3:
            raft_store.advance()
        with raft_store.outage():
            assert [type(each.exception(PATIENCE)) for each in waits] == [NoLeader] * 3
        assert (store.get("key").value, store.usage().leases) == (1, 1)


# ---------------------------------------------------------------------------------------- machines and limits


@dataclass
class Ask:
    what: str
    size: int = 0
    data: bytes = b""


class Odd(Rejected):
    pass


class Faulty(StateMachine[Ask, bytes]):
    due = None

    def check(self, command):
        if command.what == "fail check":
            raise KeyError

    def apply(self, entry):
        if entry.command.what == "fail later":
            self.due = entry.time + 60
        return self.query(entry.command)

    def query(self, question: Ask) -> bytes:
        if question.what in ("fail", "reject"):
            raise KeyError if question.what == "fail" else Odd
        return "text" if question.what == "wrong type" else bytes(question.size)

    def next_expiry(self):
        return self.due

    def expire(self, time):
        raise KeyError


ODD_CALLS = [
    *[("propose", Ask(what)) for what in ("fail check", "reject", "wrong type")],
    *[("query", Ask(what)) for what in ("fail", "reject", "wrong type")],
    *product(("propose", "query"), [Ask("", size * MEBIBYTE) for size in (5, 9)]),
    *product(("propose", "query"), [Ask("", data=bytes(size * MEBIBYTE)) for size in (3, 5, 9)]),
    ("commit", [Put(str(number), bytes(MEBIBYTE)) for number in range(5)]),
    ("propose", Ask("fail")),
]


def test_limits_and_errors_of_a_machine_are_the_same(tmp_path):
    def outcomes(address):
        with connect_store(address, machine=Faulty) as store:
            return [outcome_of(getattr(store, name), argument) for name, argument in ODD_CALLS]

    with place_for("member", tmp_path) as config, pytest.raises(StateMachineError):
        with open_store(attrs.evolve(config, timeouts=Timeouts()), machine=Faulty()):
            real = outcomes(config.members["n1"])
    with pytest.raises(StateMachineError), MemoryStore():
        tested = outcomes("unused:1")
    assert tested == real
    assert set(real) >= {None, Odd, TypeError, ValueError, StateMachineError}


@pytest.mark.parametrize("what", ["fail", "fail later"])
def test_a_failed_machine_stops_the_store_and_fails_the_test(what):
    with pytest.raises(StateMachineError) as caught, MemoryStore() as memory, connect_store(machine=Faulty) as store:
        with suppress(StateMachineError):
            store.propose(Ask(what))
        memory.advance("1h")
        with memory.outage():
            pass
        later = outcome_of(store.get, "key")
    assert (later, type(caught.value.__cause__)) == (NoLeader, KeyError)


@pytest.mark.gate_cases(2)
@pytest.mark.parametrize("stop", [SystemExit, KeyboardInterrupt])
@pytest.mark.parametrize("block", ["singleton", "worker"])
def test_an_exit_in_a_function_ends_the_block_of_the_store_on_trio(raft_store, stop, block):
    async def function(_):
        raise stop

    async def main():
        with trio.fail_after(PATIENCE), pytest.raises(stop):
            async with trio_raft.store.connect_store() as store, getattr(store, block)("work", function):
                await trio.sleep_forever()

    raft_store.push("work", 1)
    trio.run(main)
    assert (raft_store.holders("work"), raft_store.queue_length("work")) == ((), 1)
