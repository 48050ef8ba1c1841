"""A relay in front of each member, with a gate for each pair of members."""

import re
import socket
import threading
from contextlib import ExitStack, contextmanager
from itertools import combinations

import attrs

from tests.support.ports import held_ports
from tests.support.relay import Relay


@attrs.frozen
class Network:
    members: dict[str, str]
    """The addresses of the relays."""
    listen: dict[str, str]
    """The addresses behind them."""
    gates: dict[frozenset[str], threading.Event]
    """While one is not set, nothing passes between these two members."""


@contextmanager
def open_network(ids):
    """The ids must be so long that no other bytes of a handshake look like one."""
    network = Network({}, {}, {frozenset(pair): threading.Event() for pair in combinations(ids, 2)})
    with held_ports(len(ids)) as known, held_ports(len(ids)) as hidden, ExitStack() as stack:
        for gate in network.gates.values():
            gate.set()
            stack.callback(gate.set)
        for member, port, target in zip(ids, known, hidden, strict=True):
            gates = {other: network.gates[frozenset([member, other])] for other in ids if other != member}
            network.members[member] = stack.enter_context(Door(port, target, gates)).address
            network.listen[member] = f"127.0.0.1:{target}"
        yield network


class Door(Relay):
    """Finds the gate of a connection by its first message, which names its sender before any other member."""

    def __init__(self, port, target, gates):
        super().__init__(port, target)
        self._gates = gates

    def gates_of(self, caller):
        hello = caller.recv(4096, socket.MSG_PEEK).decode("latin-1")
        sender = re.search("|".join(self._gates), hello)
        if sender is None:
            raise ConnectionError("it was closed before its first message")
        return self._gates[sender[0]], self._gates[sender[0]]
