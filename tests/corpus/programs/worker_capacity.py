"""Workers as nested typed dicts, each of which is also listed under its zones."""

from typing import NotRequired, TypedDict

import trio_raft


class Worker(TypedDict):
    name: str
    capacity: int
    jobs: list[str]
    note: NotRequired[str]


class Scheduler(trio_raft.Replicated):
    workers: dict[str, Worker] = {}
    zones: dict[str, list[Worker]] = {}

    @trio_raft.command
    def register(self, name: str, capacity: int, zones: list[str]) -> None:
        self.workers[name] = {"name": name, "capacity": capacity, "jobs": []}
        for zone in zones:
            self.zones.setdefault(zone, []).append(self.workers[name])

    @trio_raft.command
    def assign(self, job: str, zone: str) -> str:
        free = [worker for worker in self.zones[zone] if len(worker["jobs"]) < worker["capacity"]]
        worker = min(free, key=lambda worker: len(worker["jobs"]))
        worker["jobs"].append(job)
        return worker["name"]

    @trio_raft.command
    def drain(self, name: str, note: str) -> None:
        self.workers[name].update(capacity=0, note=note)

    @trio_raft.query
    def overview(self) -> tuple[dict[str, Worker], dict[str, list[Worker]]]:
        return self.workers, self.zones


MACHINE = Scheduler


def use():
    yield Scheduler.register("big", 3, ["east", "west"])
    yield Scheduler.register("small", 1, ["east"])
    yield Scheduler.assign("build", "west")
    yield Scheduler.assign("test", "east")
    yield Scheduler.assign("lint", "east")
    yield Scheduler.drain("big", "new disk")
    yield Scheduler.assign("deploy", "west")
    yield Scheduler.overview()
