"""What was done and what it cost: the order of the faults, and the table at the end. Nothing here waits or writes."""

import random
from collections import Counter
from collections.abc import Mapping

import attrs

HEADINGS = ("fault", "times", "acknowledged writes", "lost")

CONTROL_RUN = "control run: disks that forget what they synced"
"""Its name in the table. It must lose writes."""


def shuffled(deck: Mapping[str, int], chance: random.Random) -> list[str]:
    """Each fault as often as the deck says, in random order."""
    faults = [fault for fault, times in deck.items() for _ in range(times)]
    chance.shuffle(faults)
    return faults


@attrs.define
class Row:
    """All faults of one kind."""

    times: int = 0
    acknowledged: int = 0
    """Writes that were acknowledged while these faults happened."""
    lost: int = 0
    """Acknowledged writes that a node did not have afterwards."""

    def add(self, other: "Row") -> None:
        """Count the other row too."""
        self.times += other.times
        self.acknowledged += other.acknowledged
        self.lost += other.lost


@attrs.define
class Tally:
    """The results so far."""

    rows: dict[str, Row] = attrs.field(factory=dict)
    control: Row = attrs.field(factory=Row)
    """The control run, in which all disks forgot what they had reported as synced."""
    skipped: dict[str, str] = attrs.field(factory=dict)
    """Each fault that is not possible on this machine, with the reason."""
    counts: Counter[str] = attrs.field(factory=Counter)
    """What else the load has done, such as batches. It begins with 0 for each thing that must happen."""

    def add(self, fault: str, row: Row) -> None:
        """Count one more result for this kind of fault."""
        self.rows.setdefault(fault, Row()).add(row)

    def total(self) -> Row:
        """All faults together, without the control run."""
        total = Row()
        for row in self.rows.values():
            total.add(row)
        return total

    @property
    def lost(self) -> int:
        """Acknowledged writes that were lost, without the control run."""
        return self.total().lost

    @property
    def control_detected(self) -> bool:
        """Did the control run lose writes, as it must? Otherwise the other rows prove nothing."""
        return self.control.lost > 0

    def never_happened(self) -> list[str]:
        """What the load should have done, and did not. Then the run proves too little."""
        counts = {"acknowledged writes": self.total().acknowledged, **self.counts}
        return [what for what, count in counts.items() if not count]

    def table(self) -> str:
        """The results as a Markdown table with aligned columns, the counts, and the reason for each skipped fault."""
        lines = [HEADINGS, *(self._cells(fault, row) for fault, row in self.rows.items())]
        lines += [self._cells("all together", self.total()), self._cells(CONTROL_RUN, self.control)]
        widths = [max(len(line[column]) for line in lines) for column in range(len(HEADINGS))]
        rule = f"|{'-' * (widths[0] + 2)}|" + "".join(f"{'-' * (width + 1)}:|" for width in widths[1:])
        shown = [_aligned(line, widths) for line in lines]
        reasons = [
            f"skipped: {', '.join(fault for fault, its in self.skipped.items() if its == reason)}: {reason}"
            for reason in dict.fromkeys(self.skipped.values())
        ]
        counts = [", ".join(f"{what}: {count:,}" for what, count in self.counts.items())] if self.counts else []
        return "\n".join([shown[0], rule, *shown[1:], *counts, *reasons])

    def summary(self) -> dict[str, object]:
        """The results for JSON."""
        return {
            "faults": {fault: attrs.asdict(row) for fault, row in self.rows.items()},
            "total": attrs.asdict(self.total()),
            "counts": dict(self.counts),
            "control": attrs.asdict(self.control),
            "control_detected": self.control_detected,
            "skipped": self.skipped,
        }

    def _cells(self, fault: str, row: Row) -> tuple[str, ...]:
        if fault in self.skipped and not row.times:
            return (fault, "skipped", "", "")
        return (fault, f"{row.times:,}", f"{row.acknowledged:,}", f"{row.lost:,}")


def _aligned(cells: tuple[str, ...], widths: list[int]) -> str:
    first, *numbers = cells
    return f"| {first:<{widths[0]}} |" + "".join(
        f" {number:>{width}} |" for number, width in zip(numbers, widths[1:], strict=True)
    )
