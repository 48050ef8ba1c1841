"""Clients of the releases with servers of this checkout, and the reverse."""

import json
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.ports import held_ports

OLD, NEW = "abc1bd2", None
PAIRS = [pair for old in (OLD, "4e4a419", "8f1b4dd2") for pair in ((old, NEW), (NEW, old))]
PROGRAM = [sys.executable, "-m", "tests.releases.outside"]


@contextmanager
def servers(directory, options):
    """Yields the members, with the leader first."""
    with held_ports(3) as ports, ExitStack() as stack:
        members, processes = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}, []
        for name in members:
            command = [*PROGRAM, "server", directory, name, json.dumps(members)]
            processes.append(stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, **options)))
            stack.callback(processes[-1].kill)
        for process in processes:
            assert Path(json.loads(process.stdout.readline())).parents[1].samefile(options["cwd"])
            leader = json.loads(process.stdout.readline())
        yield {leader: members[leader]} | members


def call(options, members, *calls):
    command = [*PROGRAM, "client", json.dumps(members), json.dumps(calls)]
    source, *outcomes = map(json.loads, subprocess.check_output(command, timeout=60, **options).splitlines())
    assert Path(source).parents[1].samefile(options["cwd"])
    return outcomes


@pytest.mark.parametrize(("client", "server"), PAIRS)
def test_calls(tmp_path, python_of, client, server):
    """Writes, queries and rejections, through the leader and through each follower."""
    with servers(tmp_path, python_of(server)) as members:
        for turn, (name, address) in enumerate(members.items()):
            writes, queries, rejections = call(
                python_of(client),
                {name: address},
                [("propose", name)] * 100,
                [("query", name)] * 100,
                [("propose", "refused"), ("query", "refused")],
            )
            assert sorted(writes) == list(range(100 * turn + 1, 100 * turn + 101))
            assert queries == [100] * 100
            assert rejections == ["Rejected: no such command", "Rejected: no such query"]


def test_old_client_cannot_wait(tmp_path, python_of):
    with servers(tmp_path, python_of(NEW)) as members:
        [error], [later] = call(python_of(OLD), members, [("query", "wait")], [("propose", "a")])
    assert error.startswith("ValueError: ")
    assert "this client's version of trio_raft does not support waiting queries. Upgrade it" in error
    assert later == 1


def test_old_servers_need_ids(tmp_path, python_of):
    with servers(tmp_path, python_of(OLD)) as members:
        [[error]] = call(python_of(NEW), list(members.values()), [("query", "a")])
    assert error.startswith("NoLeader: ")
    assert "needs its id beside the address. Name it, or upgrade the server" in error
