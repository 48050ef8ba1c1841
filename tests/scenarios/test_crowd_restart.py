"""All members restart under a crowd with TLS.  They are so slow that a few clients stand for thousands."""

import ssl
from contextlib import suppress

import pytest
import trio

from tests.support.extent import extent
from tests.support.ports import held_ports
from tests.support.processors import Processors, spend
from tests.support.tls import Authority
from trio_raft import Config, NoLeader, Replicated, command, open_client, open_node
from trio_raft._runtime.platform import raise_open_file_limit
from trio_raft._transport.turns import wait_for_turn
from trio_raft._types.messages import CLIENT
from trio_raft.testing._world.environment import test_environment

TASK_STEP_SECONDS = 0.0003
FIRST_LIFE_SECONDS = 15
FEW, MANY = (36, 0.075, 30), (200, 0.02, 60)
"""Clients, seconds for a step of TLS, and seconds for all to return.  Only the many back off."""


class Counter(Replicated):
    value: int = 0

    @command
    def add(self) -> None:
        self.value += 1


async def wait_as_own_host(_host, **stage):
    await wait_for_turn(repr(trio.lowlevel.current_task()), **stage)


async def write(client):
    while True:
        with suppress(NoLeader):
            return await client.propose(Counter.add())


@pytest.mark.parametrize("own_hosts", extent([True], [True, False]))
@pytest.mark.parametrize(("size", "tls_step_seconds", "limit"), extent([FEW], [FEW, MANY]))
def test_cluster_comes_back_under_a_crowd(tmp_path, monkeypatch, size, tls_step_seconds, limit, own_hosts):
    """The members' own dials get through, and then those of all clients."""

    def slow_handshake(socket, do_handshake=ssl.SSLSocket.do_handshake):
        if socket.server_side:
            spend(tls_step_seconds)
        do_handshake(socket)

    async def run_member(name, is_slow):
        if is_slow:
            processors.add(TASK_STEP_SECONDS)
        place = {"node_id": name, "cluster_id": "c", "members": members, "data_directory": tmp_path / name}
        config = Config(**place, max_clients=1000, tls=tls[name])
        async with open_node(config, Counter(), environment=test_environment(f"{name} {is_slow}")):
            await trio.sleep_forever()

    async def run_client(seed, task_status):
        async with open_client(members, "c", Counter, tls=tls[CLIENT], environment=test_environment(seed)) as client:
            await client.propose(Counter.add())
            task_status.started(client)
            await trio.sleep_forever()

    async def main():
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as first_life:
                for name in members:
                    first_life.start_soon(run_member, name, False)
                clients = [await nursery.start(run_client, seed) for seed in range(size)]
                await trio.sleep(1)
                first_life.cancel_scope.cancel()
            for name in members:
                nursery.start_soon(run_member, name, True)
            with trio.fail_after(limit):
                async with trio.open_nursery() as writes:
                    for client in clients:
                        writes.start_soon(write, client)
            nursery.cancel_scope.cancel()

    raise_open_file_limit()
    monkeypatch.setattr(ssl.SSLSocket, "do_handshake", slow_handshake)
    if own_hosts:
        monkeypatch.setattr("trio_raft._transport.tls.wait_for_turn", wait_as_own_host)
    processors = Processors()
    authority = Authority(tmp_path)
    with held_ports(3) as ports:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}
        tls = {name: authority.issue(name) for name in [*members, CLIENT]}
        processors.run(main, within=FIRST_LIFE_SECONDS + limit)
