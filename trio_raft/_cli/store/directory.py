"""This module finds out which cluster a data directory belongs to, so that a command reaches no other."""

from pathlib import Path
from typing import Any

import attrs

from trio_raft._cli.cluster.connection import ask
from trio_raft._cli.runner import Failure
from trio_raft._client.expected import ExpectedCluster
from trio_raft._errors import RaftError
from trio_raft._recovery.directories import names_in
from trio_raft._recovery.log import OpenLog
from trio_raft._storage.files import OsFiles
from trio_raft._storage.snapshot_files import newest_first
from trio_raft._types.lineage import Lineage, origin_of
from trio_raft._types.messages import Incarnation, ServerId

TIMEOUT_SECONDS = 5.0
"""Seconds to wait for the node's answer on its control socket."""

_LOG_READS = 3
"""How many times to try reading a node's log, which may look damaged while the node is writing to it."""


@attrs.frozen(kw_only=True)
class Identity:
    """Which node and cluster a data directory belongs to, as the node reports it on its control socket.

    The fields without a default can also be read from the log.
    """

    node_id: str
    cluster_id: str
    founders: dict[ServerId, Incarnation]
    """The cluster's initial members, with the ids of their data directories.  Empty until the node has joined."""
    boot_id: str = ""
    serves_clients: bool = True

    @property
    def cluster(self) -> ExpectedCluster:
        boot_ids = {self.node_id: self.boot_id} if self.boot_id else {}
        return ExpectedCluster(origin=origin_of(self.founders), lineage=Lineage.of(self.founders), boot_ids=boot_ids)


def ask_node(directory: Path, verb: str) -> dict[str, Any]:
    """Send the request ``verb`` to the node that runs in ``directory``, and return the result.  Raises Failure."""
    return ask(directory, verb, {}, silence=TIMEOUT_SECONDS, limit=TIMEOUT_SECONDS, hear=lambda _: None)


def identity_of(directory: Path) -> Identity:
    """Return which node and cluster ``directory`` belongs to.  Raises RaftError.

    Asks the node, or reads the log if the node is stopped or does not answer.
    """
    try:
        answer = ask_node(directory, "identity")
    except Failure:
        return _identity_in(_read_log(directory))
    return Identity(**{name: answer[name] for name in attrs.fields_dict(Identity)})


def _read_log(directory: Path, attempts: int = _LOG_READS) -> OpenLog:
    """Read the log in ``directory`` without taking the directory's lock, trying up to ``attempts`` times."""
    files = OsFiles()
    try:
        return OpenLog(files, directory, snapshot=next(iter(newest_first(names_in(files, directory))), None))
    except RaftError:
        if attempts == 1:
            raise
    return _read_log(directory, attempts - 1)


def _identity_in(log: OpenLog) -> Identity:
    bootstrap = log.scanned.state.bootstrap
    founders = dict(bootstrap.incarnations) if bootstrap and bootstrap.done else {}
    return Identity(node_id=log.identity.node_id, cluster_id=log.identity.cluster_id, founders=founders)
