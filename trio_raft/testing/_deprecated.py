"""The names that ``trio_raft.testing`` had in release 0.1.0.  See ``trio_raft._deprecated``."""

import argparse
from collections.abc import Mapping

from trio_raft._deprecated import accept_two_types, alias, export
from trio_raft.testing._checks.invariants import Invariants
from trio_raft.testing._client import Client
from trio_raft.testing._cluster import Cluster
from trio_raft.testing._world.disk import SimDisk
from trio_raft.testing._world.environment import SimulatedWorkers
from trio_raft.testing._world.errors import SimulationFailed


def add_old_names() -> None:
    """Install the deprecated names as aliases of the current ones.  Called once, when the package is imported."""
    accept_two_types(Client)
    accept_two_types(Cluster)
    alias(Cluster, judge="checker", lanes="workers")
    alias(Invariants, past="truth", exchanged="disk_replaced", ended="life_ended", closed="node_closed")
    alias(SimDisk, is_hit="has_flipped_bit")
    alias(SimulationFailed, judged="conclusive")
    export("trio_raft.testing", SimulatedLanes=SimulatedWorkers)


def add_old_flags(command: argparse.ArgumentParser) -> None:
    """Add the deprecated option ``--ruined`` to the parser of ``run``, ``replay`` or ``mutants``."""
    command.add_argument("--ruined", type=int, dest="damaged_disks", help=argparse.SUPPRESS)


def with_old_keys(summary: Mapping[str, object]) -> dict[str, object]:
    """Return the summary that ``run --json`` prints, with its deprecated keys added."""
    return {
        **summary,
        "faults_that_never_struck": summary["faults_never_injected"],
        "faults_that_should_have_struck": summary["faults_unexpectedly_missing"],
    }
