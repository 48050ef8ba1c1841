"""The reference for installing a snapshot: a copy of a file over a socket, without any library.

One process reads the file and sends it.  Another receives it, writes a file and syncs it at the end.  Run as a program,
this module is one of the two processes.
"""

import contextlib
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

BLOCK_BYTES = 1 << 20
CONNECT_SECONDS = 60.0


def make_file(path: Path, size: int) -> None:
    """Write and sync a file of random bytes."""
    block = os.urandom(BLOCK_BYTES)
    with path.open("wb") as file:
        for offset in range(0, size, BLOCK_BYTES):
            file.write(block[: size - offset])
        file.flush()
        os.fsync(file.fileno())


@contextlib.contextmanager
def held_memory(size: int) -> Iterator[None]:
    """Let another process touch this much memory, and free it when the block ends.

    A virtual machine may return memory to the host after it was free for some seconds.  Then the first touch of each
    page costs several times as much as writing it.  So begin each measurement right after such a block.
    """
    touch = f"import sys; memory = bytearray({size}); memory[::4096] = bytes(len(memory[::4096])); print('touched')"
    wait = "sys.stdout.flush(); sys.stdin.read()"
    command = [sys.executable, "-c", f"{touch}; {wait}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0) as holder:
        try:
            _first_word(holder)
            yield
        finally:
            holder.kill()


def copy_rate(source: Path, target: Path) -> float:
    """Bytes per second when copying a file over a socket, from the first byte to the sync. Removes the target."""
    size = source.stat().st_size
    receiver = _start("receive", str(target))
    try:
        port = _first_word(receiver)
        sender = _start("send", str(source), port)
        try:
            seconds = float(_first_word(receiver))
        finally:
            _end(sender)
    finally:
        _end(receiver)
        target.unlink(missing_ok=True)
    return size / seconds


def _start(*arguments: str) -> "subprocess.Popen[bytes]":
    # Its own process group, so that Ctrl-C in the terminal reaches only the program that started this one.
    return subprocess.Popen([sys.executable, __file__, *arguments], stdout=subprocess.PIPE, process_group=0)


def _first_word(process: "subprocess.Popen[bytes]") -> str:
    if process.stdout is None:
        raise AssertionError("the process was started with a pipe for its output")
    line = process.stdout.readline().decode()
    if not line:
        raise OSError("a process of the plain copy ended too early")
    return line.strip()


def _end(process: "subprocess.Popen[bytes]") -> None:
    process.kill()
    process.wait()
    if process.stdout is not None:
        process.stdout.close()


# ------------------------------------------------------------------------------------------- the two processes


def send(source: Path, port: int) -> None:
    """Read the file and write it to the socket."""
    with source.open("rb", buffering=0) as file, socket.create_connection(("127.0.0.1", port)) as connection:
        while block := file.read(BLOCK_BYTES):
            connection.sendall(block)


def receive(target: Path) -> None:
    """Read the socket, write the file and sync it. Prints the port first, and the seconds at the end."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        print(server.getsockname()[1], flush=True)
        server.settimeout(CONNECT_SECONDS)
        connection, _ = server.accept()
    buffer = bytearray(BLOCK_BYTES)
    view = memoryview(buffer)
    with connection, target.open("wb", buffering=0) as file:
        began = time.monotonic()
        while received := connection.recv_into(buffer):
            file.write(view[:received])
        os.fdatasync(file.fileno())
        print(time.monotonic() - began, flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "send":
        send(Path(sys.argv[2]), int(sys.argv[3]))
    else:
        receive(Path(sys.argv[2]))
