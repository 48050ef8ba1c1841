"""The advice for an entry that stops or hangs a member, in the same words for the log, the status and the stall note.

A member cannot know whether the others have applied the entry.  ``trio-raft reject`` refuses on a member that has, so
running it on all members, before any starts, is the check.
"""

ADVICE_FOR_UNLOGGED_HANG = (
    "Wait if the method is only slow. It is not logged yet, so to give it up, stop its caller, which may send it "
    "again. Then kill this member with SIGKILL, because an orderly stop may pass the command to the next leader. If "
    "the method is expire, correct it first, because each leader runs it"
)
"""The steps for a method that a leader runs before it logs it."""


def advice_to_reject(command: str) -> str:
    """When and how to reject the entry.  It ends with ``command``, the shell command for this member."""
    return (
        "Only if no member serves, kill all members, and reject the entry on each. If one refuses, start none, and see "
        f"docs/runbook.md, 'A command that stops or hangs members'. The command for this member is: {command}"
    )


def advice_for_hang(command: str) -> str:
    """The steps for a command that has not returned, with the harmless ones first."""
    return f"Wait if the call is only slow. If other members still serve, restart this one. {advice_to_reject(command)}"
