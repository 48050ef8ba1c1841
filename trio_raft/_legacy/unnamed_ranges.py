"""Before format 6, the log does not name the build that has logged an entry, so each member keeps its own account.

That account is a part of the record of ``_server/deploys/last_start.py``::

    [[[key, last entry], ...], {key: build}]

Each start assigns the new *unnamed* entries to the build of the last start.  That also serves a leader that cannot name
its build, because its class has no hashes, or too many.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from trio_raft._legacy.hash_generation_2 import fingerprint, renewed, translated
from trio_raft._server.deploys.builds import Build, BuildRange, CodeHash, CodeHashes
from trio_raft._types.entry import LogIndex

_OWN_KEY = "through "
"""Begins the keys from release 0.20.0 on.  Those of 0.19.0 are fingerprints, and it ends a range only at an edit."""


class UnnamedRanges(NamedTuple):
    """Which build has logged which unnamed entries."""

    ends: tuple[tuple[str, LogIndex], ...] = ()
    """For each range, oldest first: its key in ``builds``, and its last entry."""
    builds: Mapping[str, Build] = {}

    @classmethod
    def of(cls, plain: Any) -> "UnnamedRanges":
        """Rebuild what msgpack has decoded.  Raises ValueError and TypeError."""
        ends, builds = plain
        return cls(
            tuple((key, last) for key, last in ends), {key: Build.of(each) for key, each in dict(builds).items()}
        )

    @property
    def plain(self) -> object:
        return self.ends, {key: each.plain for key, each in self.builds.items()}

    def ranges(self, own: Build, hashes: CodeHashes) -> list[BuildRange]:
        """The ranges, as the running build ``own`` can compare them."""
        builds = dict(zip(self.builds, translated([*self.builds.values()], own, hashes), strict=True))
        unknown = Build(own.state_version, dict.fromkeys(own.methods, CodeHash(0, 0)))
        for key, _ in self.ends:
            if key not in builds:  # A leader of 0.19.0 has told only the fingerprint.
                builds[key] = own if key == fingerprint(own, hashes) else unknown
        return [BuildRange(last, builds[key], not key.startswith(_OWN_KEY)) for key, last in self.ends]

    def renewed(self, own: Build, hashes: CodeHashes) -> "UnnamedRanges":
        """Give today's hashes to the ranges of the running build ``own``."""
        return self._replace(builds={key: renewed(each, own, hashes) for key, each in self.builds.items()})

    def assigning(self, build: Build, *, through: LogIndex, log_base: LogIndex) -> "UnnamedRanges":
        """Give ``build`` the entries after the last range, and forget the ranges that the log has dropped."""
        ends = [(key, last) for key, last in self.ends if last >= log_base]
        builds = dict(self.builds)
        if build.methods and through > (ends[-1][1] if ends else 0):
            if ends and ends[-1][0].startswith(_OWN_KEY) and builds.get(ends[-1][0]) == build:
                ends.pop()
            ends.append((f"{_OWN_KEY}{through}", through))
            builds[ends[-1][0]] = build
        return UnnamedRanges(tuple(ends), {key: builds[key] for key, _ in ends if key in builds})
