"""The SQLite commands ``import``, ``export`` and ``vacuum``.  Each prints its result, and returns the exit status."""

import argparse

from trio_raft._cli.console import Bar, say, say_json
from trio_raft._cli.machine_option import load_machine_class
from trio_raft._cli.offline.commands import FILES
from trio_raft._cli.offline.output import settings_lines, steps_to_add_members
from trio_raft._errors import ConfigurationError
from trio_raft._recovery.databases import NOT_IN_FILE, export_to, import_to
from trio_raft._recovery.rebuild import Target
from trio_raft._recovery.targets import reserving
from trio_raft._sqlite.machine import ReplicatedSQLite
from trio_raft._sqlite.tools.vacuuming import vacuum
from trio_raft._storage.files import ExportFiles


def import_file(options: argparse.Namespace) -> int:
    """Run ``trio-raft import``: create a new cluster of one node from an SQLite file."""
    with reserving(FILES, options.to):  # The user's module may fail to load (O7).
        kind = _database_class(options.machine)
    target = Target(
        directory=options.to, node_id=options.node_id, cluster_id=options.cluster_id, address=options.address
    )
    with Bar() as bar:
        result = import_to(options.file, target, kind=kind, migrations=options.migrations, files=FILES, progress=bar)
    created = result.created
    origin = result.origin
    if options.json:
        of_member = {"origin": origin, "accepted": NOT_IN_FILE} if origin else {}
        say_json({"ok": True, "created": created, "migrations": result.migrations, **of_member})
        return 0
    say(f"imported {options.file} into {created.directory}: {created.node_id} in the new cluster {created.cluster_id}")
    if origin:
        say(f"It is the database of {origin.node_id} in the cluster {origin.cluster_id}, up to entry {origin.index}.")
        say(f"You have accepted: {NOT_IN_FILE}.")
    say(*settings_lines(created, options.machine))
    say(f"The node builds its database at its first start, in a new file. Do not give it {options.file.name}.")
    say("To keep that path, first move the file away, together with its -wal and -shm.")
    say(*steps_to_add_members())
    return 0


def export_backup(options: argparse.Namespace) -> int:
    """Run ``trio-raft export``: create a plain SQLite file from a backup of a database."""
    with Bar() as bar:
        exported = export_to(options.backup, options.file, files=ExportFiles(), progress=bar)
    if options.json:
        say_json({"ok": True, "exported": exported})
    else:
        snapshot = exported.snapshot
        say(f"exported {exported.path}: the cluster {snapshot.cluster_id} at entry {snapshot.index}")
        say(f"To import it again, pass --migrations {exported.migrations}.")
    return 0


def vacuum_file(options: argparse.Namespace) -> int:
    """Run ``trio-raft vacuum``: shrink a stopped member's database by releasing its free pages."""
    kind = _database_class(options.machine)
    with Bar() as bar:
        sizes = vacuum(options.file, kind, bar)
    if options.json:
        say_json({"ok": True, "path": options.file, "size_before": sizes.before, "size": sizes.after})
    else:
        say(f"{options.file} had {sizes.before:,} bytes, and now has {sizes.after:,}.")
    return 0


def _database_class(reference: str) -> type[ReplicatedSQLite]:
    kind = load_machine_class(reference)
    if not issubclass(kind, ReplicatedSQLite):
        raise ConfigurationError("machine", f"{reference} has no database. Name a subclass of ReplicatedSQLite")
    return kind
