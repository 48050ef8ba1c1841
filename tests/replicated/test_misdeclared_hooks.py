"""A method that has a hook's name is that hook, or the machine is refused."""

import functools
import types
from contextlib import nullcontext
from typing import NoReturn

import pytest
import trio

import trio_raft
from tests.simulation.simulated import Counter
from trio_raft.store import StoreMachine, use_store
from trio_raft.testing import NodeFailed, check_machine

PRELUDE = """
import functools, trio_raft
def traced(method):
    return functools.wraps(method)(lambda *arguments: method(*arguments))
def timed(method):
    @functools.wraps(method)
    def wrapper(self, command):
        if not self.is_open:
            raise trio_raft.Rejected("closed")
        result = method(self, command)
        print("done")
        return result
    return wrapper
class App(trio_raft.Replicated):
    @trio_raft.command
    def add(self, amount: int) -> None: ...
    """


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("method", "cure"),
    [
        ("async def check(self, command): ...", "plain def check"),
        ("@traced\n    async def check(self, command): ...", "plain def check"),
        ("def check(self, command): yield", "plain def check"),
        ("def check(self): ...", r"check\(self, command\)"),
        ("def check(self, command) -> str | None: ...", "raising Rejected"),
        ("@timed\n    @traced\n    def check(self, command) -> list[str]: ...", "raising Rejected"),
        ("@timed\n    def check(self, command): yield", "plain def check"),
        ("def switch_version(self, committed): ...", r"switch_version\(self, entry\)"),
        ("async def switch_version(self, entry): ...", "plain def switch_version"),
        ("def node_closed(self, reason): ...", r"node_closed\(self\)"),
        ("def status_figures(self): ...", r"status_figures\(self, time\)"),
        ("def expire(self, time): ...", "defines expire but not next_expiry"),
        ("def next_expiry(self): ...", "defines next_expiry but not expire"),
        ("def next_expiry(self): ...\n    async def expire(self, time): ...", "plain def expire"),
        ("def next_expiry(self): ...\n    def expire(self, key, lifetime): ...", r"expire\(self, time\)"),
        ("def next_expiry(self, key): ...\n    def expire(self, time): ...", r"next_expiry\(self\)"),
    ],
)
async def test_a_misdeclared_hook_is_refused_before_any_file_is_made(load, config, method, cure):
    app = load(PRELUDE + method)
    with pytest.raises(trio_raft.ConfigurationError, match=cure):
        async with trio_raft.open_node(config, app()):
            pytest.fail("it has started")
    assert not config.data_directory.exists()
    with pytest.raises(trio_raft.ConfigurationError, match=cure):
        check_machine(app, [app.add(1)])


@pytest.mark.parametrize("member", [0, property(lambda _: 1 / 0)])
async def test_the_simulator_refuses_a_hook_that_is_no_method(raft_cluster, member):
    with pytest.raises(NodeFailed, match=r"Own\.check has the name of a hook"):
        async with raft_cluster(type("Own", (Counter,), {"check": member})):
            pytest.fail("it has started")


async def test_an_instance_may_have_attributes_of_these_names(raft_cluster):
    class Own(Counter):
        def __init__(self):
            super().__init__()
            self.check = self.query = self.expire = self.next_expiry = self.node_closed = 0

    async with raft_cluster(Own, size=1) as cluster:
        assert [await cluster.client().propose(1) for _ in range(7)] == list(range(1, 8))


async def test_a_check_may_declare_that_it_always_refuses(raft_cluster):
    class Frozen(Counter):
        def check(self, command) -> NoReturn:
            raise trio_raft.Rejected("read-only")

    async with raft_cluster(Frozen, size=1) as cluster:
        with pytest.raises(trio_raft.Rejected, match="read-only"):
            await cluster.client().propose(1)


