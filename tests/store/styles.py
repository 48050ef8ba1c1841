"""Runs a test that is written once on Trio, on asyncio and in plain Python: as a member, as a client, and
on a ``MemoryStore``.

A test is a coroutine function that calls the store as on Trio.  For all else that waits, it uses its ``style``.  The
adapters name no call of the store, so a new call needs only its test.

The gate runs most tests in a sample of these variants, which has each style and each role.
"""

import asyncio
import contextvars
import functools
import inspect
import itertools
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager, nullcontext

import outcome
import pytest
import trio
from anyio.from_thread import start_blocking_portal

import trio_raft.store
from tests.support.ports import held_ports
from trio_raft import Config, Timeouts, aio, sync

PATIENCE = 30
"""Seconds after which a test has failed."""

ROLES = "member", "client"


@contextmanager
def place_for(role, directory):
    """A store of one: the settings for its member, or the address of a member that runs."""
    with held_ports() as [port]:
        config = Config(
            node_id="n1",
            cluster_id="store",
            members={"n1": (address := f"127.0.0.1:{port}")},
            data_directory=directory,
            max_clients=9,
            timeouts=Timeouts(heartbeat_timeout=0.1),  # It elects itself sooner.
        )
        with sync.open_store(config) if role == "client" else nullcontext():
            yield address if role == "client" else config


class Style:
    """Each style adds these:

    * ``sleep(seconds)``;
    * ``timeout(seconds)``, a block that raises TimeoutError, and ``expire``, which ends its time now;
    * ``tasks()``, a block that gives a function like ``nursery.start_soon``.
    """

    def open(self, place):
        return self.package.connect_store(place) if isinstance(place, str) else self.package.open_store(place)

    async def wait_until(self, condition):
        while not await condition():
            await self.sleep(0.005)

    @contextmanager
    def keep_open(self, opening):
        """Yields the store, and a function that runs a coroutine function where that store can be used."""
        with start_blocking_portal(self.name) as portal, portal.wrap_async_context_manager(opening) as store:
            # The failures of pytest are no Exceptions, so they would end the event loop.
            yield store, lambda function: portal.call(outcome.acapture, function).unwrap()


class OnTrio(Style):
    name, package = "trio", trio_raft.store
    sleep = staticmethod(trio.sleep)

    def is_cancelled(self):
        return trio.current_effective_deadline() < trio.current_time()

    @asynccontextmanager
    async def timeout(self, seconds):
        with trio.move_on_after(seconds) as scope:
            yield scope
        if scope.cancelled_caught:
            raise TimeoutError

    def expire(self, timeout):
        timeout.cancel()

    @asynccontextmanager
    async def tasks(self):
        async with trio.open_nursery() as nursery:
            yield nursery.start_soon


class OnAsyncio(Style):
    name, package = "asyncio", aio
    sleep = staticmethod(asyncio.sleep)
    timeout = staticmethod(asyncio.timeout)

    def is_cancelled(self):
        return asyncio.current_task().cancelling() > 0

    def expire(self, timeout):
        timeout.reschedule(0)

    @asynccontextmanager
    async def tasks(self):
        async with asyncio.TaskGroup() as group:
            yield lambda function, *arguments: group.create_task(function(*arguments))


_deadline = contextvars.ContextVar("deadline")


def _seconds_left():
    return max(0, _deadline.get() - time.monotonic())


class InPlainPython(Style):
    """Its coroutines never suspend.  A task is a thread, and the rest of a timeout is each call's ``timeout``."""

    name, package = "plain", sync

    def open(self, place):
        return _Blocking(super().open(place))

    @contextmanager
    def keep_open(self, opening):
        with opening.inner:
            yield opening, _run

    async def sleep(self, seconds):
        time.sleep(min(seconds, _seconds_left()))  # noqa: ASYNC251
        if not _seconds_left():
            raise TimeoutError

    @asynccontextmanager
    async def timeout(self, seconds):
        token = _deadline.set(time.monotonic() + seconds)
        try:
            yield
        finally:
            _deadline.reset(token)

    def expire(self, timeout):
        _deadline.set(0)

    @asynccontextmanager
    async def tasks(self):
        def start(function, *arguments):
            started.append(pool.submit(contextvars.copy_context().run, _run, function, *arguments))

        started = []
        with ThreadPoolExecutor(100) as pool:
            yield start
        for each in started:
            each.result()


def _run(function, *arguments):
    try:
        function(*arguments).send(None)
    except StopIteration:
        return
    raise AssertionError("plain Python has no event loop: wait with the functions of the style")


class _Blocking:
    """A store, block or watch of ``trio_raft.sync``, with the interface of the other two styles."""

    def __init__(self, inner):
        self.inner = inner

    def __getattr__(self, name):
        found = getattr(self.inner, name)
        if not callable(found):
            return found

        def call(*arguments, **keywords):
            result = found(*arguments, **keywords, timeout=_seconds_left())
            return _Blocking(result) if isinstance(result, AbstractContextManager | sync.Watch) else result

        async def awaited(*arguments, **keywords):
            return call(*arguments, **keywords)

        return awaited if inspect.iscoroutinefunction(getattr(aio.Store, name)) else call

    async def __aenter__(self):
        entered = self.inner.__enter__()
        return self if isinstance(entered, sync.Store) else entered

    async def __aexit__(self, *error):
        return self.inner.__exit__(*error)

    async def __anext__(self):
        assert self.inner._timeout is not None
        self.inner._timeout = _seconds_left()  # A program can set it only when it makes the watch.
        return next(self.inner)


TRIO, ASYNCIO, PLAIN = OnTrio(), OnAsyncio(), InPlainPython()


def sample(name, styles, roles):
    """Pairs with each style and each role.  The name decides which, so that tests differ."""
    shift = zlib.crc32(name.encode())
    steps = range(max(len(styles), len(roles)))
    return {(styles[step % len(styles)], roles[(step + shift) % len(roles)]) for step in steps}


def in_styles(*styles, is_sampled=True):
    """Run a test in these styles and all roles.  It may ask for ``style``, and needs the fixture ``variant``."""

    def decorate(test):
        wanted = inspect.signature(test).parameters
        roles = [*ROLES, "memory"]
        cases = []
        for style, role in itertools.product(styles, roles):
            is_in_gate = not is_sampled or (style, role) in sample(test.__name__, styles, roles)
            marks = [] if is_in_gate else [pytest.mark.soak]
            cases.append(pytest.param(style, role, id=f"{style.name}-{role}", marks=marks))

        @pytest.mark.parametrize(("style", "role"), cases)
        @functools.wraps(test)
        def run_test(**fixtures):
            async def bounded():
                async with fixtures["style"].timeout(PATIENCE):
                    await test(**{name: fixtures[name] for name in wanted})

            fixtures["variant"][1](bounded)

        names = dict.fromkeys([*wanted, "style", "variant"])
        run_test.__signature__ = inspect.Signature(
            [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY) for name in names]
        )
        return run_test

    return decorate


in_every_style = in_styles(TRIO, ASYNCIO, PLAIN)
in_every_variant = in_styles(TRIO, ASYNCIO, PLAIN, is_sampled=False)
"""For a test whose course depends on both the style and the role, as that of a cancel does."""
