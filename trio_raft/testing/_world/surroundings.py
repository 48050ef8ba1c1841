"""Fake clocks and random numbers, to detect a state machine whose results depend on them.

``check_machine`` runs the same commands in different ``Surroundings``.  If a result differs, the state machine uses a
clock or random numbers.  In equal surroundings, all clocks and the module ``random`` say the same in every run.

The functions of the modules ``time`` and ``datetime`` are replaced while ``replaced_clocks`` lasts.  Many programs
import these functions or classes by name, so they are replaced in the modules of the program, too.  ``datetime`` itself
stays as it is, because ``pickle`` looks up its classes there.  ``sqlite3.connect`` is replaced, too
(``sqlite_clock``).

House rule: only the thread that runs the check sees another time.
"""

import datetime
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any

import trio

START = 1_800_000_000.0
"""The initial time of the default fake clock, in seconds since 1970."""

FAR = 34_567_890.0
"""The offset between two fake clocks, in seconds.  It changes the year, month, weekday, hour and minute."""

OWN_LIBRARIES = frozenset({"trio_raft", "trio", "attr", "attrs", "cattr", "cattrs", "msgpack"})
"""The packages in whose modules the clock functions are not replaced."""


class Surroundings:
    """A fake clock and a state of the module ``random``, for a state machine to run with.

    Equal arguments give equal times and random numbers.  ``clock`` 0 hardly moves; any other is far ahead and moves
    fast.
    """

    current: "Surroundings | None" = None
    """The instance whose fake clock and random state are in effect now, if any."""

    def __init__(self, *, clock: int = 0, draws: int = 0) -> None:
        self._now = START + clock * FAR
        self._later = self._now
        self._sqlite_time = START
        self._step = 3_607.0 if clock else 0.001
        self._draws = random.Random(f"surroundings/{draws}").getstate()
        self.thread = threading.get_ident()
        """The id of the only thread that sees the fake clock."""

    def read_clock(self) -> float:
        """Return the fake time in seconds.  Each reading advances the clock."""
        self._now += self._step
        return self._now

    def begin(self) -> None:
        """Move SQLite's clock to this instance's own time, once the state machine has started.

        Until then it is the same in all instances, because a schema may record when it was created.
        """
        self._sqlite_time = self._later

    @classmethod
    def sqlite_time(cls) -> float | None:
        """The fixed fake time that SQLite sees in the calling thread; None if it sees the real time."""
        here = cls.here()
        return None if here is None else here._sqlite_time  # noqa: SLF001

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Run the block with this fake clock and random state.  Afterwards ``random`` continues as before."""
        outside = random.getstate()
        random.setstate(self._draws)
        Surroundings.current = self
        try:
            yield
        finally:
            Surroundings.current = None
            self._draws = random.getstate()
            random.setstate(outside)

    @classmethod
    def here(cls) -> "Surroundings | None":
        """The instance that is in effect for the calling thread; None if the thread sees the real clock."""
        current = cls.current
        return current if current is not None and current.thread == threading.get_ident() else None


# ------------------------------------------------------------------------------------ the functions of ``time``


def _reader(real: Callable[[], Any], convert: Callable[[float], Any]) -> Callable[[], Any]:
    def read() -> Any:
        here = Surroundings.here()
        return real() if here is None else convert(here.read_clock())

    return read


def _converter(real: Callable[..., Any], *, place: int) -> Callable[..., Any]:
    """Wrap a function like ``time.localtime`` to use the fake clock if its time argument, at ``place``, is missing."""
    local_time = time.localtime

    def convert(*arguments: Any) -> Any:
        here = Surroundings.here()
        if here is None or (len(arguments) > place and arguments[place] is not None):
            return real(*arguments)
        now = here.read_clock()
        return real(*arguments[:place], local_time(now) if real in (_STRFTIME, _ASCTIME) else now)

    return convert


_STRFTIME, _ASCTIME = time.strftime, time.asctime


def _nanoseconds(seconds: float) -> int:
    return int(seconds * 1e9)


def _substitutes() -> dict[tuple[ModuleType, str], Any]:
    """The replacement for each function that reads a clock, keyed by (module, function name)."""
    found: dict[tuple[ModuleType, str], Any] = {(trio, "current_time"): _reader(trio.current_time, float)}
    for name in ("time", "monotonic", "perf_counter", "process_time"):
        found[time, name] = _reader(getattr(time, name), float)
        found[time, f"{name}_ns"] = _reader(getattr(time, f"{name}_ns"), _nanoseconds)
    for name, place in (("localtime", 0), ("gmtime", 0), ("ctime", 0), ("asctime", 0), ("strftime", 1)):
        found[time, name] = _converter(getattr(time, name), place=place)
    if sqlite3 := sys.modules.get("sqlite3"):  # Python may be built without it.
        from trio_raft.testing._world.sqlite_clock import connect_with_clock  # noqa: PLC0415

        found[sqlite3, "connect"] = found[sqlite3.dbapi2, "connect"] = connect_with_clock(Surroundings.sqlite_time)
    return found


def replace_sqlite_clock(connection: Any) -> None:
    """Give the fake clock to an SQLite connection that did not get it from the patched ``sqlite3.connect``."""
    from trio_raft.testing._world.sqlite_clock import replace_clock  # noqa: PLC0415

    replace_clock(connection, Surroundings.sqlite_time)


# ------------------------------------------------------------------------------------ the classes of ``datetime``


class _LikeReal(type):
    """A metaclass for stand-in classes: ``isinstance`` accepts any instance of the real base class."""

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, cls.__mro__[1])


class _Date(datetime.date, metaclass=_LikeReal):
    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return datetime.date(*args, **kwargs)

    @classmethod
    def today(cls) -> Any:
        return datetime.date.fromtimestamp(time.time())


class _Datetime(datetime.datetime, metaclass=_LikeReal):
    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return datetime.datetime(*args, **kwargs)

    @classmethod
    def now(cls, tz: datetime.tzinfo | None = None) -> Any:
        return datetime.datetime.fromtimestamp(time.time(), tz)

    @classmethod
    def today(cls) -> Any:
        return cls.now()

    @classmethod
    def utcnow(cls) -> Any:
        return cls.now(datetime.UTC).replace(tzinfo=None)


def _moved_datetime() -> ModuleType:
    """A copy of the module ``datetime`` whose classes ``date`` and ``datetime`` read the fake clock."""
    module = ModuleType("datetime")
    vars(module).update({**vars(datetime), "date": _Date, "datetime": _Datetime})
    return module


# ------------------------------------------------------------------------------------ replacing them


@contextmanager
def replaced_clocks() -> Iterator[None]:
    """Patch the clock functions during the block, so that code inside ``Surroundings.entered`` sees a fake clock."""
    substitutes = _substitutes()
    by_real = {id(getattr(module, name)): substitute for (module, name), substitute in substitutes.items()}
    by_real |= {id(datetime): _moved_datetime(), id(datetime.date): _Date, id(datetime.datetime): _Datetime}
    replaced: list[tuple[dict[str, Any], str, Any]] = []
    namespaces = [vars(module) for module in dict.fromkeys(module for module, _ in substitutes)] + _program_modules()
    try:
        for namespace in namespaces:
            for name, value in list(namespace.items()):
                if id(value) in by_real:
                    replaced.append((namespace, name, value))
                    namespace[name] = by_real[id(value)]
        yield
    finally:
        for namespace, name, value in replaced:
            namespace[name] = value


def _program_modules() -> list[dict[str, Any]]:
    """The namespace of each loaded module that belongs neither to the standard library nor to ``OWN_LIBRARIES``."""
    left_alone = sys.stdlib_module_names | OWN_LIBRARIES
    return [
        namespace
        for name, module in list(sys.modules.items())
        if name.partition(".")[0] not in left_alone and isinstance(namespace := getattr(module, "__dict__", None), dict)
    ]