@pytest.mark.parametrize("is_beside_store", [False, True])
@pytest.mark.parametrize(
    "method",
    [
        "def check(self, command): return abs(command.amount).__eq__(command.amount)",
        "def check(self, command) -> bool: return command.amount >= 0",
        "def check(self, command) -> 'bool | None': return False if command.amount < 0 else None",
        "def check(self, command) -> bool: return 'x' * (command.amount + 1) and True",
        "def check(self, command) -> bool: return command.amount + 1",
        "def check(self, command) -> bool: return {0: True, 1: True}.get(command.amount)",
        "def check(self, command) -> None | bool | ValueError: return [] if command.amount < 0 else None",
        "@traced\n    def check(self, command) -> 'bool': return 'x' * (command.amount + 1)",
        "def check(self, command) -> Any: return command.amount >= 0 and command.amount",
        "@traced\n    def check(self, command): return not command.amount < 0",
        "def check(self, command) -> Exception | None: return trio_raft.Rejected() if command.amount < 0 else None",
    ],
)
async def test_the_result_of_check_counts_as_it_is_declared(load, raft_cluster, method, is_beside_store):
    app = load("from typing import Any" + PRELUDE + method)
    async with raft_cluster((lambda: StoreMachine(app())) if is_beside_store else app, size=1) as cluster:
        node = await cluster.wait_leader()
        async with use_store(node) if is_beside_store else nullcontext(node) as caller:
            await caller.propose(app.add(0))
            await caller.propose(app.add(1))
            with pytest.raises(trio_raft.Rejected):
                await caller.propose(app.add(-1))


async def test_a_check_that_forgets_to_return_true_is_told_so(raft_cluster):
    class Forgetful(Counter):
        def check(self, command) -> bool:
            return False if command < 0 else None

    async with raft_cluster(Forgetful, size=1) as cluster:
        with pytest.raises(trio_raft.Rejected, match="returned None instead of True"):
            await cluster.client().propose(1)


def traced(method):
    return functools.wraps(method)(lambda *arguments: method(*arguments))  # noqa: PLW0108


def require(is_valid):
    if not is_valid:
        raise trio_raft.Rejected("negative")


def raising(method):
    @functools.wraps(method)
    def wrapper(self, command):
        if method(self, command) is False:
            raise trio_raft.Rejected("negative")

    return wrapper


def raising_and_returning(method):
    @functools.wraps(method)
    def wrapper(*arguments):
        is_valid = method(*arguments)
        require(is_valid)
        return is_valid

    return wrapper


def raising_in_a_helper(method):
    @functools.wraps(method)
    def wrapper(*arguments):
        return require(method(*arguments))

    return wrapper


class Raising:
    def __init__(self, method):
        functools.update_wrapper(self, method)

    def __get__(self, machine, _owner):
        return self if machine is None else types.MethodType(self, machine)

    def __call__(self, machine, command):
        require(self.__wrapped__(machine, command))


@pytest.mark.slow
@pytest.mark.parametrize(
    "decorate",
    [raising, raising_and_returning, raising_in_a_helper, Raising, lambda method: traced(raising(traced(method)))],
)
@pytest.mark.parametrize("verdict", [bool, bool | str])
async def test_a_decorator_may_turn_a_verdict_into_rejected(raft_cluster, decorate, verdict):
    class Own(Counter):
        @decorate
        def check(self, command) -> verdict:
            return command > 0

    await check_refuses_only_negative(raft_cluster, Own)


async def test_a_decorator_may_run_a_check_that_yields_its_objections(raft_cluster):
    def objecting(method):
        @functools.wraps(method)
        def wrapper(self, command):
            for objection in method(self, command):
                raise trio_raft.Rejected(objection)

        return wrapper

    class Own(Counter):
        @objecting
        def check(self, command):
            if command < 0:
                yield "negative"

    await check_refuses_only_negative(raft_cluster, Own)


async def check_refuses_only_negative(raft_cluster, machine):
    async with raft_cluster(machine, size=1) as cluster:
        node = await cluster.wait_leader()
        with pytest.raises(trio_raft.Rejected, match="negative"):
            await node.propose(-1)
        assert await node.propose(2) == 2


async def test_hooks_may_be_decorated_and_name_their_parameters_freely(raft_cluster):
    class Own(Counter):
        @traced
        def check(self, amount: str):
            def is_negative():
                return amount < 0

            if is_negative():
                raise trio_raft.Rejected("negative")

        def next_expiry(self):
            return 0 if self.total else None

        def expire(self, now: str) -> int:
            self.total = 0
            return 1

        def status_figures(self, now):
            yield trio_raft.Figure("answer", 42)

    async with raft_cluster(Own, size=1) as cluster:
        node = await cluster.wait_leader()
        assert [await node.propose(1), await node.propose(1)] == [1, 1]
        with pytest.raises(trio_raft.Rejected, match="negative"):
            await node.propose(-1)
        await trio.sleep(2)
        assert [each.value for each in (await node.status()).figures] == [42]
