"""Reads the file ``fence.notes`` of release 0.7.0, which has one item in place of two."""

from trio_raft._rules.trust import Trust
from trio_raft._types.entry import LogIndex


def trust_in(item: tuple[int, bool, bool]) -> tuple[Trust, LogIndex]:
    """The member's trust, and the index at which its state has differed, or 0."""
    since, is_chosen, is_replaced = item
    if since:
        return Trust.REPLACED if is_replaced else Trust.WRONG, LogIndex(since)
    return Trust.CHOSEN if is_chosen else Trust.TRUSTED, LogIndex(0)
