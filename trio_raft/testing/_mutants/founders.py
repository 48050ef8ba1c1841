"""Mistakes about the first start."""

from trio_raft._rules.bootstrap import Bootstrap
from trio_raft.testing._mutants.mutant import mutant, replace_with


def _is_on_the_list(self: Bootstrap) -> bool:
    return self.own_id in self.members


FOUNDERS = (
    mutant(
        "founders-begin-again",
        "O1",
        "founders with empty directories begin a cluster, although a member of the old one has connected to them",
        Bootstrap,
        "may_found",
        replace_with(property(_is_on_the_list)),
    ),
)
