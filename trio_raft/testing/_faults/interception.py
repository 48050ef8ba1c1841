"""What the faults of a machine's own storage share: they intercept calls of the machine, or of its connection."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from trio_raft.testing._checks.sqlite_rows import database_of
from trio_raft.testing._faults.nemesis import FaultFunction, Nemesis, on_member
from trio_raft.testing._world.member import Life
from trio_raft.testing._world.stepped_thread import SteppedThread

PATIENCE_SECONDS = 2.0
"""How long such a fault waits for its moment."""

CANCELLED_SHARE = 0.6
"""How often a node is cancelled, and not closed in order."""


def on_storage(harm: Callable[[Nemesis, str, Life[Any]], Awaitable[None]]) -> FaultFunction:
    """As ``on_member``, for a running node whose machine has its own storage.  A deploy waits for the fault."""

    @on_member
    async def fault(nemesis: Nemesis, victim: str) -> None:
        member = nemesis.member(victim)
        life = member.life
        if life is None or life.node is None or life.is_ending or not member.storage.is_kept:
            return
        member.is_kept_from_deploy = True
        try:
            await harm(nemesis, victim, life)
        finally:
            member.is_kept_from_deploy = False

    return fault


@contextmanager
def intercepted(owner: object, method: str, wrapper: Callable[..., Any]) -> Iterator[None]:
    """During the block, the wrapper gets each call of this object's method, with the method as its first argument."""
    own = vars(owner)  # The class may define __setattr__.
    earlier = own.get(method)
    own[method] = partial(wrapper, getattr(owner, method))
    try:
        yield
    finally:
        del own[method]
        if earlier is not None:
            own[method] = earlier


@contextmanager
def stepped_thread(nemesis: Nemesis, victim: str, life: Life[Any]) -> Iterator[SteppedThread]:
    """During the block, calls of this life's machine can hang."""
    workers = nemesis.member(victim).workers
    thread = SteppedThread()
    if database := database_of(life.machine):
        database.writer.db.thread = None  # The checks go on reading it from the event loop.
    workers._machine_thread = thread  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
    try:
        yield thread
    finally:
        workers._machine_thread = None  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
        thread.go_on()


@contextmanager
def expecting(nemesis: Nemesis, victim: str, *kinds: type[BaseException]) -> Iterator[None]:
    """During the block, this member's node may fail with such an error."""
    expected = nemesis.cluster.checker.expected
    before = expected.get(victim, ())
    expected[victim] = before + kinds
    try:
        yield
    finally:
        expected[victim] = before


def keep_open(nemesis: Nemesis, victim: str) -> None:
    """The cluster leaves the connections of this member's last machine to the caller."""
    nemesis.cluster._last_machines.pop(victim, None)  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]


async def close_node(nemesis: Nemesis, life: Life[Any]) -> None:
    """Its program ends the node.  The process lives on."""
    if life.node is None or nemesis.random.random() < CANCELLED_SHARE:
        life.end()
    else:
        await life.node.aclose()
    await life.ended.wait()
