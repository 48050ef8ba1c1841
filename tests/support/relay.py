"""A relay on loopback, in threads, whose connections a test can hold up, slow down and cut."""

import socket
import threading
import time
from contextlib import suppress


class Relay:
    """Passes each connection to a port on to another one.  Use it in a ``with`` block."""

    def __init__(self, port, target):
        self.address = f"127.0.0.1:{port}"
        self.passes_requests, self.passes_replies = threading.Event(), threading.Event()
        self.has_held = threading.Event()
        self.cuts_next_reply = self.splits_next_reply = False
        self._target = target
        self._listener = socket.create_server(("127.0.0.1", port))
        self._open = set()
        self.release()

    def __enter__(self):
        threading.Thread(target=self._accept, daemon=True).start()
        return self

    def __exit__(self, *error):
        _shut(self._listener)
        self._listener.close()
        self.cut()
        self.release()

    def hold(self):
        self.passes_requests.clear()
        self.passes_replies.clear()

    def release(self):
        self.passes_requests.set()
        self.passes_replies.set()

    def cut(self):
        for each in self._open.copy():
            _shut(each)

    def gates_of(self, caller):
        """The events that let the requests and the replies of this connection pass."""
        return self.passes_requests, self.passes_replies

    def _accept(self):
        with suppress(OSError):
            while True:
                caller, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[caller], daemon=True).start()

    def _serve(self, caller):
        with caller, suppress(OSError), socket.create_connection(("127.0.0.1", self._target)) as member:
            self._open |= {caller, member}
            for each in (caller, member):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            there, back = self.gates_of(caller)
            replies = threading.Thread(target=self._pass, args=[member, caller, back, True], daemon=True)
            replies.start()
            self._pass(caller, member, there, False)
            replies.join()
            self._open -= {caller, member}

    def _pass(self, source, sink, passes, are_replies):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if not passes.is_set():
                    self.has_held.set()
                    passes.wait()
                if are_replies and self.cuts_next_reply:
                    self.cuts_next_reply = False
                    break
                if are_replies and self.splits_next_reply:
                    self.splits_next_reply = False
                    sink.sendall(data[: len(data) // 2])
                    time.sleep(0.005)
                    data = data[len(data) // 2 :]
                sink.sendall(data)
        _shut(source)
        _shut(sink)


def _shut(connected):
    with suppress(OSError):
        connected.shutdown(socket.SHUT_RDWR)
