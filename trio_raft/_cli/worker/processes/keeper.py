"""The process between the parent and one child.  When it ends, the child and all that the child started have ended.

It runs no user's code, so no job can block it.  It runs as a script, and imports only the standard library:
``keeper.py REPORTS COMMAND...``.

=================================================  ===========================================================
event                                              what the keeper does
=================================================  ===========================================================
a byte on its input                                sends the signal of that number to the child
the end of its input, also by the parent's death   kills the child and all programs
the child ends                                     kills all programs, reports the child's status, and exits
a signal                                           nothing: the parent starts it with all signals blocked
=================================================  ===========================================================

On Linux it adopts orphans, so it also finds a program that has left the child's process group, and leaves no zombie.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

END_SECONDS = 5.0
"""How long to wait for killed processes to disappear.  One may be waiting for a disk, or belong to another user."""
POLL_SECONDS = 0.01

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36


def main() -> None:
    reports = int(sys.argv[1])
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it is ignored, no status can be waited for.
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)
    child = subprocess.Popen(
        sys.argv[2:],
        stdin=subprocess.DEVNULL,
        pass_fds=[reports],
        process_group=0,  # In the keeper's session, which has no terminal.  A session's leader cannot call setpgrp.
        preexec_fn=_prepare_child,  # noqa: PLW1509  # There is no other thread yet.
    )
    threading.Thread(target=_obey_parent, args=(child.pid,), daemon=True).start()
    _report(reports, f"started {child.pid}")

    status = _wait_for(child.pid)
    deadline = time.monotonic() + END_SECONDS
    while _kill_all(child.pid) and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    _report(reports, f"exited {status}")
    os._exit(0)


def _prepare_child() -> None:
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])


def _prctl(option: int, value: int) -> None:
    if sys.platform == "linux":
        with suppress(ImportError):  # Some builds of Python lack ctypes.
            import ctypes  # noqa: PLC0415

            ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


def _obey_parent(child: int) -> None:
    while byte := os.read(0, 1):
        with suppress(ProcessLookupError):
            os.kill(child, ord(byte))
    _kill_all(child)


def _wait_for(child: int) -> int:
    """Wait for ``child`` to exit, and return its status as ``subprocess`` would.  Reaps orphans that end meanwhile."""
    while True:
        ended, status = os.wait()
        if ended == child:
            return os.waitstatus_to_exitcode(status)


def _report(reports: int, line: str) -> None:
    with suppress(BrokenPipeError):  # The parent is dead.
        os.write(reports, f"{line}\n".encode())


# ---------------------------------------------------------------------------------------- killing


def _kill_all(child: int) -> bool:
    """Kill ``child`` and all its descendants.  True if any was alive: call again then, as it may have started another.

    All are stopped first.  A process that saw another die could mistake half an output for a result.
    """
    signal_group(child, signal.SIGSTOP)
    _signal_descendants(signal.SIGSTOP)
    was_alive = _signal_descendants(signal.SIGKILL)
    signal_group(child, signal.SIGKILL)
    return was_alive


def signal_group(leader: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, number)


def _can_list_processes() -> bool:
    """Whether /proc can be used to list processes.  A /proc from another PID namespace has other process ids."""
    with suppress(OSError):
        return sys.platform == "linux" and os.readlink("/proc/self") == str(os.getpid())
    return False


def _signal_descendants(number: int) -> bool:
    """Send a signal to all descendants of this process, parents before their children.  True if any was alive."""
    if not _can_list_processes():
        return False
    children = defaultdict[int, list[int]](list)
    zombies = set[int]()
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError, ValueError):  # The process has ended.
            # The fields follow the program's name, which is in parentheses and may itself contain parentheses.
            state, parent, *_ = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            children[int(parent)].append(pid)
            if state == b"Z":
                zombies.add(pid)

    was_alive = False
    found = children.pop(os.getpid(), [])
    while found:
        pid = found.pop()
        found += children.pop(pid, [])
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            was_alive = was_alive or pid not in zombies
    return was_alive


if __name__ == "__main__":
    main()
