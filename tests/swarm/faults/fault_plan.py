"""The kinds of faults, and the settings that say which ones a run injects and how often.

The other modules of this package have the functions that inject them.
"""

from typing import Final

import attrs

from trio_raft.testing._world.settings import ClusterSettings

FAULTS: Final = (
    "crash",
    "crash many",
    "kill",
    "pause",
    "isolate",
    "isolate leader",
    "halves",
    "bridge",
    "ring",
    "one way",
    "half open",
    "reset",
    "torn frame",
    "clog",
    "slow link",
    "narrow link",
    "clock jump",
    "disk error",
    "directory error",
    "disk full",
    "short write",
    "short stall",
    "long stall",
    "slow disk",
    "old copy",
    "bit flip",
    "wiped disk",
    "left behind",
    "snapshot crash",
    "slow snapshots",
    "snapshot error",
    "transfer cut",
    "snapshot flip",
    "lost connections",
    "name server",
    "restored disk",
    "second process",
    "slow restore",
    "middlebox",
    "former leader",
    "paused write",
    "overtaken",
    "transfer",
    "strangers",
    "wrong certificate",
    "false claim",
    "wrong date",
    "client link",
    "wandering dates",
    "pause all",
    "firewall",
    "lagging leader",
    "kill at expiry",
    "add voter",
    "add learner",
    "remove member",
    "replace member",
    "change members",
    "abandoned change",
    "removal after crash",
    "reused address",
    "demote voter",
    "missed readmission",
    "wiped founders",
    "at configuration",
    "at configuration commit",
    "at election",
    "at vote",
    "at install",
    "lost commit index",
    "dead minority",
)
"""Every kind of fault, with its name on the command line."""

OF_STORAGE: Final = (
    *("overlapping start", "abandoned command"),
    *("host error", "kill at checkpoint", "lost wal", "old file", "replaced file"),
)
"""The faults of a state machine's own storage, which random plans never choose by themselves.

The first two need a state machine with its own storage, the others a database.
"""

EXAMPLE_WITH_HYPHENS: Final = "old-copy"
"""A fault name with a hyphen for its space, shown as an example of the form that needs no shell quotes."""
WEIGHTS: Final = {
    "crash": 5,
    "crash many": 3,
    "kill": 3,
    "lost connections": 3,
    "pause": 3,
    "isolate leader": 5,
    "disk error": 2,
    "one way": 2,
    "left behind": 3,
    "snapshot crash": 4,
    "slow snapshots": 2,
    "slow restore": 2,
    "transfer cut": 3,
    "former leader": 3,
    "overtaken": 3,
    "transfer": 5,
    "wrong certificate": 2,
    "false claim": 4,
    "client link": 4,
    "replace member": 2,
    "change members": 2,
    "at configuration": 7,
    "overlapping start": 4,
    "abandoned command": 4,
    "host error": 20,
    "kill at checkpoint": 3,
    "lost wal": 10,
    "old file": 4,
    "replaced file": 7,
}
"""The weights with which faults are drawn; the default is 1.  Faults with more possible consequences weigh more."""

IN_TURNS: Final = ("wandering dates", "pause all", "firewall", "lagging leader", "kill at expiry")
"""Short faults for runs that test locks, injected in rotation by a separate task.

They would be too rare if they were drawn at random among all other faults.
"""

STRIKES: Final = (
    *("at configuration", "at configuration commit", "at election", "at vote", "at install"),
    "lost commit index",
)
"""Faults timed to a protocol event or a node's start.  A separate task injects them, one after another."""

AT_THE_END: Final = "dead minority"
"""The fault that is injected only once, when all other faults of a run end."""

DISK_LOSSES: Final = ("bit flip", "wiped disk", "snapshot flip", "restored disk", "missed readmission")
"""Faults that damage a disk.  After them, the member may refuse to take part until others have repaired it, or for the
rest of the run."""


@attrs.frozen(kw_only=True)
class FaultPlan:
    """Which faults one simulation run injects, and how often."""

    seed: int
    settings: ClusterSettings
    faults: tuple[str, ...]
    """The kinds of faults that this run injects."""
    fault_pause: float
    """Average time between two faults, in virtual seconds."""
    most_faults: int
    """How many faults may be active at once.  One each from ``IN_TURNS`` and ``STRIKES`` may run in addition."""
    damaged_disks: int
    """How many members may lose their disk for good, or have it damaged."""

    def __attrs_post_init__(self) -> None:
        unknown = [fault for fault in self.faults if fault not in (*FAULTS, *OF_STORAGE)]
        if unknown:
            raise ValueError(
                f"seed {self.seed}: unknown faults {', '.join(unknown)}. Known: {', '.join(FAULTS)}. On a command "
                f"line, write hyphens instead of spaces: {EXAMPLE_WITH_HYPHENS}"
            )
        size = self.settings.size
        if self.damaged_disks < 0:
            raise ValueError(f"seed {self.seed}: --damaged-disks is a number of members, not {self.damaged_disks}")
        if 2 * (size - self.damaged_disks) <= size and any(fault in DISK_LOSSES for fault in self.faults):
            raise ValueError(
                f"seed {self.seed}: damaging the disks of {self.damaged_disks} of {size} members leaves no majority, "
                f"and then nothing can be checked; at most {(size - 1) // 2} are possible ({', '.join(DISK_LOSSES)})"
            )
