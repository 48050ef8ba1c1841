"""The environment variables that say how to reach a store.  The shell's commands and programs read the same ones."""

import os
from typing import TYPE_CHECKING

from trio_raft._errors import ConfigurationError
from trio_raft._settings.mistakes import must_be
from trio_raft._settings.names import check_address

if TYPE_CHECKING:
    from trio_raft._settings.config import TLS
from trio_raft._settings.names import check_cluster_id, check_namespace

PREFIX = "TRIO_RAFT_"
DEFAULT_ADDRESS = "127.0.0.1:7101"
DEFAULT_CLUSTER = "store"

TRACE_VARIABLE = "TRIO_RAFT_TRACE_COMMANDS"
"""The environment variable that, if it is 1, makes a node record each command before applying it.

That is slow, but identifies a command that holds the GIL.
"""

_BOOLEANS = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}


def variable_of(path: str) -> str:
    return PREFIX + path.replace(".", "_").upper()


def read_variable(path: str) -> str:
    return os.environ.get(variable_of(path), "")


def as_boolean(text: str) -> bool | str:
    return _BOOLEANS.get(text.strip().lower(), text)


def as_list(text: str) -> list[str]:
    return text.replace(",", " ").split()


def store_addresses() -> list[str]:
    """The store's addresses from ``TRIO_RAFT_ADDRESS``, or the default.  Raises ConfigurationError."""
    addresses = as_list(read_variable("address") or DEFAULT_ADDRESS)
    for address in addresses or [""]:
        check_address(variable_of("address"), address)
    return addresses


def store_cluster_id() -> str:
    """The store's cluster id from ``TRIO_RAFT_CLUSTER_ID``, or the default.  Raises ConfigurationError."""
    check_cluster_id(variable_of("cluster_id"), cluster_id := read_variable("cluster_id") or DEFAULT_CLUSTER)
    return cluster_id


def store_namespace(given: str | None, key: str = "namespace") -> str | None:
    """The namespace ``given``, or else ``TRIO_RAFT_NAMESPACE``.  Raises ConfigurationError if invalid or empty."""
    if given is None and (given := os.environ.get(key := variable_of("namespace"))) == "":
        raise ConfigurationError(key, "is empty. Name a namespace, or unset the variable to use the whole store")
    if given is not None:
        check_namespace(key, given)
    return given


def store_security(tls: "TLS | str | os.PathLike[str] | None", *, insecure: bool) -> "tuple[TLS | None, bool]":
    """Return ``tls`` and ``insecure``, from the environment unless either is given.  Raises ConfigurationError."""
    if not tls and not insecure:
        tls, flag = read_variable("tls") or None, as_boolean(read_variable("insecure") or "false")
        if not isinstance(flag, bool):
            raise must_be(variable_of("insecure"), "true or false", flag)
        if tls and not os.path.isdir(tls):
            raise must_be(variable_of("tls"), "a directory of certificates", tls)
        insecure = flag
    return as_tls(tls or None), insecure


def as_tls(tls: "TLS | str | os.PathLike[str] | None") -> "TLS | None":
    from trio_raft._settings.config import TLS  # noqa: PLC0415  # --help needs this module, but not attrs.

    return TLS.from_directory(tls) if isinstance(tls, str | os.PathLike) else tls
