"""The client program of ``compare.py costs`` and ``sqlite``: inserts into the table of ``sqlite_node.py``."""

from client_program import Call, Workload, main
from node_program import Request
from sqlite_node import CLUSTER_ID, Items


def insert(request: Request) -> Call:
    """Add a row."""
    value = bytes(request["command_bytes"])
    return lambda client, _number: client.propose(Items.insert(value))


def compute_and_insert(request: Request) -> Call:
    """Add a row, after the request's ``steps`` of Python."""
    value = bytes(request["command_bytes"])
    return lambda client, _number: client.propose(Items.compute_and_insert(request["steps"], value))


ITEMS = Workload(
    cluster_id=CLUSTER_ID,
    machine=Items,
    greet=lambda client: client.propose(Items.insert(b"connects")),
    calls={"insert": insert, "compute and insert": compute_and_insert},
)

if __name__ == "__main__":
    main(ITEMS)
