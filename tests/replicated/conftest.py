from contextlib import asynccontextmanager

import pytest
import trio

import trio_raft
from tests.replicated.sources import load
from tests.support.extent import extent
from tests.support.ports import held_ports
from tests.tasks.conftest import without_syncs
from trio_raft._server.raft.membership import bootstrap
from trio_raft._storage.open_files import has_unfinished_work
from trio_raft._types import lost_indexes
from trio_raft.testing._machine_check import other_processes

__all__ = ["load", "without_syncs"]

SMALL_LOG = trio_raft.Limits(
    max_command_bytes="128KiB",
    max_batch_bytes="128KiB",
    max_frame_body="256KiB",
    journal_batch_bytes="128KiB",
    segment_bytes="512KiB",
)
"""Each restart reads whole segments, and some tests copy them."""


@pytest.fixture
def hash_seeds(monkeypatch):
    """Says how many processes ``check_machine`` starts outside ``make soak``.  Each must import the test's module."""
    every = other_processes.HASH_SEEDS
    return lambda count: monkeypatch.setattr(other_processes, "HASH_SEEDS", extent(every[:count], every))


def use_one_hash_seed(directory):
    """As ``hash_seeds``, for a run of pytest in this directory."""
    seeds = extent(other_processes.HASH_SEEDS[:1], other_processes.HASH_SEEDS)
    (directory / "conftest.py").write_text(f"import {other_processes.__name__} as module\nmodule.HASH_SEEDS = {seeds}")


@pytest.fixture
def few_placeholders(monkeypatch):
    """A recovery would append 65,536 entries, which take seconds to write and to replay."""
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", extent(100, lost_indexes.PLACEHOLDERS))


@pytest.fixture
def short_first_start(monkeypatch):
    """A new cluster of one would first listen for a quarter of a second, in case it has belonged to a larger one."""
    monkeypatch.setattr(bootstrap, "LISTENING_INTERVALS", 0.01)


@pytest.fixture
def config(tmp_path, short_first_start):
    """Of a cluster of one, with real files and sockets."""
    with held_ports(1) as [port]:
        members = {"n1": f"127.0.0.1:{port}"}
        yield trio_raft.Config(
            node_id="n1",
            cluster_id="test",
            members=members,
            data_directory=tmp_path / "n1",
            max_clients=2,
            limits=SMALL_LOG,
        )


@pytest.fixture
def one_node(config):
    """Opens its leader, each time on the same files."""

    @asynccontextmanager
    async def opened(machine):
        async with trio_raft.open_node(config, machine) as node:
            await node.wait_leader()
            yield node
        await until_released(config)

    return opened


async def until_released(config):
    """On a busy machine, a close may leave a write behind.  That still changes the directory, and keeps it locked."""
    with trio.fail_after(60):
        while has_unfinished_work(config.data_directory):  # noqa: ASYNC110  # Threads tell nobody.
            await trio.sleep(0.01)
