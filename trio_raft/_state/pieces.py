"""The copy of a state is a sequence of frames (``graph.py``), which become bytes only when they are read.

So commands wait for the copy, but not for its encoding.

House rule: a frame shares only immutable values with the state, and encoding it cannot fail.
"""

from collections.abc import Iterator
from itertools import count
from typing import Any

from trio_raft._state.graph import HEADER, new_packer

Frame = list[Any]


class Pieces:
    """Encodes a copied state into chunks of bytes (*pieces*) as they are read, and keeps the bytes.

    Each chunk takes a few milliseconds to encode, and some are empty.  They can be read repeatedly, by one thread at a
    time.
    """

    def __init__(self, frames: Iterator[list[Frame]], freeing: Iterator[None], *, is_large: bool) -> None:
        """``frames`` yields the frames of each chunk.  ``freeing`` frees, in steps, the frames not yet yielded."""
        self._frames = frames
        self._encoded: list[bytes] = []
        self.freeing = freeing
        """An iterator that frees an unwanted copy in steps.  Freeing it all at once would stall the event loop."""
        self.is_large = is_large
        """Whether the copied state has more than one chunk."""

    def __iter__(self) -> Iterator[bytes]:
        return self.after(HEADER)

    def after(self, header: bytes) -> Iterator[bytes]:
        """Yield the encoded chunks, with ``header`` prepended to the first."""
        for position in count():
            if position == len(self._encoded):
                frames = next(self._frames, None)
                if frames is None:
                    return
                pack = new_packer().pack
                self._encoded.append(b"".join([pack(pack(frame)) for frame in frames]))
            yield self._encoded[position] if position else header + self._encoded[0]
