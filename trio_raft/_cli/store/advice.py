"""The store's refusals advise Python calls.  A shell needs commands and flags.

The texts cannot change at their source: sessions store them, so they are replicated state.

House rule: a pattern is anchored at an end of the text, so it never matches in a name that the text quotes.
"""

import argparse
import re

from trio_raft._cli.runner import Failure
from trio_raft._errors import RaftError, Rejected
from trio_raft.store._errors import UpgradeNeeded

_FOR_THE_SHELL = {
    r"or call set_quota\Z": "or raise the quota: trio-raft quota SIZE",
    r"Watch again without after, or after the read_revision of a new get\Z": (
        "Watch again without --after, or after the revision that {listing} prints"
    ),
    r"\A(after|expect) must be": r"--\1 must be",
}


def suggested(command: str, namespace: str | None) -> str:
    """Without the flag, the user would look at other data."""
    return f"trio-raft {command}" + (f" --namespace {namespace}" if namespace else "")


def for_the_shell(refusal: Rejected, namespace: str | None, options: argparse.Namespace) -> RaftError:
    if isinstance(refusal, UpgradeNeeded):
        return too_old("0.3")
    text = str(refusal)
    for pattern, replacement in _FOR_THE_SHELL.items():
        text = re.sub(pattern, replacement.format(listing=suggested("list --json", namespace)), text)
    for argument in ("key", "name", "queue"):
        if namespace and (name := getattr(options, argument, None)):
            text = text.replace(repr(f"{namespace}/{name}"), f"{name!r} in the namespace {namespace}")
    return type(refusal)(text)


def too_old(release: str) -> Failure:
    """Not InvalidArgument, whose exit status blames the caller."""
    problem = f"a member runs trio_raft {release} or older, which cannot do this"
    return Failure("UpgradeNeeded", f"{problem}. Upgrade all members; trio-raft status shows their versions")
