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
"""The type that ``divide`` returns, for modules that may not import ``random``."""

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

scheduler: Any = sys.modules.get("trio._core._run")
"""No import, because pytest loads this package for all tests of a program, also with a Trio that lacks the module."""

_SWITCH = "_ALLOW_DETERMINISTIC_SCHEDULING"
_GENERATOR = "_r"
_RUN_CONTEXT = "GLOBAL_RUN_CONTEXT"

seed_of_run: ContextVar[int | str] = ContextVar("seed_of_run", default=0)
"""In the tasks of ``run``."""

TAIL_SHAPE = 1.1
"""Shape of the Pareto distribution of slow cases.  Close to 1: very slow cases do happen."""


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

    It is also the seed of each ``running_cluster`` that names none.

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
    """The scheduler's generator.  Raises DeterminismUnavailable if Trio does not look as expected."""
    generator = getattr(scheduler, _GENERATOR, None)
    if not isinstance(generator, random.Random):
        raise DeterminismUnavailable(f"has no generator in trio._core._run.{_GENERATOR}")
    loop = getattr(scheduler, "unrolled_run", None)
    used = loop.__code__.co_names if loop is not None else ()
    if not isinstance(getattr(scheduler, _SWITCH, None), bool) or _SWITCH not in used or _GENERATOR not in used:
        raise DeterminismUnavailable(f"does not use trio._core._run.{_SWITCH} to order its tasks")
    return generator


def in_this_run(function: Callable[[], None]) -> Callable[[], None]:
    """For another thread to call while the event loop waits for it.  It can then read the clock, and wake tasks."""
    run_context = getattr(scheduler, _RUN_CONTEXT, None)
    if run_context is None:
        raise DeterminismUnavailable(f"has no trio._core._run.{_RUN_CONTEXT}")
    context = _variables_of(run_context).copy()

    def call() -> None:
        _variables_of(run_context).update(context)
        function()

    return call


def _variables_of(local: object) -> dict[str, object]:
    """Those of the calling thread."""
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
    """Usual durations are uniform in [typical × (1 - jitter), typical × (1 + jitter))."""
    tail: float = 0.0
    """The share of slow cases, from 0 to 1."""
    longest: float = 0.0
    """Upper bound of the slow cases."""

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
        """Whether this duration is one of the slow cases."""
        return seconds > self.typical * (1.0 + self.jitter)
