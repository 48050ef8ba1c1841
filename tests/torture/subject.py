"""What a trial needs of the cluster that it tortures. Each run has its own kind."""

from abc import ABC, abstractmethod
from collections import Counter
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path

import attrs
import trio

from cluster_demo.cluster import Cluster, Feed

NODES = ("n1", "n2", "n3")

TIMEOUT_SECONDS = 60.0
"""The timeout of every wait for the cluster."""


@attrs.frozen
class Comparison:
    """What all nodes have, compared with what their users were told."""

    acknowledged: int
    """Writes since the last comparison."""
    lost: int
    problems: list[str]
    """Each broken promise, with an example. A loss is one."""
    counts: Counter[str] = attrs.field(factory=Counter)
    """What else the load has done since the last comparison."""


class Subject(ABC):
    """A new cluster, the load on it, and the checks of its promises."""

    COUNTED: tuple[str, ...] = ()
    """The names in ``Comparison.counts``. A run in which one of these never happens proves too little, and fails."""

    cluster: Cluster

    @abstractmethod
    def __init__(self, nursery: trio.Nursery, feed: Feed, directory: Path) -> None: ...

    def in_use(self) -> AbstractAsyncContextManager[None]:
        """Around all faults of the trial, for load that never pauses."""
        return nullcontext()

    def under_load(self) -> AbstractAsyncContextManager[None]:
        """Around each fault, for load that pauses during the comparisons."""
        return nullcontext()

    @abstractmethod
    async def compare(self) -> Comparison:
        """After each fault, compare the nodes that run. Raises TimedOut."""

    async def restart_after_full_disk(self) -> int:
        """There is room again. Returns how many nodes had rightly stopped. Raises TimedOut and DidNotStart."""
        return 0

    def is_used_up(self) -> bool:
        """Must the trial end, because the checks could not cope with more?"""
        return False

    async def last_problems(self) -> list[str]:
        """After the last fault, check what can be checked only without load. Raises TimedOut."""
        return []
