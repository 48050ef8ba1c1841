"""Gives nodes with real files on virtual time the tasks that notice deleted files, which only real threads get."""

from unittest import mock

import attrs

from trio_raft import _node
from trio_raft._server.applying.applied_note import AppliedNote
from trio_raft._server.notes import APPLIED_NOTES, NotesFile


def watching_files():
    """A context manager.  The nodes that start within it look for their files, and write ``applied.notes``."""
    assemble = _node._assemble

    def assemble_watched(parts, *more):
        node, services = assemble(parts, *more)
        server, stores, *_ = parts
        watch = services.put_back.__self__
        if not watch._is_real:
            applied = AppliedNote(server, NotesFile(stores.log, APPLIED_NOTES, server.state.incarnation))
            services._extra_tasks += [("log watch", watch.run), ("applied note", applied.run)]
            services.put_back = attrs.evolve(watch, is_real=True).at_end
            services.note_end = applied.at_end
        return node, services

    return mock.patch.object(_node, "_assemble", assemble_watched)
