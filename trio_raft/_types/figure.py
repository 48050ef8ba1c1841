"""A number that a state machine reports about its state, and how people read it."""

import attrs

NEARLY_FULL = 0.8
"""The fraction of a limit from which the status reports ``nearly_full``.  ``monitoring/alerts.yml`` has it, too."""

MAX_SHARES = 20
"""The most namespaces that ``Figure.shares`` may list."""


@attrs.frozen
class Figure:
    """A gauge that ``StateMachine.status_figures`` reports.  Anyone who sees the status page or metrics can read it."""

    name: str
    """The gauge's name: up to 64 lowercase letters, digits and underscores.

    It may end with a unit: ``_bytes`` or ``_seconds``.
    """
    value: float
    meaning: str = ""
    """One line: the help text of the metric."""
    limit: float | None = None
    """The limit of ``value``.

    From 80 % of the limit, the status has the notice ``nearly_full``; from 100 %, the problem ``full``.
    """
    is_full: bool = False
    """Set this if the state machine refuses commands although the value is below the limit."""
    remedy: str = ""
    """What an operator can do when the status reports this gauge as ``nearly_full`` or ``full``."""
    shares: tuple[tuple[str, float], ...] = ()
    """The value broken down by namespace: at most 20, the largest first.  An empty name stands for all that is
    in no known namespace.  ``nearly_full`` and ``full`` name the first."""


def split_unit(name: str) -> tuple[str, str]:
    """Split a name into its stem and its unit, if any: ``"store_size_bytes"`` gives ``("store_size", "_bytes")``."""
    unit = next((each for each in ("_bytes", "_seconds") if name.endswith(each)), "")
    return name.removesuffix(unit), unit


def words_of(name: str) -> str:
    return split_unit(name)[0].replace("_", " ")


def share_of(value: float, limit: float) -> float:
    """``value`` as a fraction of ``limit``; bounded, so that a tiny limit does not give infinity."""
    return max(min(value / limit, 1e6), 0.0) if limit > 0 else 1.0


def percent_text(value: float, limit: float) -> str:
    """Format ``value`` as a percentage of ``limit``, rounded down so that 100% means full."""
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
