"""A copier lets a machine copy its state in short steps, so that a snapshot or a digest never stalls the event loop.

``copying.py`` runs the steps.
"""

from collections.abc import Callable, Generator, Sequence
from typing import TypeVar

T = TypeVar("T")

Steps = Generator[Callable[[], None] | None, None, T]
"""A generator that works in short steps.

A step may yield a slow function that never raises, to be called off the event loop before the next step.
"""


class Copier:
    """Captures a machine's state for a snapshot or digest: here in one call, in ``_classes/copier.py`` in steps."""

    snapshot_cost = 2
    """Roughly how many times as long a whole snapshot takes as capturing the state for it."""
    finds_unsaveable = False
    """Does ``in_steps`` find every value that would make a snapshot fail?"""
    why_unsaveable = ""
    """Describes the unsaveable value that the last copy found, without application data.  Empty if there was none."""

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
        """A description and a remedy for each kind of value in the last copy that a restore would change slightly."""
        return ()
