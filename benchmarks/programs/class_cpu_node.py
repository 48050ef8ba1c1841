"""This program is a cluster of one for ``class_cpu.py``. Its arguments are a directory, a state and a number of keys.

Each line of its input names a load and a number of repetitions. It answers with the CPU seconds of one.
"""

import gc
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import trio

import trio_raft
from replicated_size_node import Account, Dicts, Numbers, Records, State, fill
from sqlite_cpu_node import free_address

LOADS = ("write", "64-writes", "snapshot", "digest", "restore")


class Defaults(Records):
    """A state in which a digest must look for blank entries."""

    entries: dict[str, Account] = defaultdict(lambda: Account(""))


STATES: dict[str, State] = {"numbers": Numbers, "records": Records, "dicts": Dicts, "defaultdict": Defaults}


async def run_load(load: str, node: trio_raft.Node[Any], state: State, pieces: list[bytes]) -> None:
    """Run it once. A snapshot and a digest follow a write, so that the node cannot use the last one again."""
    command = state.add(f"{0:08d}")
    match load:
        case "write":
            await node.propose(command)
        case "64-writes":
            async with trio.open_nursery() as nursery:
                for _ in range(64):
                    nursery.start_soon(node.propose, command)
        case "snapshot":
            await node.propose(command)
            await node.snapshot()
        case "digest":
            await node.propose(command)
            if not (await node.verify()).digests:
                raise RuntimeError("the node has made no digest")
        case _:
            state().restore(trio_raft.SavedState(node.last_applied, node.term, 1, iter(pieces)))


async def serve(directory: Path, state: State, keys: int) -> None:
    """Answer until the input ends."""
    config = trio_raft.Config(node_id="n1", cluster_id="cpu", members={"n1": free_address()}, data_directory=directory)
    async with trio_raft.open_node(config, state()) as node:
        await fill(node, state, keys)
        pieces = await node.read(lambda machine: list(machine.snapshot()))
        gc.freeze()
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            load, repetitions = line.split()
            gc.collect()  # A full collection would otherwise fall into the turn of only one checkout.
            began = time.process_time()
            for _ in range(int(repetitions)):
                await run_load(load, node, state, pieces)
            print((time.process_time() - began) / int(repetitions), flush=True)


if __name__ == "__main__":
    trio.run(serve, Path(sys.argv[1]), STATES[sys.argv[2]], int(sys.argv[3]))
