"""The arguments of the store's commands.

House rule: the store is imported only when one of them runs, so that ``--help`` and the other tools start quickly.
"""

import argparse
import importlib
from collections.abc import Callable
from typing import Protocol

from trio_raft._tools.serve_settings import DEFAULT_ADDRESS, DEFAULTS, KINDS, flag_of

Command = Callable[[argparse.Namespace], int]

_SERVE_FLAGS = {
    "node_id": ("ID", "id of this member (default without --members and --join: n1)"),
    "cluster_id": ("ID", f"id of the cluster (default: {DEFAULTS['cluster_id']})"),
    "data_directory": ("DIR", f"where the data is kept (default: {DEFAULTS['data_directory']})"),
    "members": ("ID=HOST:PORT,…", "all members of a new cluster, including this one"),
    "join": ("HOST:PORT,…", "members of an existing cluster; needs --address"),
    "address": ("HOST:PORT", f"where others reach this member (default for a single node: {DEFAULT_ADDRESS})"),
    "listen": ("HOST:PORT", "where it listens, if not on its address"),
    "tls": ("DIR", "this member's directory from the command certificates, for example tls/n1"),
    "insecure": ("BOOL", "use addresses other than loopback without certificates"),
    "max_clients": ("N", f"clients that may be connected at once (default: {DEFAULTS['max_clients']})"),
    "log_format": ("FORMAT", "text (default) or json"),
    "log_level": ("LEVEL", "debug, info (default), warning or error"),
}


class Verbs(Protocol):
    """What ``add_subparsers`` returns; argparse has no public name for it."""

    def add_parser(
        self,
        name: str,
        *,
        help: str = ...,  # noqa: A002
        description: str = ...,
        epilog: str = ...,
    ) -> argparse.ArgumentParser: ...


def add_serve(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "serve",
        help="run a member of a store",
        description=f"Run a member of a store. Without arguments: one node on {DEFAULT_ADDRESS}.",
        epilog="Every setting in docs/settings.md has a key in the file, a variable and a flag, and the later one "
        "wins: limits.pending_bytes, TRIO_RAFT_LIMITS_PENDING_BYTES, --limits-pending-bytes. Exit status: 0 after "
        "SIGTERM, Ctrl-C or removal from the cluster; 1 the node failed; 2 wrong settings.",
    )
    parser.set_defaults(command=lazily("serve", "serve"), json=False)
    parser.add_argument("--config", metavar="FILE", help="a TOML file with settings")
    for path in dict.fromkeys([*_SERVE_FLAGS, *KINDS]):
        metavar, text = _SERVE_FLAGS.get(path, ("VALUE", argparse.SUPPRESS))
        if KINDS[path] is bool:
            parser.add_argument(flag_of(path), dest=path, metavar=metavar, help=text, nargs="?", const="true")
        else:
            action = "append" if path in ("members", "join") else "store"
            parser.add_argument(flag_of(path), dest=path, metavar=metavar, help=text, action=action)


def lazily(module: str, function: str) -> Command:
    """A command whose module of ``_tools`` is imported when it runs."""

    def command(options: argparse.Namespace) -> int:
        status: int = getattr(importlib.import_module(f"trio_raft._tools.{module}"), function)(options)
        return status

    return command
