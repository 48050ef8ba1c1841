"""This module holds what a server counts from its start, apart from what its journal and its followers count."""

import attrs

from trio_raft._types.histogram import Histogram


@attrs.define
class Counts:
    """Collects the counts and durations that ``Statistics`` shows."""

    leader_changes: int = 0
    failed_proposals: int = 0
    """The number of failed proposals, excluding those that ``EndedCalls.failed`` counts."""
    method_failures: int = 0
    commit: Histogram = attrs.field(factory=Histogram)
    apply: Histogram = attrs.field(factory=Histogram)
