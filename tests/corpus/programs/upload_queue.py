"""Uploads, whose sizes are of a class that pydantic loads lazily.  Another module marks the cancelled ones."""

from typing import Any

import pydantic

import trio_raft
from tests.corpus.programs._job_marks import strike, waiting


class Uploads(trio_raft.Replicated):
    jobs: list[str] = []
    sizes: dict[str, Any] = {}

    @trio_raft.command
    def add(self, name: str, size: int) -> None:
        self.jobs.append(name)
        self.sizes[name] = pydantic.ByteSize(size)

    @trio_raft.command
    def cancel(self, name: str) -> None:
        strike(self.jobs, name)

    @trio_raft.query
    def due(self) -> dict[str, str]:
        return {name: self.sizes[name].human_readable() for name in waiting(self.jobs)}


MACHINE = Uploads


def use():
    yield Uploads.add("scan", 2048)
    yield Uploads.add("film", 3 << 30)
    yield Uploads.cancel("scan")
    yield Uploads.due()
    yield Uploads.add("song", 5 << 20)
    yield Uploads.cancel("film")
    yield Uploads.due()
