"""``running_cluster``: run a simulated cluster during an ``async with`` block, and check it at the end.

House rules: no failure gets lost.  The first recorded failure is raised from the block, even if the block swallowed its
cancellation or raised another exception.  Its report fits on a screen: the tasks that were cancelled because of it are
not shown.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Never, Protocol, TypeVar

import attrs
import trio

from trio_raft.abc import StateMachine
from trio_raft.testing._cluster import Cluster
from trio_raft.testing._final_check import repair_and_check
from trio_raft.testing._world.determinism import seed_of_run
from trio_raft.testing._world.own_storage import MachineFactory
from trio_raft.testing._world.settings import ClusterSettings, DefaultSeed, refuse_unknown
from trio_raft.testing._world.trace import Trace

MachineT = TypeVar("MachineT", bound=StateMachine[Any, Any])


class StartCluster(Protocol):
    """The type of the pytest fixture ``raft_cluster``: ``running_cluster`` with the seed of the test."""

    def __call__(
        self,
        machine: MachineFactory[MachineT],
        settings: ClusterSettings | None = None,
        *,
        size: int | None = None,
    ) -> AbstractAsyncContextManager[Cluster[MachineT]]:
        """Run a cluster during an ``async with`` block."""
        ...


@asynccontextmanager
async def running_cluster(
    machine: MachineFactory[MachineT],
    settings: ClusterSettings = ClusterSettings(),  # noqa: B008  # frozen
    *,
    size: int | None = None,
    seed: int | str | None = None,
    trace: Trace | None = None,
    **unknown: Never,
) -> AsyncIterator["Cluster[MachineT]"]:
    """Run a cluster of the members n1, n2 and so on during an ``async with`` block, and check it at the end.

    ``machine`` makes the state machine of each member, and some more to compare states with.  It is what
    ``check_machine`` takes.  If it requires an argument, that is a path in a temporary directory of the member, whose
    files outlast a crash and are removed after the block.

    ``size`` and ``seed`` override the ``settings``.  If neither names a seed, it is that of ``run``.  ``trace``
    receives the log of the simulation.

    Needs virtual time: call it inside ``trio_raft.testing.run``, or use the fixture ``raft_cluster``.

    Raises a ``SimulationFailed``: InvariantViolation; NodeFailed; or TooSlow if a wait reached its bound, if the block
    took longer than ``settings.time_limit``, or if the cluster did not recover.  Any other exception of the block
    passes through, with the seed in a note.
    """
    refuse_unknown("running_cluster", unknown)
    if seed is None:
        seed = seed_of_run.get() if isinstance(settings.seed, DefaultSeed) else settings.seed
    settings = attrs.evolve(settings, size=settings.size if size is None else size, seed=seed)
    async with checked_cluster(lambda nursery: Cluster(nursery, machine, settings, trace=trace)) as cluster:
        await cluster.start()
        yield cluster


@asynccontextmanager
async def checked_cluster(make: Callable[[trio.Nursery], Cluster[MachineT]]) -> AsyncIterator[Cluster[MachineT]]:
    """Like ``running_cluster``, but ``make`` creates the cluster, and the caller has to start its members."""
    cluster: Cluster[MachineT] | None = None
    try:
        async with trio.open_nursery() as nursery:
            cluster = make(nursery)
            nursery.start_soon(cluster.checker.sweep)
            with cluster.scope:
                try:
                    yield cluster
                    if cluster.settings.heals:
                        await repair_and_check(cluster)
                        cluster.invariants.finish()
                except BaseException:
                    cluster.checker.keep_last_lines()
                    raise
                finally:
                    # A paused member could not close, and the run would never end.
                    cluster.resume()
            if cluster.scope.cancelled_caught and cluster.checker.failure is None:
                limit = f"{cluster.settings.time_limit:g} virtual seconds"
                advice = "If it needs longer, raise the limit with ClusterSettings(time_limit=...)"
                cluster.checker.fail(cluster.too_slow(f"the block did not end within {limit}. {advice}"))
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # Only the block or the final check can have raised, so unwrap the nursery's group. But if the whole cluster was
        # cancelled from outside, each task raised its own exception.
        error = group.exceptions[0] if len(group.exceptions) == 1 else group
        if cluster is not None and not isinstance(error, KeyboardInterrupt | SystemExit):
            _raise_failure(cluster)
        if cluster is not None and isinstance(error, Exception):
            _add_notes(error, cluster)
        context = error.__context__
        try:
            raise error
        finally:
            error.__context__ = context
    finally:
        if cluster is not None:
            cluster._drop_storages()  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    if cluster is not None:
        _raise_failure(cluster)


def _raise_failure(cluster: Cluster[Any]) -> None:
    """Raise the first recorded failure, if there is one."""
    failure = cluster.checker.failure
    if failure is not None:
        _add_notes(failure, cluster)
        # Hide the block's own exceptions: they only result from this failure, which cancelled the block.
        raise failure from failure.__cause__


def _add_notes(error: BaseException, cluster: Cluster[Any]) -> None:
    """Add the seed, the last lines of the trace, and the command that repeats the run."""
    cluster.checker.keep_last_lines()
    last = "\n".join(f"  {line}" for line in cluster.checker.last_lines)
    error.add_note(f"simulated cluster, seed {cluster.seed}; the last lines of its trace:\n{last}")
    if cluster.settings.repeat:
        error.add_note(cluster.settings.repeat)
