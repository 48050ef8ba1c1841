"""Which clusters continue one another, so that the clients of a store can follow a restore (O5).

A *family* is a cluster with all clusters that were restored or recovered from it, in any number of steps.  In a family,
no term and no id of a session or revision comes twice (O2).  So a client may move to a later *generation*: the cluster
refuses what it does not know, and never mistakes it for something else.

The lineage of a restored cluster is the end of its founder's incarnation.  So each member gets it with the first
configuration, and stores it, whichever release it runs.
"""

import hashlib
import re
from collections.abc import Mapping
from typing import Self

import attrs

from trio_raft._types.messages import Incarnation, ServerId

MAX_FORMER_IDS = 8
"""The most ids of ancestor clusters that a restored cluster remembers.  The first and the newest ones are kept."""

_FAMILY_DIGITS, _ID_DIGITS = 16, 8
_TEXT = re.compile(r"([0-9a-f]+)\.([0-9]{1,20})((?:\.[0-9a-f]+)*)")


def origin_of(founders: Mapping[ServerId, Incarnation]) -> str:
    """A digest of the first configuration.  Two clusters never have the same."""
    return hashlib.sha256(repr(sorted(founders.items())).encode()).hexdigest()


@attrs.frozen
class Lineage:
    """A cluster's restore history: the clusters from which it was restored or recovered, if any."""

    family: str
    """The id that an original cluster shares with all clusters restored or recovered from it.

    It is a prefix of the digest of the original cluster's first configuration.
    """
    generation: int = 0
    """0 for an original cluster; for a restored one, its first term, which also orders two restores of one backup."""
    former_ids: tuple[str, ...] = ()
    """Digests of the ancestors' cluster ids, oldest first."""

    @classmethod
    def beginning_at(cls, origin: str) -> Self:
        """The lineage of a cluster that was never restored; ``origin`` is the digest of its first configuration."""
        return cls(origin[:_FAMILY_DIGITS])

    @classmethod
    def of(cls, founders: Mapping[ServerId, Incarnation]) -> Self:
        """The lineage of the cluster whose first configuration has these members."""
        first = next(iter(founders.values()), "")
        return cls.parse(first.partition("+")[2]) or cls.beginning_at(origin_of(founders))

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse the text that ``str(lineage)`` gives; None for any other text."""
        found = _TEXT.fullmatch(text)
        return cls(found[1], int(found[2]), tuple(found[3].split(".")[1:])) if found else None

    def __str__(self) -> str:
        return ".".join((self.family, str(self.generation), *self.former_ids))

    def child(self, own_id: str, term: int) -> "Lineage":
        """The lineage of a new cluster that is restored or recovered from this one, and begins at ``term``.

        ``own_id`` is the id of the old cluster.
        """
        ids = tuple(dict.fromkeys((*self.former_ids, _digest(own_id))))
        return Lineage(self.family, term, ids[:1] + ids[1:][1 - MAX_FORMER_IDS :])

    def founder_incarnation(self, number: str) -> Incarnation:
        """The data directory id for a restored cluster's first member: the random ``number``, then this lineage."""
        return Incarnation(f"{number}+{self}")

    def replaces(self, cluster_id: str, family: str) -> bool:
        """Was this cluster restored or recovered from one with this ``cluster_id``, or with the same ``family``?"""
        return self.generation > 0 and (family == self.family or _digest(cluster_id) in self.former_ids)

    def is_after(self, other: "Lineage") -> bool:
        return self.family == other.family and self.generation > other.generation


def _digest(cluster_id: str) -> str:
    return hashlib.sha256(cluster_id.encode()).hexdigest()[:_ID_DIGITS]
