"""What the locks of ``singleton`` and ``trio-raft lock`` publish, so that an operator finds their holder."""

import os
import socket

import trio


def this_process() -> dict[str, str | int] | None:
    """Without the process's arguments, which may hold secrets.

    None on a mock clock: a simulated network's timing depends on the size of a message, and a seed must repeat its run.
    """
    if hasattr(trio.lowlevel.current_clock(), "autojump_threshold"):  # noqa: TID251  # It reads no time.
        return None
    # A host's name may have any bytes, but a value must be valid Unicode.
    return {"host": socket.gethostname().encode(errors="replace").decode(), "pid": os.getpid()}
