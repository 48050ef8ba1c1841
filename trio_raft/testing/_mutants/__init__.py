"""Mutation testing: deliberate faults in the code, to show that the checks of the simulation can fail.

Each mutant breaks one rule.  It replaces a function of the package during a ``with`` block, in this process only.
``python -m trio_raft.testing mutants`` runs seeds with each mutant until a check of its rule fails.  A mutant that
survives shows that the simulation lacks a fault or a check.

House rule: a mutant makes one mistake that a developer could make, and changes nothing else.
"""

from collections.abc import Mapping

from trio_raft.testing._mutants.admission import ADMISSION
from trio_raft.testing._mutants.clients import CLIENTS
from trio_raft.testing._mutants.durability import DURABILITY
from trio_raft.testing._mutants.elections import ELECTIONS
from trio_raft.testing._mutants.forwarding import FORWARDING
from trio_raft.testing._mutants.founders import FOUNDERS
from trio_raft.testing._mutants.jobs import JOBS
from trio_raft.testing._mutants.leases import LEASES
from trio_raft.testing._mutants.machines import MACHINES
from trio_raft.testing._mutants.membership import MEMBERSHIP
from trio_raft.testing._mutants.mutant import Mutant
from trio_raft.testing._mutants.reads import READS
from trio_raft.testing._mutants.replication import REPLICATION
from trio_raft.testing._mutants.sessions import SESSIONS
from trio_raft.testing._mutants.snapshots import SNAPSHOTS
from trio_raft.testing._mutants.transfers import TRANSFERS

__all__ = ["MUTANTS", "Mutant"]

_GROUPS = (
    *(ELECTIONS, REPLICATION, DURABILITY, READS, SNAPSHOTS),
    *(TRANSFERS, JOBS, LEASES, MEMBERSHIP, ADMISSION, SESSIONS, FORWARDING, MACHINES, FOUNDERS, CLIENTS),
)

MUTANTS: Mapping[str, Mutant] = {mutant.name: mutant for group in _GROUPS for mutant in group}
"""All mutants by name, in the order in which they run."""
