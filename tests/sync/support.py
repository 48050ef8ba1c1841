"""Real nodes of ``trio_raft.sync`` on the loopback interface."""

import threading
from concurrent.futures import Future
from contextlib import contextmanager

from tests.aio.support import PATIENCE, Board, config_of
from tests.support.ports import held_ports
from trio_raft import sync


@contextmanager
def plain_node(directory, machine=None):
    """The only member of its cluster, once it leads."""
    with held_ports(1) as [port], sync.open_node(config_of(directory, port), machine or Board()) as node:
        node.wait_leader(timeout=PATIENCE)
        node.barrier(timeout=PATIENCE)
        yield node


def in_thread(function, *arguments):
    """Returns a future.  If the function hangs, the tests still end."""
    future = Future()

    def run():
        try:
            future.set_result(function(*arguments))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def commands_of(node):
    return node.read(lambda board: list(board.commands), timeout=PATIENCE)
