"""A copier lets a machine copy its state in short steps, so that a snapshot or a digest never stalls the event loop.

``copying.py`` runs the steps.
"""

from collections.abc import Callable, Generator, Sequence
from typing import TypeVar

T = TypeVar("T")

Steps = Generator[Callable[[], None] | None, None, T]
"""Short steps.  One may yield a slow function that never raises, to be called off the event loop before the next."""


class Copier:
    """This copier suits a machine that captures its state in one call.  ``_classes/copier.py`` has one that copies."""

    snapshot_cost = 2
    """A whole snapshot takes about so many times as long as its capture."""
    finds_unsaveable = False
    """Does ``in_steps`` find every value that would make a snapshot fail?"""
    why_unsaveable = ""
    """Then: which one the last copy has found, without the program's data.  Empty if there was none."""

    def in_steps(self, capture: Callable[[], T]) -> Generator[None, None, T]:
        """Call a function that captures the state, for a snapshot or a digest.  Raises what it raises.

        The steps before that call copy the state.  Nothing may be applied between them.
        """
        yield from ()
        return capture()

    def digest_in_steps(self, capture: Callable[[], T]) -> Steps[T]:
        """``in_steps`` for a digest, which may need no copy.  ``capture`` never raises, and may be called twice."""
        return self.in_steps(capture)

    def inexact_values(self) -> Sequence[tuple[str, str]]:
        """Those of the last copy that a restore would change slightly: a text and a remedy for each kind."""
        return ()
