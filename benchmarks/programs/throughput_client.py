"""The client program of ``compare.py clients``: calls on the table of ``throughput_node.py``."""

from client_program import Call, Workload, main
from node_program import KEY_BYTES, Request, distinct_commands
from throughput_node import CLUSTER_ID, PublicTable


def put(request: Request) -> Call:
    """Write a key."""
    commands = distinct_commands(request["command_bytes"])
    return lambda client, number: client.propose(commands[number % len(commands)])


def get(request: Request) -> Call:
    """Read a key that ``put`` writes."""
    keys = [command[:KEY_BYTES] for command in distinct_commands(request["command_bytes"])]
    return lambda client, number: client.query(keys[number % len(keys)])


def get_absent(_request: Request) -> Call:
    """Wait for a key that nobody writes."""
    return lambda client, number: client.query(b"w%07d" % number)


TABLE = Workload(
    cluster_id=CLUSTER_ID,
    machine=PublicTable,
    greet=lambda client: client.propose(b"connects"),
    calls={"put": put, "get": get, "get absent": get_absent},
)

if __name__ == "__main__":
    main(TABLE)
