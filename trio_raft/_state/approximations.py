"""Reports values that a snapshot holds, but that come back as something slightly different.

These are a time zone that is not from ``zoneinfo``, a generic pydantic model that no annotation names, and a mutable
object that is also a global variable.

House rule: a notice stops nothing, because the program may never meet the difference.
"""

import logging
from collections.abc import Generator, Mapping
from typing import NamedTuple

from trio_raft._state import paths
from trio_raft._state.declared import Declared


class Loss(NamedTuple):
    """Says what a restore does to one kind of value, and how the program can avoid that."""

    text: str
    remedy: str


FOREIGN_ZONE = Loss(
    "has a time zone of another library, which a restore replaces by a ZoneInfo or by a fixed offset",
    "Use zoneinfo.ZoneInfo, and convert the stored values by a command. Until then, members may compute other times",
)
GENERIC_MODEL = Loss(
    "is a generic model, which a restore gives its class without the type arguments",
    "Name the class with its arguments in an annotation of an attribute",
)
MUTABLE_GLOBAL = Loss(
    "is a global that can change, which a restore replaces by a copy",
    "Store a copy of it; or make it and all its parts immutable, so that it comes back as itself",
)


class Approximations:
    """Lists the losses that a restore would cause in one replica's state, and logs each kind once."""

    def __init__(self) -> None:
        self.current: list[Loss] = []
        """The ways in which a restore would alter the state, as found when it was last copied.

        Each text begins with the path to an affected value, and has none of the program's data.
        """
        self._known: dict[Loss, Loss] = {}
        """Maps each ``Loss`` seen so far to a version whose text begins with the path to the first affected value.

        It is cached because finding a path takes as long as copying the state.
        """

    def note(
        self, declared: Declared, root: object, examples: Mapping[Loss, object], skips: paths.Skips
    ) -> Generator[None, None, None]:
        """Record the ``examples`` of values that a restore would alter, and log a warning for each new kind of loss."""
        for loss, value in examples.items():
            if loss not in self._known:
                path = yield from paths.path_to(declared, root, value, skips)
                self._known[loss] = Loss(f"{paths.log_text_of(declared, path)} {loss.text}", loss.remedy)
                logging.getLogger("trio_raft").warning("%s. %s", *self._known[loss])
        self.current = [self._known[loss] for loss in examples]
