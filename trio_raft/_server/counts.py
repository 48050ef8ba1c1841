"""What a server counts from its start, beside its journal and its followers."""

import attrs

from trio_raft._types.histogram import Histogram


@attrs.define
class Counts:
    """See ``Statistics``."""

    leader_changes: int = 0
    failed_proposals: int = 0
    """Without those that ``EndedCalls`` counts."""
    commit: Histogram = attrs.field(factory=Histogram)
    apply: Histogram = attrs.field(factory=Histogram)
