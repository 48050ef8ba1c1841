"""Repeatable runs: virtual time, a seeded scheduler, and a random generator for each purpose.

Virtual time alone does not make a run repeatable.  Trio shuffles the tasks that are ready to run, with a generator that
has no fixed seed, and the order before the shuffle depends on memory addresses.  Trio has a private switch, for its own
tests, that sorts the tasks first.  ``run`` turns the switch on and seeds the generator, for one run.  No other module
of the package knows the switch.  If a release of Trio changes it, ``run`` raises DeterminismUnavailable, so that no run
only looks repeatable.

House rules for the whole simulation: every random choice uses a generator from ``divide``, so that an additional choice
in one part does not change the choices of all others.  No decision depends on the order of a set, on an ``id()``, on a
hash, or on the real time.
"""

import math
import random
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from typing import Any, TypeVar, TypeVarTuple

import attrs
import trio
import trio.testing

from trio_raft._errors import reduce_error

Random = random.Random
"""An alias of ``random.Random``, for annotations in modules that may not import ``random``."""

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

scheduler: Any = sys.modules.get("trio._core._run")
"""Trio's private scheduler module, or None if this release of Trio lacks it.

It is not imported, because pytest loads this package for all tests of a program, whichever Trio that uses.
"""

_SWITCH = "_ALLOW_DETERMINISTIC_SCHEDULING"
_GENERATOR = "_r"
_RUN_CONTEXT = "GLOBAL_RUN_CONTEXT"

seed_of_run: ContextVar[int | str] = ContextVar("seed_of_run", default=0)
"""The seed that was passed to ``run``, as seen by the tasks of that run; 0 elsewhere."""

TAIL_SHAPE = 1.1
"""The shape of the Pareto distribution of tail latencies.  It is close to 1, so very long delays do happen."""


class DeterminismUnavailable(RuntimeError):
    """This release of Trio has no repeatable scheduler that this module knows."""

    def __init__(self, what: str) -> None:
        super().__init__(
            f"Trio {trio.__version__} {what}, so a seed would not repeat a run. Use Trio 0.35, or adapt "
            f"trio_raft/testing/_world/determinism.py to this release"
        )

    def __reduce_ex__(self, _protocol: object, /) -> str | tuple[Any, ...]:
        return reduce_error(self)


def run(
    async_function: Callable[[*Ts], Awaitable[T]],
    *args: *Ts,
    seed: int | str,
    clock: trio.abc.Clock | None = None,
    instruments: Sequence[trio.abc.Instrument] = (),
) -> T:
    """``trio.run`` on virtual time, with a schedule that ``seed`` decides; returns what the function returns.

    ``seed`` is also the seed of each ``running_cluster`` that names none.

    Time jumps forward whenever all tasks wait, unless you pass another ``clock``.  Raises DeterminismUnavailable before
    anything runs; otherwise what the function raises.
    """
    generator = _generator()
    clock = clock or trio.testing.MockClock(autojump_threshold=0)
    state, switch = generator.getstate(), getattr(scheduler, _SWITCH)
    generator.seed(f"scheduler/{seed}")
    setattr(scheduler, _SWITCH, True)
    token = seed_of_run.set(seed)
    try:
        return trio.run(async_function, *args, clock=clock, instruments=instruments)
    finally:
        seed_of_run.reset(token)
        setattr(scheduler, _SWITCH, switch)
        generator.setstate(state)


def _generator() -> random.Random:
    """The random generator of Trio's scheduler.  Raises DeterminismUnavailable if Trio does not look as expected."""
    generator = getattr(scheduler, _GENERATOR, None)
    if not isinstance(generator, random.Random):
        raise DeterminismUnavailable(f"has no generator in trio._core._run.{_GENERATOR}")
    loop = getattr(scheduler, "unrolled_run", None)
    used = loop.__code__.co_names if loop is not None else ()
    if not isinstance(getattr(scheduler, _SWITCH, None), bool) or _SWITCH not in used or _GENERATOR not in used:
        raise DeterminismUnavailable(f"does not use trio._core._run.{_SWITCH} to order its tasks")
    return generator


def in_this_run(function: Callable[[], None]) -> Callable[[], None]:
    """Wrap ``function`` so that it can read Trio's clock and wake tasks from another thread.

    The event loop must wait while that thread runs.
    """
    run_context = getattr(scheduler, _RUN_CONTEXT, None)
    if run_context is None:
        raise DeterminismUnavailable(f"has no trio._core._run.{_RUN_CONTEXT}")
    context = _variables_of(run_context).copy()

    def call() -> None:
        _variables_of(run_context).update(context)
        function()

    return call


def _variables_of(local: object) -> dict[str, object]:
    """The calling thread's attributes of the thread-local object ``local``."""
    return vars(local)


async def finish_moment() -> None:
    """Wait until all other tasks have done what they can do at this virtual time."""
    await trio.testing.wait_all_tasks_blocked()


def divide(seed: int | str, *purpose: object) -> random.Random:
    """A separate random generator for each purpose, for example ``divide(7, "disk", "n1")``."""
    # Random hashes a string itself, in the same way in every process.
    return random.Random("/".join([str(seed), *map(str, purpose)]))


@attrs.frozen
class Latency:
    """How long an operation takes, in seconds: usually about ``typical``, in rare cases much longer."""

    typical: float
    jitter: float = 0.0
    """The relative spread of usual durations: they are uniform in [typical * (1 - jitter), typical * (1 + jitter))."""
    tail: float = 0.0
    """The fraction of operations that take much longer than ``typical``, from 0 to 1."""
    longest: float = 0.0
    """The longest that one of the rare slow operations may take, in seconds."""

    def draw(self, generator: random.Random) -> float:
        """Draw one duration.  A constant latency uses no random number."""
        if not self.jitter and not self.tail:
            return self.typical
        chance = generator.random()
        if chance < self.tail:
            return min(2.0 * self.typical * math.pow(1.0 - chance / self.tail, -1.0 / TAIL_SHAPE), self.longest)
        even = (chance - self.tail) / (1.0 - self.tail)
        return self.typical * (1.0 + self.jitter * (2.0 * even - 1.0))

    def is_slow(self, seconds: float) -> bool:
        """Whether ``seconds`` is longer than the usual range that ``typical`` and ``jitter`` allow."""
        return seconds > self.typical * (1.0 + self.jitter)
