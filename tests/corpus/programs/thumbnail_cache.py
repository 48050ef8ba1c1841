"""A cache of bytes in an OrderedDict, which evicts what was used least recently."""

from collections import OrderedDict

import trio_raft


class Thumbnails(trio_raft.Replicated):
    images: OrderedDict[tuple[str, int], bytes] = OrderedDict()
    capacity: int = 3
    misses: int = 0

    @trio_raft.command
    def put(self, name: str, width: int, image: bytes) -> tuple[str, int] | None:
        self.images[name, width] = image
        self.images.move_to_end((name, width))
        if len(self.images) > self.capacity:
            return self.images.popitem(last=False)[0]
        return None

    @trio_raft.command
    def get(self, name: str, width: int) -> bytes | None:
        try:
            self.images.move_to_end((name, width))
        except KeyError:
            self.misses += 1
            return None
        return self.images[name, width]

    @trio_raft.query
    def contents(self) -> tuple[list[tuple[tuple[str, int], bytes]], int]:
        return list(self.images.items()), self.misses


MACHINE = Thumbnails


def use():
    yield Thumbnails.put("cat", 64, b"\x89PNG\x00")
    yield Thumbnails.put("cat", 128, b"\xff\xd8")
    yield Thumbnails.put("dog", 64, b"")
    yield Thumbnails.get("cat", 64)
    yield Thumbnails.put("ant", 32, b"GIF")
    yield Thumbnails.get("cat", 128)
    yield Thumbnails.get("dog", 64)
    yield Thumbnails.put("owl", 64, b"\x00")
    yield Thumbnails.contents()
