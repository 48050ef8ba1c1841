"""This package captures the machine's state, and handles the snapshots that Raft itself does not need.

``raft/snapshots/`` takes, sends and installs those that compact the log.  Reading order:

* ``capturing`` turns the state into the header and the chunks of any snapshot.
* ``closing`` takes a snapshot at an orderly close, so that the next start need not replay the log.
* ``restarts`` sees to it that the log is compacted however often the node restarts.
"""
