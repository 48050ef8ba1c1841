"""This module names the last resort when a start is refused because the code does not fit the stored data.

That is a fresh data directory.  But if a recovery has copied the log, it is a recovery that begins at a later backup.

House rule: only a cluster's sole member gets this advice.  Any other would receive the same data again, and the quorum
may need it.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from trio_raft._errors import ConfigurationError, RaftError, is_unfit
from trio_raft._server.machine.host import MachineHost
from trio_raft._types.configuration import Configuration, decode_configuration
from trio_raft._types.entry import BadRecord, Term
from trio_raft._types.lineage import Lineage
from trio_raft._types.messages import ServerId
from trio_raft.abc import Recovered, StoredSnapshot

_RECOVER_AGAIN = "If the replay after recover --as-of spans a deploy, recover again, with --backup from after it"


@contextmanager
def offering_fresh_start(host: MachineHost, *, is_lone: bool, is_recovered: bool) -> Iterator[None]:
    try:
        yield
    except RaftError as error:
        if is_lone and is_unfit(error):
            offer_fresh_start(error, host, is_recovered=is_recovered)
        raise


def offer_fresh_start(error: RaftError, host: MachineHost, *, is_recovered: bool) -> None:
    """Add the last resort to the text of ``error``.  ``is_recovered``: has a recovery copied the entries at fault?"""
    file = "" if host.storage is None else " and database file"
    advice = f"Only if the data is disposable, use a fresh data directory{file}"
    if is_recovered:
        advice = _RECOVER_AGAIN
    error.args = (f"{str(error).removesuffix('.')}. {advice}",)
    if isinstance(error, ConfigurationError):
        error.problem += f". {advice}"


def is_before_recovery(term: Term, lineage: Lineage | None) -> bool:
    """Is an entry of ``term`` one that a recovery has copied from an earlier cluster?"""
    return lineage is not None and term < lineage.generation


def replays_recovered_entries(snapshot: StoredSnapshot | None, log: Recovered) -> bool:
    """Does the replay after ``snapshot`` begin with an entry that a recovery has copied?"""
    first = (log.base if snapshot is None else snapshot.position).index + 1
    terms = [term for index, term in log.term_runs if index <= first <= log.last_index]
    if not terms or log.bootstrap is None:
        return False
    return is_before_recovery(terms[-1], Lineage.of(log.bootstrap.incarnations))


def is_only_member(node_id: ServerId, snapshot: StoredSnapshot | None, log: Recovered) -> bool:
    """Does the stored data show that this node is its cluster's only member?

    The settings cannot tell, because the cluster may have grown.  A new member's data may name only the founder.
    """

    def is_alone_in(configuration: Configuration) -> bool:
        return len(configuration.members) == 1 and configuration.names(node_id, log.incarnation)

    if log.configurations and (snapshot is None or log.configurations[-1].index > snapshot.position.index):
        try:
            return is_alone_in(decode_configuration(log.configurations[-1]))
        except BadRecord:  # The start reports it later.
            return False
    if snapshot is not None:
        return is_alone_in(snapshot.meta.configuration)
    first = log.bootstrap
    return first is not None and first.done and [*first.incarnations.values()] == [log.incarnation]
