"""This module finds the problems of a member whose clients have reached one of its limits, or nearly.

House rule: no I/O.
"""

from collections.abc import Iterator

from trio_raft._types.clients import ClientUsage
from trio_raft._types.figure import NEARLY_FULL, percent_text, words_of
from trio_raft._types.messages import Problem
from trio_raft._types.status import MemberStatus

_REMEDY = "Find the program with trio-raft clients, and repair it, or stop it with trio-raft namespace block NAME"

_RAISING = {"connections": ". If the use is right, raise max_clients, and the limit of open files"}


def problems_of_clients(member: MemberStatus) -> Iterator[Problem]:
    """Yield a problem for each limit that the member's clients have reached, or nearly, naming its largest user."""
    for usage in member.usage:
        if not usage.limit or usage.used < NEARLY_FULL * usage.limit:
            continue
        what = f"its clients' {words_of(usage.name)}"
        amount = f"({usage.used:,} of {usage.limit:,}){_largest_user(usage)}"
        remedy = _REMEDY + _RAISING.get(usage.name, "")
        if usage.used >= usage.limit:
            yield Problem("full", member.id, f"{what} have reached the limit {amount}", remedy)
        else:
            text = f"{what} are at {percent_text(usage.used, usage.limit)} of the limit {amount}"
            yield Problem("nearly_full", member.id, text, remedy, degrades=False)


def _largest_user(usage: ClientUsage) -> str:
    if not usage.namespaces:
        return ""
    namespace, held = max(usage.namespaces.items(), key=lambda each: each[1])
    if not namespace:
        return f"; clients with all rights have {held:,}"
    return f"; the largest user is the namespace {namespace!r}, with {held:,}"
