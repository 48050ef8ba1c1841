"""Ports of the loopback interface for the nodes."""

import errno
import random
import socket
import sys
import weakref
from contextlib import ExitStack

FIRST_PORT, LAST_PORT = 20_000, 32_000
"""Below the system's range for outgoing connections. While a node is stopped, an outgoing connection could take a port
from that range, even a peer's own attempt to dial the node."""

ATTEMPTS = 1000


class Ports:
    """Draws free ports. On Linux it also holds them, so that no other cluster takes the port of a stopped node."""

    def __init__(self) -> None:
        self._candidates = random.sample(range(FIRST_PORT, LAST_PORT), ATTEMPTS)
        self._holders = ExitStack()
        weakref.finalize(self, self._holders.close)

    def new_address(self) -> str:
        """A ``host:port`` that this object has not returned before. Raises OSError."""
        while self._candidates:
            port, holder = self._candidates.pop(), self._holders.enter_context(socket.socket())
            try:
                holder.bind(("127.0.0.1", port))
            except OSError as error:
                holder.close()
                if error.errno != errno.EADDRINUSE:
                    raise
                continue
            if sys.platform == "linux":
                # The holder does not listen. From now on it shares the port with a server, which sets this option too.
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            else:
                holder.close()
            return f"127.0.0.1:{port}"
        raise OSError(errno.EADDRINUSE, f"no free port between {FIRST_PORT} and {LAST_PORT}")
