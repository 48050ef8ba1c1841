"""A number that a state machine reports about its state, and how people read it."""

import attrs

NEARLY_FULL = 0.8
"""The share of a limit from which there is a notice.  ``monitoring/alerts.yml`` has it, too."""

MOST_SHARES = 20
"""Of one figure."""


@attrs.frozen
class Figure:
    """One number of ``StateMachine.status_figures``.  Everybody who sees the status page or the metrics can read it."""

    name: str
    """Lowercase letters, digits and underscores, at most 64.  It may end with a unit: ``_bytes`` or ``_seconds``."""
    value: float
    meaning: str = ""
    """One line: the help text of the metric."""
    limit: float | None = None
    """From 80 % of it, the status has the notice ``nearly_full``.  From 100 %, it has the problem ``full``."""
    is_full: bool = False
    """Set this if the machine refuses commands although the value is below the limit."""
    remedy: str = ""
    """What an operator can do about either."""
    shares: tuple[tuple[str, float], ...] = ()
    """Namespaces, each with its part of the value: at most 20, the largest first.  An empty name stands for all that is
    in no known namespace.  The problems name the first."""


def split_unit(name: str) -> tuple[str, str]:
    """``("store_size", "_bytes")``."""
    unit = next((each for each in ("_bytes", "_seconds") if name.endswith(each)), "")
    return name.removesuffix(unit), unit


def words_of(name: str) -> str:
    return split_unit(name)[0].replace("_", " ")


def share_of(value: float, limit: float) -> float:
    """Bounded, so that a tiny limit gives no infinity."""
    return max(min(value / limit, 1e6), 0.0) if limit > 0 else 1.0


def percent_text(value: float, limit: float) -> str:
    """Rounded down, so that 100% is full."""
    return f"{int(100 * share_of(value, limit) + 1e-9)}%"


def amount_text(name: str, value: float) -> str:
    unit = split_unit(name)[1]
    if abs(value) >= 1e18:
        return f"{value:.3g}"
    if unit == "_bytes" and value >= 0:
        return size_text(value)
    if unit == "_seconds":
        size, symbol = next((each for each in _DURATIONS if abs(value) >= 2 * each[0]), (1, "s"))
        return f"{int(value / size)}{symbol}" if abs(value) >= 2 else f"{value:.2g}s"
    return f"{value:,.0f}" if value == int(value) or abs(value) >= 1000 else f"{value:.4g}"


_DURATIONS = ((86400, "d"), (3600, "h"), (60, "min"))


def size_text(size: float) -> str:
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:
            return f"{size:.0f}{unit}" if unit == "B" or size >= 10 else f"{size:.1f}{unit}"
        size /= 1024
    return f"{size:.1f}TiB"
