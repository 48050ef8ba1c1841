"""The listening sockets of ``--http`` and ``--etcd``."""

import errno
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from trio_raft._errors import ConfigurationError
from trio_raft._settings.names import split_address


@contextmanager
def listening(address: str, setting: str) -> Iterator[list[socket.socket]]:
    """Listen on each IP address that ``address`` resolves to, and yield the sockets.  Raises ConfigurationError."""
    with ExitStack() as stack:
        try:
            found = socket.getaddrinfo(*split_address(setting, address), type=socket.SOCK_STREAM)
        except OSError as error:
            raise ConfigurationError(
                setting, f"cannot look up {address}: {error.strerror}; check the host name"
            ) from None
        sockets: list[socket.socket] = []
        problem = ""
        for family, place in dict.fromkeys((each[0], each[4]) for each in found):
            try:
                sockets.append(
                    stack.enter_context(socket.create_server(place, family=family, backlog=socket.SOMAXCONN))
                )
            except OSError as error:
                problem = os.strerror(error.errno or 0)
                # A name such as localhost may have an address that this machine lacks.
                if error.errno not in (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT):
                    sockets.clear()
                    break
        if not sockets:
            raise ConfigurationError(setting, f"cannot listen on {address}: {problem}; choose another address")
        yield sockets
