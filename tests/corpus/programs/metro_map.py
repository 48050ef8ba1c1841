"""A metro map whose stations refer to each other, so that its graph has cycles and shared nodes."""

from __future__ import annotations

import itertools
from collections import deque
from dataclasses import dataclass, field

import trio_raft


@dataclass(eq=False)
class Station:
    name: str
    closed: bool = False
    neighbours: list[Station] = field(default_factory=list, repr=False)


class Metro(trio_raft.Replicated):
    stations: dict[str, Station] = {}

    @trio_raft.command
    def add_line(self, names: list[str]) -> int:
        stops = [self.stations.setdefault(name, Station(name)) for name in names]
        for here, there in itertools.pairwise(stops):
            here.neighbours.append(there)
            there.neighbours.append(here)
        return len(self.stations)

    @trio_raft.command
    def set_closed(self, name: str, closed: bool) -> None:
        self.stations[name].closed = closed

    @trio_raft.query
    def routes(self, start: str) -> dict[str, list[str]]:
        paths = {self.stations[start]: [start]}
        todo = deque(paths)
        while todo:
            here = todo.popleft()
            for there in here.neighbours:
                if there not in paths and not there.closed:
                    paths[there] = [*paths[here], there.name]
                    todo.append(there)
        return {station.name: path for station, path in paths.items()}


MACHINE = Metro


def use():
    yield Metro.add_line(["zoo", "park", "docks", "mill", "zoo"])
    yield Metro.add_line(["airport", "docks", "castle"])
    yield Metro.routes("zoo")
    yield Metro.set_closed("park", True)
    yield Metro.set_closed("moon", True)
    yield Metro.add_line([f"suburb {number}" for number in range(12)] + ["mill"])
    yield Metro.routes("airport")
    yield Metro.routes("zoo")
