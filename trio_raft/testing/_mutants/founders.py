"""Deliberate bugs in the bootstrap of a new cluster."""

from trio_raft._rules.bootstrap import Bootstrap
from trio_raft.testing._mutants.mutant import replaces


@replaces("founders-begin-again", "O1", Bootstrap, "may_found")
def is_on_the_list(self: Bootstrap) -> bool:
    """founders with empty directories begin a cluster, although a member of the old one has connected to them"""
    return self.own_id in self.members
