"""Rows of figures: medians over rounds, ratios within a round, and tables."""

import statistics
from collections.abc import Mapping, Sequence

Row = dict[str, str | int | float | None]
"""One measurement: labels and figures by name; None for an unknown figure."""


def medians(rows: Sequence[Row], keys: Sequence[str]) -> list[Row]:
    """Make one row for each combination of the keys, with the median of each figure and the number of ``rounds``."""
    groups: dict[tuple[object, ...], list[Row]] = {}
    for row in rows:
        groups.setdefault(_key(row, keys), []).append(row)
    found: list[Row] = []
    for group in groups.values():
        combined: Row = {key: group[0][key] for key in keys}
        for figure in group[0]:
            numbers = [value for row in group if isinstance(value := row.get(figure), int | float)]
            if figure not in {*keys, "round"}:
                combined[figure] = statistics.median(numbers) if numbers else None
        combined["rounds"] = len(group)
        found.append(combined)
    return found


def median(numbers: Sequence[float]) -> float | None:
    """None if there are no numbers."""
    return statistics.median(numbers) if numbers else None


def spread(numbers: Sequence[float]) -> Row:
    """The median as ``figure``, and the extremes."""
    return {"figure": median(numbers), "lowest": min(numbers, default=None), "highest": max(numbers, default=None)}


def by_round(rows: Sequence[Row], figure: str, **labels: object) -> dict[object, float]:
    """A figure of the rows that have these labels."""
    return {row["round"]: float(row[figure] or 0) for row in rows if labels.items() <= row.items()}


def side_by_side(ours: Mapping[object, float], theirs: Mapping[object, float]) -> Row:
    """Two figures of the round with the median ratio, so that they agree with it, and the spread of the ratios.

    Of two middle rounds, the one with the lower ratio counts. A round in which theirs is 0 has no ratio. Without any
    ratio, each figure is its own median.
    """
    ratios = {number: value / theirs[number] for number, value in ours.items() if theirs.get(number)}
    row: Row = {**spread([*ratios.values()]), "rounds": len(ours or theirs)}
    if not ratios:
        return {"ours": median([*ours.values()]), "its": median([*theirs.values()]), **row}
    middle = sorted(ratios, key=lambda number: ratios[number])[(len(ratios) - 1) // 2]
    return {"ours": ours[middle], "its": theirs[middle], **row, "figure": ratios[middle]}


def yes_or_no(met: bool) -> str:
    """The verdict on a goal."""
    return "yes" if met else "NO"


def at_least(least: float, row: Row) -> Row:
    """The row with a goal for its ``figure``, and the verdict if it has one."""
    figure = row["figure"]
    return {**row, "goal": f"≥ {least:g}", "met": None if figure is None else yes_or_no(float(figure) >= least)}


def at_most(most: float, row: Row) -> Row:
    """The same for an upper bound."""
    figure = row["figure"]
    return {**row, "goal": f"≤ {most:g}", "met": None if figure is None else yes_or_no(float(figure) <= most)}


def percentile(numbers: Sequence[float], share: float) -> float:
    """The number below which this share of all numbers lies."""
    return sorted(numbers)[min(len(numbers) - 1, int(len(numbers) * share))]


def print_table(rows: Sequence[Row], columns: Mapping[str, str]) -> None:
    """Print a line of names, and one aligned line for each row. A dash stands for an unknown figure."""
    cells = [list(columns)]
    for row in rows:
        values = {name: row.get(name) for name in columns}
        cells.append(["–" if value is None else columns[name].format(value) for name, value in values.items()])
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    for line in cells:
        print("  ".join(cell.rjust(width) for cell, width in zip(line, widths, strict=True)), flush=True)


def print_markdown(lines: Sequence[Sequence[str]], columns: Mapping[str, str]) -> None:
    """Print a table in Markdown. ``columns`` has each name with its alignment, such as ``---:``."""
    print(f"| {' | '.join(columns)} |\n|{'|'.join(columns.values())}|")
    for cells in lines:
        print(f"| {' | '.join(cells)} |", flush=True)


def _key(row: Row, keys: Sequence[str]) -> tuple[object, ...]:
    return tuple(row[key] for key in keys)
