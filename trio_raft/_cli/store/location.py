"""How ``--data-directory`` and ``--config`` tell a command where the store is.

A client cannot use the node's certificate, so for ``tls = "tls/n1"`` in a settings file, the command takes
``tls/client``.  It ignores the file of ``TRIO_RAFT_CONFIG`` if it is also given an address, and always ignores
``TRIO_RAFT_DATA_DIRECTORY``.
"""

import argparse
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

import trio

from trio_raft._cli.location import written_settings
from trio_raft._cli.runner import Failure
from trio_raft._cli.store.directory import ask_node, identity_of
from trio_raft._client.expected import ExpectedCluster
from trio_raft._errors import ConfigurationError, RaftError
from trio_raft._settings.mistakes import must_be, require
from trio_raft._settings.names import is_wildcard, split_address
from trio_raft._settings.paths import absolute, as_path
from trio_raft._settings.variables import as_boolean, read_variable
from trio_raft._storage.files import access_advice

POLL_SECONDS = 0.1


async def locate_store(options: argparse.Namespace, patience: float) -> ExpectedCluster | None:
    """Fill in the missing connection options from the node in ``--data-directory``, and from the ``--config`` file.

    Returns the identity of that node's cluster, or None if no directory is named.  A node in its first start has
    ``patience`` seconds to join its cluster.
    """
    if options.data_directory is not None:
        expected = await _take_from_node(options, patience)
        _take_from_file(options)
        return expected
    # An exported TRIO_RAFT_CONFIG describes this machine's node, not a store at another address.
    if options.config is not None or _is_open(options, "address"):
        _take_from_file(options)
    return None


async def _take_from_node(options: argparse.Namespace, patience: float) -> ExpectedCluster:
    directory = absolute(options.data_directory)
    deadline = trio.current_time() + patience
    while True:
        try:
            status = ask_node(directory, "status")
            identity = identity_of(directory)
        except RaftError as error:
            raise Failure("Unavailable", str(error)) from None
        options.address = options.address or [each["address"] for each in status["members"] if each["address"]]
        if options.address and identity.founders:
            break
        if not options.address or trio.current_time() >= deadline:
            raise Failure(
                "Unavailable", f"{identity.node_id} knows no members yet; wait until it has joined its cluster"
            )
        await trio.sleep(POLL_SECONDS)
    options.cluster_id = options.cluster_id or identity.cluster_id
    if len(status["members"]) == 1 and not identity.serves_clients:
        advice = "Open it with a Config that sets max_clients, or stop its program and run trio-raft serve there"
        raise Failure("Unavailable", f"the node in {directory} serves only its own program. {advice}")
    return identity.cluster


def _take_from_file(options: argparse.Namespace) -> None:
    """Fill in from the TOML file each connection option that neither a flag nor an environment variable sets."""
    table = written_settings(options)
    if _is_open(options, "address"):
        options.address = _addresses(table)
    if _is_open(options, "cluster_id") and "cluster_id" in table:
        require("cluster_id", table["cluster_id"], str, "a string")
        options.cluster_id = table["cluster_id"]
    if _is_open(options, "tls") and not options.insecure and as_boolean(read_variable("insecure")) is not True:
        options.tls = _client_certificate(table["tls"]) if "tls" in table else None
        options.insecure = options.tls is None and _is_open(options, "insecure") and table.get("insecure") is True


def _is_open(options: argparse.Namespace, name: str) -> bool:
    return not getattr(options, name) and not read_variable(name)


def _addresses(table: Mapping[str, Any]) -> list[str]:
    members, join = table.get("members", {}), table.get("join", [])
    require("members", members, dict, "a table of ids and addresses")
    require("join", join, (list, str), "a list of addresses")
    found = [table.get("address"), *members.values(), *([join] if isinstance(join, str) else join)]
    if not any(found) and (listen := table.get("listen")):
        host, port = split_address("listen", listen)
        return [f"{'[::1]' if ':' in host else '127.0.0.1'}:{port}" if is_wildcard(listen) else listen]
    return list(dict.fromkeys(str(each) for each in found if each))


def _client_certificate(tls: Any) -> Path | None:
    """Return the directory of the client's certificate, given a member's ``tls`` setting.

    A client cannot use a member's certificate, but ``trio-raft certificates`` puts the client's next to it.
    """
    if isinstance(tls, str):
        member, is_required = as_path("tls", tls), True
    elif isinstance(tls, dict):
        files = cast("dict[str, Any]", tls)
        member, is_required = (
            as_path("tls.certificate", files.get("certificate", "")).parent,
            files.get("required", True),
        )
    else:
        raise must_be("tls", "a directory or a table", tls)
    client = absolute(member).parent / "client"
    if os.path.isdir(client):
        return client
    try:
        client.stat()
    except OSError as error:
        if advice := access_advice(client, error):
            raise ConfigurationError("tls", f"{client} cannot be reached{advice}") from None
    if is_required:
        raise ConfigurationError(
            "tls", f"the store uses TLS, and {client} is missing; pass a client's certificate with --tls"
        )
    return None
