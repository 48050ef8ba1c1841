"""Helpers for destructive commands: asking for confirmation, and reporting a change that stopped halfway."""

import argparse
import io
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

from trio_raft._cli.console import say
from trio_raft._cli.runner import Failure
from trio_raft._errors import NoLeader, OutcomeUnknown, RaftError
from trio_raft.store import InvalidArgument

ANSWER_SECONDS = 120.0
"""How long to wait for the user's confirmation.  A script's terminal may be unwatched, as under ``ssh -t`` or in CI."""


async def confirm(options: argparse.Namespace, action: str) -> None:
    """Ask the user to confirm ``action``, a printable phrase such as "delete 5 keys", unless ``--yes`` was given.

    Raises Failure if the user does not agree, and InvalidArgument if there is no terminal on which to ask.
    """
    if options.yes:
        return
    if not can_ask():
        raise InvalidArgument(f"this would {action}. Nothing was changed: pass --yes, or run the command in a terminal")
    sys.stderr.write(f"This will {action}. Continue? [y/N] ")
    sys.stderr.flush()
    answer = b""
    try:
        with trio.move_on_after(ANSWER_SECONDS):
            answer = await trio.to_thread.run_sync(_read_answer, abandon_on_cancel=True)
    finally:
        if not answer.endswith(b"\n"):
            say("", stream=sys.stderr)
    if answer.strip().lower() not in (b"y", b"yes"):
        raise Failure("Declined", "not confirmed, so nothing was changed. Answer y, or pass --yes")


def can_ask() -> bool:
    if not all(stream and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        return False
    try:
        # The terminal would stop a background process that reads.
        return not hasattr(os, "tcgetpgrp") or os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:
        return True  # Not our controlling terminal, so it stops nobody.


def _read_answer() -> bytes:
    # Not from sys.stdin: Python aborts at its exit if an abandoned thread holds that buffer's lock.
    with io.FileIO(sys.stdin.fileno(), closefd=False) as terminal:
        return terminal.readline(1000)


@contextmanager
def in_steps(done: Callable[[BaseException], str]) -> Iterator[None]:
    """Wrap a change that is not atomic, so that an error or interruption tells the user how far it got.

    ``done(error)`` describes what was changed before the exception, or returns "" if it knows of nothing.
    """
    rest = "Run the command again for the rest"
    try:
        yield
    except RaftError as error:
        if not (part := done(error)):
            raise
        # The texts and exit statuses of these errors are about one write, and may say that nothing was written.
        why = "the store stopped answering" if isinstance(error, NoLeader | OutcomeUnknown) else str(error)
        raise Failure("Incomplete", f"{part}; then {why}. {rest}", ["OutcomeUnknown"]) from None
    except BaseException as error:
        say(f"warning: {done(error) or 'a part may be done'}. {rest}", stream=sys.stderr)
        raise
