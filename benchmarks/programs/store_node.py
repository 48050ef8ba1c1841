"""A member of the store for ``compare.py store``: as ``trio-raft serve``, but controlled over standard input."""

import argparse
from pathlib import Path

import trio

import trio_raft
from node_program import (
    Answer,
    Request,
    RequestFailed,
    given_settings,
    propose_in_loops,
    serve_requests,
    tune_garbage_collector,
)
from trio_raft.store import open_store


async def serve(config: trio_raft.Config) -> None:
    """Run the member, and answer requests until standard input ends."""
    async with open_store(config) as store:
        if (node := store.node) is None:
            raise AssertionError("a member has a node")

        async def handle(request: Request) -> Answer:
            match request["do"]:
                case "leader":
                    return {"leader": await node.wait_leader()}
                case "usage":
                    now = node.statistics()
                    written = {"entries": now.journal.entries, "batches": now.journal.batches}
                    return {**written, "term": now.term, "snapshots": now.snapshots.taken}
                case "propose":
                    load = {name: request[name] for name in ("callers", "seconds", "command_bytes")}
                    return await propose_in_loops(lambda value: store.put("other", value), **load)
                case "count leases":
                    state = node.machine._state  # noqa: SLF001  # Nothing public counts the grants.
                    leases = {"leases": state.leases.count, "granted": state.leases.granted}
                    return {**leases, "waiters": state.leases.waiters, "schedules": len(state.schedules.by_name)}
                case "clients":
                    return {"address": config.members[config.node_id]}
                case "snapshot":
                    await node.snapshot()
                    return {}
                case unknown:
                    raise RequestFailed(f"unknown request {unknown!r}")

        await serve_requests(handle)


def main() -> None:
    """Read the arguments and run the member."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node_id")
    parser.add_argument("members", nargs="+", metavar="ID=HOST:PORT", help="all members, including this one")
    parser.add_argument("--directory", type=Path, required=True, help="the data directory of this member")
    parser.add_argument("--certificates", type=Path, help="what trio-raft certificates has created, for TLS")
    arguments = parser.parse_args()
    config = trio_raft.Config(
        node_id=arguments.node_id,
        cluster_id="store",
        members=dict(member.split("=", 1) for member in arguments.members),
        data_directory=arguments.directory,
        timeouts=trio_raft.Timeouts(**given_settings("timeouts")),
        limits=trio_raft.Limits(**given_settings("limits")),
        max_clients=1024,
        tls=arguments.certificates and trio_raft.TLS.from_directory(arguments.certificates / arguments.node_id),
    )
    tune_garbage_collector()
    trio.run(serve, config)


if __name__ == "__main__":
    main()
