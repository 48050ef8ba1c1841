"""Lets the command ``trio-raft`` read its arguments before the package imports Trio, which takes half a second.

For every other program, ``import trio_raft`` loads all that a client needs.  The first use of a name in ``_node_names``
loads all that a node needs, and that of a node's event loads ``events``.  There are no smaller steps: an import during
a call would block an event loop, and after a deploy it would find the files of another version.
"""

import importlib
import sys


def _is_command() -> bool:
    if "_trio_raft_launcher" in sys.modules:
        return True
    # While Python imports the package for ``-m``, that option stands in the place of the module's name.
    return sys.argv[:1] == ["-m"] and sys.orig_argv[-len(sys.argv) :][:1] in (["trio_raft"], ["-mtrio_raft"])


is_deferred = _is_command()
"""Whether ``import trio_raft`` puts off its imports until a public name is used.  Only the command line does so."""

is_simulator_deferred = False
"""Whether ``trio_raft.testing`` puts off the import of the simulator.  Only subprocesses of ``check_machine`` do so."""


def load_package() -> None:
    """Run the imports that ``trio_raft`` has deferred.  A CLI command that needs them calls this after parsing."""
    global is_deferred  # noqa: PLW0603
    if is_deferred:
        is_deferred = False
        importlib.reload(sys.modules["trio_raft"])
