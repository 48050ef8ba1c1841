"""The copy of a state is a list of frames (``graph.py``), which become bytes only when they are read.

So commands wait for the copy, but not for its encoding.

House rule: a frame shares only immutable values with the state, and encoding it cannot fail.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from trio_raft._state.graph import HEADER, new_packer


class Frame(NamedTuple):
    parts: list[Any]
    to_plain: Callable[[Any], Any] | None = None
    """If there is one, the parts lack the content: that is what it makes of the leaves."""
    leaves: Sequence[Any] = ()

    def whole(self) -> list[Any]:
        if self.to_plain is None:
            return self.parts
        return [*self.parts, [[list(map(self.to_plain, self.leaves)), b""]]]


class Pieces:
    """The bytes of a copy.  Each piece takes a few milliseconds to encode.  Any thread may iterate, and repeatedly."""

    def __init__(self, frames: Sequence[list[Frame]]) -> None:
        """``frames``: those of each piece."""
        self._pieces: list[list[Frame] | bytes] = list(frames)

    def __len__(self) -> int:
        return len(self._pieces)

    def __iter__(self) -> Iterator[bytes]:
        return self.after(HEADER)

    def after(self, header: bytes) -> Iterator[bytes]:
        """The first piece begins with this header."""
        yield header + self._encoded(0)
        yield from map(self._encoded, range(1, len(self)))

    def _encoded(self, position: int) -> bytes:
        piece = self._pieces[position]
        if not isinstance(piece, bytes):
            pack = new_packer().pack
            piece = b"".join([pack(pack(frame.whole())) for frame in piece])
            self._pieces[position] = piece
        return piece
