"""A child process: a member of a bank, whose database is in its data directory.

    python -m tests.torture.bank_member ID ID=HOST:PORT... --directory DIRECTORY

It talks with its parent as ``cluster_demo.node`` does, and ends when its input ends. These are the requests::

    {"id": 1, "do": "transfer", "arguments": […]}    {"id": 1, "ids": […]}      of its rows: none if it was rejected
    {"id": 2, "do": "total"}                         {"id": 2, "total": 400}
    {"id": 3, "do": "dump"}                          {"id": 3, "part": [[receipt, ids], …]} … {"id": 3, "problems": […]}
    {"id": 4, "do": "verify"}                        {"id": 4, "diverged": […], "missing": […]}
"""

from types import SimpleNamespace

import trio

import trio_raft
from cluster_demo.node import report_events, report_status
from cluster_demo.processes import Channel, Message, channel_to_parent
from tests.sqlite.bank import TOTAL, NewBank
from tests.torture.member import main

ROWS_IN_PART = 1000


async def serve(config: trio_raft.Config) -> None:
    parent = channel_to_parent()
    machine = SimpleNamespace(entries_applied=0)  # The example's status has this count, and the bank has none.
    async with trio_raft.open_node(config, NewBank(config.data_directory / "bank.db")) as node:
        with node.events() as events:
            async with trio.open_nursery() as nursery:
                await parent.send({"ready": True})
                nursery.start_soon(report_status, node, machine, parent)
                nursery.start_soon(report_events, events, node, machine, parent)
                async for request in parent:
                    nursery.start_soon(answer, node, parent, request)
                nursery.cancel_scope.cancel()


async def answer(node: trio_raft.Node[NewBank], parent: Channel, request: Message) -> None:
    try:
        reply = await carry_out(node, parent, request)
    except trio_raft.MethodFailed as failure:
        is_rejected = request["do"] == "transfer" and "CHECK constraint failed" in str(failure)
        reply = {"ids": []} if is_rejected else {"error": str(failure), "is_wrong": True}
    except (trio_raft.RaftError, trio.ClosedResourceError, OSError) as error:
        reply = {"error": str(error)}
    await parent.send({"id": request["id"], **reply})


async def carry_out(node: trio_raft.Node[NewBank], parent: Channel, request: Message) -> Message:
    match request["do"]:
        case "transfer":
            return {"ids": [await node.propose(NewBank.transfer(*request["arguments"]))]}
        case "total":
            return {"total": await node.query(NewBank.total())}
        case "dump":
            rows = list((await node.read(NewBank.ids_by_receipt)).items())
            for start in range(0, len(rows), ROWS_IN_PART):
                await parent.send({"id": request["id"], "part": rows[start : start + ROWS_IN_PART]})
            return {"problems": await node.read(problems_of)}
        case "verify":
            found = await node.verify()
            return {"diverged": found.diverged, "missing": found.missing}
        case unknown:
            return {"error": f"unknown request {unknown!r}"}


def problems_of(bank: NewBank) -> list[str]:
    problems = [f"integrity_check says: {line}" for line in bank.integrity() if line != "ok"]
    if (total := bank.total()) != TOTAL:
        problems.append(f"the total is {total}, not {TOTAL}")
    if balances := bank.unexplained_balances():
        problems.append(f"these balances do not follow from the ledger: {balances}")
    return problems


if __name__ == "__main__":
    main(serve, "bank", __doc__)
