"""What a server remembers from one round of an election to the next."""

import attrs

from trio_raft._types.entry import Term
from trio_raft._types.messages import ServerId
from trio_raft.events import NoMajority


@attrs.define
class Candidacy:
    """The state of the tasks in ``elections/``."""

    term: Term | None = None
    """The term for which a pre-vote found a majority.  Only then does ``campaign`` ask for votes in it."""
    ordered_term: Term | None = None
    """The term for which a leader ordered this server to campaign, without a pre-vote (``transfer.py``)."""
    ordered_by: ServerId | None = None
    """The leader that gave that order."""
    no_majority: NoMajority | None = None
    """The last ``NoMajority`` event since this server became a candidate."""
    report: str = ""
    """How the last campaign went, in words."""
