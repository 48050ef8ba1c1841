"""A monitor that keeps the standard library's enums for the methods and statuses of its probes."""

from http import HTTPMethod, HTTPStatus

import trio_raft


class Monitor(trio_raft.Replicated):
    probes: dict[str, list[tuple[HTTPMethod, int]]] = {}
    last: dict[str, HTTPStatus] = {}

    @trio_raft.command
    def record(self, path: str, method: str, code: int) -> str:
        probe = (HTTPMethod(method), HTTPStatus(code))
        self.probes.setdefault(path, []).append(probe)
        self.last[path] = probe[1]
        return probe[1].phrase

    @trio_raft.query
    def down(self) -> dict[str, HTTPStatus]:
        return {path: status for path, status in self.last.items() if status is not HTTPStatus.OK}

    @trio_raft.query
    def history(self, path: str) -> list[str]:
        return [f"{method.name} {status.name}" for method, status in self.probes[path]]


MACHINE = Monitor


def use():
    yield Monitor.record("/", "GET", 200)
    yield Monitor.record("/login", "POST", 503)
    yield Monitor.record("/login", "POST", 599)
    yield Monitor.down()
    yield Monitor.record("/login", "HEAD", 200)
    yield Monitor.record("/", "GET", 404)
    yield Monitor.down()
    yield Monitor.history("/")
    yield Monitor.history("/login")
