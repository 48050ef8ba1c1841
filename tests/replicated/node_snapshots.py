"""Snapshots as a node takes them.  An instance without a host prefers an older format."""

from trio_raft._server.machine.host import host_of


def node_snapshot(machine):
    """In the latest format, unless the test has set another."""
    return host_of(machine).machine.snapshot()
