"""The *first version* of each command: that of the earliest class that has had it, as far as this member knows.

A command that came together with a migration fails before that migration in every class that knows it.  So there its
failure is a rejection on all members, also without a guard (``guards.py``).

House rule: if the directory does not tell, a command counts as old.
"""

from collections.abc import Iterable
from contextlib import suppress

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._classes import evolution
from trio_raft._errors import RaftError
from trio_raft._runtime.environment import Worker
from trio_raft._server.machine.stored_data import StoredData

NOTES_NAME = "commands"


async def first_versions(stored: StoredData, commands: Iterable[str], version: int) -> dict[str, int]:
    """For the commands of a class with this version.  Call this before its outline is noted."""
    known = await stored.run_blocking(Worker.JOURNAL, _read, stored)
    otherwise = version if known else FIRST_VERSION
    return {name: min(version, known.get(name, otherwise)) for name in commands}


async def note_first_versions(stored: StoredData, versions: dict[str, int]) -> None:
    if versions != await stored.run_blocking(Worker.JOURNAL, _read_own, stored):
        with suppress(RaftError):
            await stored.run_blocking(Worker.JOURNAL, stored.notes(NOTES_NAME).replace, versions.items())


def _read(stored: StoredData) -> dict[str, int]:
    """Release 0.6.0 has noted only the outline of its class."""
    known: dict[str, int] = {}
    with suppress(RaftError):
        for outline in stored.notes("class").read():
            groups = evolution._outline_in(outline).groups  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]
            known = {name.removesuffix("()"): FIRST_VERSION for name in groups if name.endswith("()")}
    return known | _read_own(stored)


def _read_own(stored: StoredData) -> dict[str, int]:
    with suppress(RaftError):
        return dict(stored.notes(NOTES_NAME).read())
    return {}
