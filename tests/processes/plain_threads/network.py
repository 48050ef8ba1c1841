"""A relay in front of each member, with a gate for each direction between two members."""

import re
import socket
import threading
from contextlib import ExitStack, contextmanager
from itertools import permutations

import attrs

from tests.support.ports import held_ports
from tests.support.relay import Relay

OUTSIDE = "outside"
"""In the gates, this stands for all clients."""


@attrs.frozen
class Network:
    members: dict[str, str]
    """The addresses of the relays."""
    listen: dict[str, str]
    """The addresses behind them."""
    gates: dict[tuple[str, str], threading.Event]
    """While one is not set, nothing passes from the first to the second."""
    doors: list[Relay]


@contextmanager
def open_network(ids):
    """The ids must be so long that no other bytes of a handshake look like one."""
    network = Network({}, {}, {pair: threading.Event() for pair in permutations([*ids, OUTSIDE], 2)}, [])
    with held_ports(len(ids)) as known, held_ports(len(ids)) as hidden, ExitStack() as stack:
        for gate in network.gates.values():
            gate.set()
            stack.callback(gate.set)
        for member, port, target in zip(ids, known, hidden, strict=True):
            others = [other for other in (*ids, OUTSIDE) if other != member]
            gates = {other: (network.gates[other, member], network.gates[member, other]) for other in others}
            door = stack.enter_context(Door(port, target, gates))
            network.doors.append(door)
            network.members[member] = door.address
            network.listen[member] = f"127.0.0.1:{target}"
        yield network


class Door(Relay):
    """Finds the gates of a connection by its first message, which names its sender before any other member."""

    def __init__(self, port, target, gates):
        super().__init__(port, target)
        self._gates = gates

    def gates_of(self, caller):
        hello = caller.recv(4096, socket.MSG_PEEK).decode("latin-1")
        if not hello:
            raise ConnectionError("it was closed before its first message")
        sender = re.search("|".join(self._gates), hello)
        return self._gates[sender[0] if sender else OUTSIDE]
