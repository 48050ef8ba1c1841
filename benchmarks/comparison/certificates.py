"""What a limited certificate costs, and what its checks cost the clients that have a full one.

The differences are a few percent. So the clusters keep running, and their clients take many short turns.
"""

import sys
from collections import deque
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

import attrs

from . import store
from .children import output_of, run_child
from .interleaving import Plan, Results, Turn
from .outside import Outside, leader_address
from .systems import BASELINE, PROGRAMS, START_SECONDS, STORE, System
from .tables import Row, at_least, by_round, side_by_side

COLUMNS = {name: form for name, form in store.COLUMNS.items() if "cpu" not in name}

NAMESPACE = "shop"
DIRECTORIES = {"full": "client", "limited": f"client@{NAMESPACE}"}
GOALS = {"full": 0.97, "limited": 0.9}
"""Relative to the baseline, or else to the full certificate."""


async def measure(plan: Plan, results: Results) -> None:
    """Make one row for each round, client and load."""
    async with AsyncExitStack() as running:
        clients = deque(await _start_all(store.with_store(plan), results, running))
        for number in range(1, plan.rounds + 1):
            for call in "put", "get":
                for callers in plan.callers:
                    load = f"{store.CALLS[call]}, {store.callers_in_words(callers)}"
                    for certificate, client in clients:
                        figures = await client.measure(call, callers=callers, seconds=plan.seconds)
                        row = {**figures, "value": figures["writes_per_second"]}
                        attrs.evolve(client.turn, round=number).record(row, load=load, certificate=certificate)
            clients.rotate()


async def create_certificates(plan: Plan) -> Path:
    """Make those of three members and of ``DIRECTORIES``, and return their directory."""
    tls = plan.directory / "tls"
    members = [f"n{number}=127.0.0.1:{number}" for number in (1, 2, 3)]  # The ports are not in the certificates.
    create = [sys.executable, "-m", "trio_raft", "certificates", str(tls), *members, "client"]
    await output_of([*create, f"--namespace={NAMESPACE}"], within=START_SECONDS)
    return tls


def with_tls(system: System, tls: Path) -> System:
    """The store, whose members use these certificates."""
    return attrs.evolve(system, program=(*system.program, f"--certificates={tls}"))


async def _start_all(plan: Plan, results: Results, running: AsyncExitStack) -> list[tuple[str, Outside]]:
    tls = await create_certificates(plan)
    clients: list[tuple[str, Outside]] = []
    for system in plan.systems:
        for certificate in ["full"] if system.name == BASELINE else DIRECTORIES:
            # Each has its own cluster.  A shared one would hold twice as many keys as the baseline's.
            (directory := plan.directory / f"{system.name}-{certificate}").mkdir()
            cluster = await running.enter_async_context(with_tls(system, tls).start(directory, 3))
            turn = Turn(system=system, round=0, cluster=cluster, leader=await cluster.leader(), results=results)
            command = [*system.python, str(PROGRAMS / "store_client.py"), await leader_address(turn)]
            command.append(f"--tls={tls / DIRECTORIES[certificate]}")
            child = await running.enter_async_context(run_child(certificate, command, directory / f"{certificate}.log"))
            await (client := Outside(turn, child, plan.command_bytes)).connect(1)
            await store.fill_and_warm_up(client, plan)
            clients.append((certificate, client))
    return clients


def summarise(rows: Sequence[Row]) -> list[Row]:
    """Make one row for each load and certificate."""
    has_baseline = any(row["system"] == BASELINE for row in rows)
    table = []
    for load in dict.fromkeys(str(row["load"]) for row in rows):
        theirs = by_round(rows, "value", system=BASELINE if has_baseline else STORE.name, load=load, certificate="full")
        for certificate in GOALS if has_baseline else ["limited"]:
            ours = by_round(rows, "value", system=STORE.name, load=load, certificate=certificate)
            names: Row = {"load": f"{load}, {certificate}", "beside": BASELINE if has_baseline else "full"}
            table.append(at_least(GOALS[certificate], {**names, **side_by_side(ours, theirs)}))
    return table
