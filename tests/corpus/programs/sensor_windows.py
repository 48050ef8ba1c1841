"""The last few readings of each sensor in bounded deques, and a rota of the people on call."""

import math
import statistics
from collections import deque

import trio_raft


class Sensors(trio_raft.Replicated):
    windows: dict[str, deque[float]] = {}
    rota: deque[str] = deque(["ada", "bob", "eve"])
    alarms: deque[tuple[str, str]] = deque(maxlen=2)

    @trio_raft.command
    def install(self, sensor: str, size: int) -> None:
        self.windows[sensor] = deque([math.nan] * size, maxlen=size)

    @trio_raft.command
    def read(self, sensor: str, value: float) -> float:
        window = self.windows[sensor]
        window.append(value)
        if value > 30:
            self.alarms.appendleft((sensor, self.rota[0]))
            self.rota.rotate(-1)
        return statistics.fmean(each for each in window if not math.isnan(each))

    @trio_raft.query
    def display(self) -> dict[str, list[str]]:
        return {sensor: [f"{each:.1f}" for each in window] for sensor, window in self.windows.items()}

    @trio_raft.query
    def duty(self) -> tuple[list[str], list[tuple[str, str]]]:
        return list(self.rota), list(self.alarms)


MACHINE = Sensors


def use():
    yield Sensors.install("roof", 2)
    yield Sensors.install("cellar", 4)
    yield Sensors.read("cellar", -0.0)
    for value in (20.5, 31.0, 35.25, 12.0, 40.0, 33.0):
        yield Sensors.read("roof", value)
    yield Sensors.display()
    yield Sensors.duty()
