"""This module suggests a fresh data directory when a start is refused because the code does not fit the stored data.

House rule: only a cluster's sole member gets this advice.  Any other would receive the same data again, and the quorum
may need it.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from trio_raft._errors import ConfigurationError, RaftError, is_unfit
from trio_raft._server.machine.host import MachineHost
from trio_raft._types.configuration import Configuration, decode_configuration
from trio_raft._types.entry import BadRecord
from trio_raft._types.messages import ServerId
from trio_raft.abc import Recovered, StoredSnapshot


@contextmanager
def offering_fresh_start(host: MachineHost, *, is_lone: bool) -> Iterator[None]:
    try:
        yield
    except RaftError as error:
        if is_lone and is_unfit(error):
            offer_fresh_start(error, host)
        raise


def offer_fresh_start(error: RaftError, host: MachineHost) -> None:
    file = "" if host.storage is None else ", and a fresh file for the database"
    advice = f"Only if the data may be thrown away, start with a fresh data directory{file}"
    error.args = (f"{str(error).removesuffix('.')}. {advice}",)
    if isinstance(error, ConfigurationError):
        error.problem += f". {advice}"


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
