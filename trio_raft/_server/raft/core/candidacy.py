"""This module holds what a server remembers between the rounds of an election, which run as separate calls."""

import attrs

from trio_raft._types.entry import Term
from trio_raft._types.messages import ServerId
from trio_raft.events import NoMajority


@attrs.define
class Candidacy:
    """A candidacy tells the next round of ``elections/election.py`` what to ask for, and how the last one went."""

    term: Term | None = None
    """The term for which a pre-vote found a majority.  Only then does ``campaign`` ask for votes in it."""
    ordered_term: Term | None = None
    """The term for which a leader ordered this server to campaign, without a pre-vote (``elections/transfer.py``)."""
    ordered_by: ServerId | None = None
    """The leader that ordered this server to campaign, in a leadership transfer."""
    no_majority: NoMajority | None = None
    """The last ``NoMajority`` event since this server became a candidate."""
    report: str = ""
    """How the last campaign went, in words."""
