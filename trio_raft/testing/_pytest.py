"""The pytest plugin: the fixtures ``raft_store``, ``raft_cluster`` and ``raft_seed``.

pytest loads it wherever trio_raft is installed.  ``raft_cluster`` needs pytest-trio, which the extra ``test``
installs.  A test with it runs on virtual time, and needs neither a marker nor a clock::

    async def test_failover(raft_cluster):
        async with raft_cluster(Counter) as cluster:
            ...

The seed is 0, or the value of ``--raft-seed``.  ``@pytest.mark.parametrize("raft_seed", range(50))`` runs a test with
50 seeds.  To move the time by hand, use ``autojump_clock`` or ``mock_clock`` as well.

House rules: a test that fails shows the command that repeats the failure.  The library is imported only when a test
uses a fixture.
"""

from __future__ import annotations

import functools
import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Never, TypeVar

import pytest

if TYPE_CHECKING:
    import trio

    from trio_raft.abc import StateMachine
    from trio_raft.testing._cluster import Cluster
    from trio_raft.testing._running_cluster import StartCluster
    from trio_raft.testing._store.memory_store import MemoryStore
    from trio_raft.testing._world.own_storage import MachineFactory

MachineT = TypeVar("MachineT", bound="StateMachine[Any, Any]")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option ``--raft-seed``."""
    parser.getgroup("trio_raft").addoption(
        "--raft-seed", default="0", metavar="SEED", help="seed of the simulated clusters of raft_cluster (default: 0)"
    )


def pytest_itemcollected(item: pytest.Item) -> None:
    """Run tests with a cluster on virtual time, with a schedule that the seed decides."""
    if "raft_cluster" in getattr(item, "fixturenames", ()) and item.config.pluginmanager.hasplugin("trio"):
        item.add_marker(pytest.mark.trio(run=functools.partial(_run, item)), append=False)


def _run(
    item: Any, test: Callable[[], Any], *, clock: trio.abc.Clock | None, instruments: Sequence[trio.abc.Instrument]
) -> object:
    """Replaces ``trio.run`` in pytest-trio."""
    from trio_raft._errors import leaves
    from trio_raft.testing._world.determinism import run
    from trio_raft.testing._world.errors import without_libraries

    __tracebackhide__ = True
    try:
        return run(test, seed=item.funcargs["raft_seed"], clock=clock, instruments=instruments)
    except BaseExceptionGroup as group:
        found = leaves(group)
        if len(found) > 1:
            raise
        [error] = found
    # Outside of the handler, so that pytest shows the error like that of any other test.
    raise error.with_traceback(without_libraries(error.__traceback__))


@pytest.fixture
def raft_store() -> Iterator[MemoryStore]:
    """An empty store in memory, which ``connect_store`` reaches in this test: see ``trio_raft.testing.MemoryStore``."""
    from trio_raft.testing._store.memory_store import MemoryStore

    with MemoryStore() as store:
        yield store


@pytest.fixture
def raft_seed(request: pytest.FixtureRequest) -> int | str:
    """The seed of the test's clusters.  Parametrize it to run the test with several seeds."""
    seed: str = request.config.option.raft_seed
    return int(seed) if seed.isdecimal() else seed


@pytest.fixture
def raft_cluster(request: pytest.FixtureRequest, raft_seed: int | str) -> StartCluster:
    """``async with raft_cluster(Machine) as cluster``: run a simulated cluster and check it at the end."""
    import attrs

    from trio_raft._errors import needs_extra
    from trio_raft.testing._running_cluster import running_cluster
    from trio_raft.testing._world.settings import ClusterSettings, refuse_unknown

    if not request.config.pluginmanager.hasplugin("trio"):
        pytest.fail(f"raft_cluster {needs_extra('test', 'pytest-trio')}", pytrace=False)
    node_id = request.node.nodeid
    repeat = f"To repeat it: pytest {shlex.quote(node_id)} --raft-seed {shlex.quote(str(raft_seed))}"

    def start(
        machine: MachineFactory[MachineT],
        settings: ClusterSettings | None = None,
        *,
        size: int | None = None,
        **unknown: Never,
    ) -> AbstractAsyncContextManager[Cluster[MachineT]]:
        if "seed" in unknown:
            raise TypeError("raft_cluster() takes no seed: use --raft-seed, or parametrize raft_seed")
        refuse_unknown("raft_cluster", unknown)
        settings = attrs.evolve(settings or ClusterSettings(), repeat=repeat)
        return running_cluster(machine, settings, size=size, seed=raft_seed)

    return start
