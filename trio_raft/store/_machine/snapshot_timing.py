"""When a member of a store takes snapshots, unless the program has set a threshold.

Neither entries nor bytes say how long a start replays the log: an entry may hold a thousand writes, and a few bytes may
end a thousand keys.  So a member also takes a snapshot by the time that applying has taken.
"""

import math

import attrs

from trio_raft import Snapshots

SNAPSHOTS = Snapshots(threshold_entries=500_000, threshold_bytes=128 << 20)
"""In place of the defaults, with which a large store would write snapshots most of the time."""

REPLAY_SECONDS = 2.0
"""With the imports and a restore, a start then takes less than 5 s."""


def with_store_thresholds(given: Snapshots) -> Snapshots:
    """These settings, with the store's thresholds unless one of the two was set."""
    if _thresholds(given) != _thresholds(Snapshots()):
        return given
    return attrs.evolve(given, threshold_entries=SNAPSHOTS.threshold_entries, threshold_bytes=SNAPSHOTS.threshold_bytes)


def replay_seconds(given: Snapshots) -> float:
    """A snapshot is due when the entries since the last one took so long to apply."""
    if _thresholds(with_store_thresholds(given)) == _thresholds(SNAPSHOTS):
        return REPLAY_SECONDS
    return math.inf


def _thresholds(settings: Snapshots) -> tuple[int, int]:
    return settings.threshold_entries, settings.threshold_bytes
