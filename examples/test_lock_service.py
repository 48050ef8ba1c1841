"""The lock service in a simulation: the complete web application on three servers, and clients that ask any of them.

Again and again, a server is killed, paused or cut off from the others, or its clock is wrong. Nothing uses sockets or
waits in real time. A seed decides what happens::

    pytest examples/test_lock_service.py --raft-seed 1
"""

import os
import re
from collections.abc import Callable
from contextlib import suppress
from random import Random

import httpx2
import pytest
import trio

import trio_raft.testing
from lock_service import Locks, web_application

FAULTS = 50 if os.environ.get("SOAK") == "1" else 12


class Printer:
    """Only one may use it at a time. So it refuses a token that is lower than one it has seen."""

    def __init__(self) -> None:
        self.newest: list[int] = []
        self.user = ""
        self.turns = 0
        """How many locks or jobs have used it."""

    def accepts(self, token: list[int], user: str) -> bool:
        if token < self.newest:
            return False
        assert token > self.newest or user == self.user, f"{user} and {self.user} have the token {token}"
        self.turns += token > self.newest
        self.newest, self.user = token, user
        return True


async def use_printer(
    owner: str, printer: Printer, http: httpx2.AsyncClient, servers: list[str], random: Random, now: Callable[[], float]
) -> None:
    """A client that locks the printer and uses it, again and again."""

    async def ask(path: str, **fields: object) -> httpx2.Response | None:
        """Ask any server. Returns None if there is no answer."""
        with trio.move_on_after(2), suppress(OSError, httpx2.TransportError):
            return await http.post(f"{random.choice(servers)}/{path}", json={"name": "printer", **fields})
        return None

    while True:
        answer = await ask("acquire", owner=owner, seconds=1)
        if answer is not None and answer.status_code == 200:
            lock = answer.json()
            while random.random() < 0.9:
                has_ended = now() >= lock["ends"]
                if not printer.accepts(lock["token"], owner):
                    assert has_ended, f"another client has used the printer while {owner} had the lock"
                    break
                await trio.sleep(random.random() / 2)
            await ask("release", token=lock["token"])
        await trio.sleep(random.random() / 2)


def jobs_in(log: str) -> list[tuple[list[int], str]]:
    """The token and the server of each line that a job has written."""
    found = re.findall(r"^(n\d) leads with token \((\d+), (\d+)\)", log, flags=re.MULTILINE)
    return [([int(term), int(index)], node_id) for node_id, term, index in found]


async def test_locks_and_jobs_exclude_each_other(
    raft_cluster: trio_raft.testing.StartCluster, raft_seed: int | str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Nobody else uses the printer while a lock on it lasts, and no two servers run the leader's job."""
    random = Random(raft_seed)
    printer = Printer()
    async with raft_cluster(Locks) as cluster, trio.open_nursery() as nursery:
        http = httpx2.AsyncClient(transport=httpx2.ASGITransport(cluster.serve_web(web_application)))
        servers = [f"http://{node_id}" for node_id in cluster.ids]
        for owner in ("ann", "bob", "eve"):
            nursery.start_soon(use_printer, owner, printer, http, servers, random, cluster.clock.wall_time)
        for number in range(FAULTS):
            victim = random.choice(cluster.ids)
            fault = random.choice(["kill", "pause", "partition", "wrong clock"])
            if number % 3 == 1:  # Or by chance, the leader's job might hardly move.
                victim = (await cluster.wait_leader()).node_id
                fault = "kill"
            if fault == "kill":
                await cluster.kill(victim)
            elif fault == "pause":
                cluster.pause(victim)
            elif fault == "partition":
                cluster.partition([victim])
            else:
                cluster.set_date(victim, random.uniform(-1000, 1000))
            await trio.sleep(3 * random.random())
            cluster.resume()
            cluster.heal()
            cluster.set_date(victim, 0)
            await cluster.start()
            # Until the leader has heard the right time. Of three clocks, only one may be wrong.
            await trio.sleep(random.uniform(0.5, 1.5))
        nursery.cancel_scope.cancel()
    reader = Printer()
    for token, node_id in jobs_in(capsys.readouterr().out):
        assert reader.accepts(token, node_id), f"{node_id} went on with an old job"
    assert printer.turns > FAULTS
    assert reader.turns > 3
