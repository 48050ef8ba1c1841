"""What a server learns while it asks to be a member."""

from functools import partial
from itertools import product
from pathlib import Path
from typing import cast

import attrs
import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import Journal
from tests.tasks.parts import N3, make_config, make_server
from trio_raft import Node
from trio_raft._errors import HandshakeRefused
from trio_raft._rules.bootstrap import incarnation_in, working_directories_differ
from trio_raft._server.raft.core.server import Server
from trio_raft._server.raft.membership import joining
from trio_raft._types.messages import Incarnation, JoinReply, JoinRequest, ServerId
from trio_raft.testing._world.environment import test_environment
from trio_raft.testing._world.network import MemoryNetwork


@pytest.mark.real_clock
async def test_places_of_members_that_refuse(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new server keeps in mind who refused it at which address, also if another member knows nobody (A1).

    There is one server at each address, so one that gives another id each time cannot fill the memory (A2).
    """
    server = await make_server(config=attrs.evolve(make_config(), join=["a:1", "b:1", "c:1"]))
    refusing = {"a:1": ServerId("n7"), "b:1": ServerId("n8")}

    async def ask(_: Server, address: str, _request: JoinRequest) -> tuple[ServerId, JoinReply]:
        if address in refusing:
            raise HandshakeRefused(refusing[address], "n1 is no member of the cluster", code="unknown")
        return N3, JoinReply({})

    monkeypatch.setattr(joining, "_ask", ask)
    await joining._ask_leader(server)
    assert server.addresses.told == {"n7": "a:1", "n8": "b:1"}
    refusing["b:1"] = ServerId("n9")
    await joining._ask_leader(server)
    assert server.addresses.told == {"n7": "a:1", "n9": "b:1"}


@pytest.mark.soak
@pytest.mark.parametrize(
    ("joins", "then"),
    extent(
        [(False, "corrected"), (True, "restarted")],
        [*product([False, True], ["corrected", "left running", "restarted"])],
    ),
)
async def test_start_in_another_working_directory(
    autojump_clock: object, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, then: str, joins: bool
) -> None:
    """The server names its new directory, and the old one stays valid for a while.  Later it returns by itself (O1)."""
    network, members = MemoryNetwork(), {name: f"{name}:1" for name in ("n1", "n2", "n3")}
    limits = trio_raft.Limits(
        segment_bytes=1 << 18,
        max_command_bytes=1024,
        max_batch_bytes=1024,
        max_frame_body=8192,
        journal_batch_bytes=8192,
    )
    seeds = iter(range(10))

    async def start(name: str, where: str, *, by_join: bool = False) -> Node:
        (tmp_path / where).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / where)
        config = trio_raft.Config(node_id=name, cluster_id="c", members=members, data_directory=name, limits=limits)
        if by_join:
            config = attrs.evolve(config, members={}, address=members[name], join=list(members.values()))
        environment = test_environment(next(seeds))
        serve = partial(trio_raft.serve_node, transport=network.transport(name), environment=environment)
        return cast("Node", await nursery.start(serve, config, Journal()))

    async with trio.open_nursery() as nursery:
        node, _, _ = [await start(name, "first") for name in members]
        await node.wait_leader()
        await node.aclose()
        node = await start("n1", "second", by_join=joins)
        await trio.sleep(1.5)
        with pytest.raises(trio_raft.NoLeader, match="another working directory") as caught:
            await node.propose(b"refused")
        assert f"{tmp_path}/second/n1, which had no log when this node started" in str(caught.value)
        await trio.sleep(20)
        if then == "corrected":
            await node.aclose()
            node = await start("n1", "first")
        else:
            if then == "restarted":
                await node.aclose()
                node = await start("n1", "second", by_join=joins)
            await trio.sleep(10)
        await node.propose(b"accepted")
        assert node.machine.commands == [b"accepted"]
        nursery.cancel_scope.cancel()


def test_only_two_different_working_directories_delay_a_return() -> None:
    """A new disk in the same place, an absolute path and a directory of an earlier version cause no delay."""
    here, absolute = incarnation_in(b"/here", "01"), Incarnation("02")
    assert working_directories_differ(here, incarnation_in(b"/there", "03"))
    assert not working_directories_differ(here, incarnation_in(b"/here", "03"))
    assert not working_directories_differ(here, absolute)
    assert not working_directories_differ(absolute, here)
