"""One node of the skeleton: the minimum that a durable, replicated log in pure Python on Trio must do.

This is not Raft. The first member is always the leader. There are no terms, no elections and no recovery, and a broken
connection ends the program. But each command costs what it must: it is encoded once, with a checksum, appended to a
segment that was filled with zeros before, made durable, and sent over TCP to each follower, which checks it and makes
it durable too. A majority commits it, every node applies it, and one direct reschedule wakes its caller. Entries are
tuples.

House rule: the skeleton gets every improvement of trio_raft's engine, so that it stays the bound. It uses the package's
own code for files, worker threads and sockets. Work that need not wait happens in the step that makes it
possible. A separate task sends only when a socket is full.

To read along: on the leader ``Leader.propose`` → ``_append`` (encode, send, sync) → ``_receive`` (a follower has it) →
``_advance`` (a majority has it: apply, wake the caller). On a follower ``follow``.
"""

import argparse
import os
import socket
import struct
import sys
import zlib
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import trio

from node_program import KEY_BYTES, Answer, Request, RequestFailed, propose_in_loops, serve_requests
from trio_raft._runtime.environment import Worker
from trio_raft._runtime.threads import WorkerThreads
from trio_raft._storage.files import SECTOR_BYTES, OsFiles, aligned_copy
from trio_raft._transport.tcp import TCPStream

RECORD = struct.Struct("<QQBII")
"""Term, index, kind, length, checksum: a record of Raft's log needs the same fields."""
FRAME = struct.Struct("<IQQ")
"""Bytes of the records that follow, index of the last record, commit index."""
ACKNOWLEDGEMENT = struct.Struct("<Q")
TERM, KIND = 1, 0

BATCH_ENTRIES = 1024
SEGMENT_BYTES = 16 << 20
REDIAL_SECONDS = 0.02

Entry = tuple[int, int, int, bytes]
"""Term, index, kind, command."""


class Segments:
    """The log's files. Each is filled with zeros in advance, so that a sync writes only data and no metadata."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files = OsFiles()
        self._files.sync_directory(directory.parent)
        self._threads = WorkerThreads()
        self._ahead = ThreadPoolExecutor(max_workers=1)
        self._count = 0
        self._next = self._ahead.submit(self._prepare)
        self._file = -1
        self._end = SEGMENT_BYTES

    async def append(self, records: bytes) -> None:
        """Return when the records are durable."""
        data = aligned_copy(records + bytes(-len(records) % SECTOR_BYTES))
        if self._end + len(data) > SEGMENT_BYTES:
            await self._threads(Worker.JOURNAL, self._begin_segment)
        await self._threads(Worker.JOURNAL, lambda: self._files.write_durably(self._file, data, offset=self._end))
        self._end += len(data)

    def close(self) -> None:
        """End the threads."""
        self._ahead.shutdown()
        self._threads.close()

    def _begin_segment(self) -> None:
        if self._file >= 0:
            os.close(self._file)
        self._file, self._end = self._next.result(), 0
        self._next = self._ahead.submit(self._prepare)

    def _prepare(self) -> int:
        file = os.open(self._directory / f"{self._count}", os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600)
        self._count += 1
        os.write(file, bytes(SEGMENT_BYTES))
        os.fsync(file)
        self._files.sync_directory(self._directory)
        self._files.bypass_cache(file)
        return file


class Slot:
    """Lets one task sleep until it is woken. Waking has no effect while no task sleeps.

    So a task must check its queue before it sleeps.
    """

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None

    async def sleep(self) -> None:
        """Sleep until ``wake`` is called."""
        self._task = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(self._forget)

    def wake(self) -> None:
        """Wake the sleeping task, if there is one."""
        task, self._task = self._task, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _forget(self, _: object) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED


def _never(_: object) -> trio.lowlevel.Abort:
    return trio.lowlevel.Abort.FAILED


class Sender:
    """Sends frames to one follower, in order, and never makes the leader wait."""

    def __init__(self, stream: TCPStream) -> None:
        self._stream = stream
        self._unsent = bytearray()
        self._slot = Slot()

    def send(self, frame: bytes) -> None:
        """Send what the socket takes now, and leave the rest to ``run``."""
        sent = 0 if self._unsent else self._stream.send_nowait(frame)
        if sent < len(frame):
            self._unsent += memoryview(frame)[sent:]
            self._slot.wake()

    async def run(self) -> None:
        """Send what a full socket did not take, until cancelled."""
        while True:
            if not self._unsent:
                await self._slot.sleep()
            await self._stream.wait_send_all_might_not_block()
            with memoryview(self._unsent) as unsent:
                sent = self._stream.send_nowait(unsent)
            del self._unsent[:sent]


class Leader:
    """The leader: it appends, sends, counts acknowledgements and applies."""

    def __init__(self, segments: Segments, followers: list[TCPStream]) -> None:
        self.log: list[Entry] = []
        self.batches = 0
        self._segments = segments
        self._followers = followers
        self._queue: list[tuple[bytes, trio.lowlevel.Task]] = []
        self._waiting: list[trio.lowlevel.Task] = []
        """The callers of the entries that are not applied yet, in order."""
        self._match = [0] * (1 + len(followers))
        """The last durable index of each node; the leader's is the first."""
        self._commit = 0
        self._table: dict[bytes, bytes] = {}
        self._appender = Slot()
        self._senders = [Sender(stream) for stream in followers]

    async def propose(self, command: bytes) -> None:
        """Replicate a command. Returns when it is durable on a majority and applied here."""
        self._queue.append((command, trio.lowlevel.current_task()))
        self._appender.wake()
        await trio.lowlevel.wait_task_rescheduled(_never)

    async def run(self) -> None:
        """Run the leader's tasks until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._append)
            for number, sender in enumerate(self._senders):
                nursery.start_soon(sender.run)
                nursery.start_soon(self._receive, number)

    async def _append(self) -> None:
        while True:
            # Either way the task yields once, so that callers that were woken together can join the batch.
            if self._queue:
                await trio.lowlevel.checkpoint()
            else:
                await self._appender.sleep()
            batch = self._queue[:BATCH_ENTRIES]
            del self._queue[:BATCH_ENTRIES]
            records = self._encode(batch)
            last = len(self.log)
            frame = FRAME.pack(len(records), last, self._commit) + records
            for sender in self._senders:
                sender.send(frame)
            self.batches += 1
            await self._segments.append(records)
            self._match[0] = last
            self._advance()

    def _encode(self, batch: list[tuple[bytes, trio.lowlevel.Task]]) -> bytes:
        pack, checksum = RECORD.pack, zlib.crc32
        parts: list[bytes] = []
        index = len(self.log)
        for command, caller in batch:
            index += 1
            self.log.append((TERM, index, KIND, command))
            self._waiting.append(caller)
            parts.append(pack(TERM, index, KIND, len(command), checksum(command)))
            parts.append(command)
        return b"".join(parts)

    async def _receive(self, number: int) -> None:
        stream = self._followers[number]
        unread = b""
        while received := await stream.receive_some():
            unread += received
            whole = len(unread) // ACKNOWLEDGEMENT.size * ACKNOWLEDGEMENT.size
            if whole:
                (self._match[1 + number],) = ACKNOWLEDGEMENT.unpack_from(unread, whole - ACKNOWLEDGEMENT.size)
                unread = unread[whole:]
                self._advance()
        raise AssertionError("a follower ended")

    def _advance(self) -> None:
        majority = len(self._match) // 2 + 1
        commit = sorted(self._match)[-majority]
        if commit <= self._commit:
            return
        wake, table = trio.lowlevel.reschedule, self._table
        for _, _, _, command in self.log[self._commit : commit]:
            table[command[:KEY_BYTES]] = command[KEY_BYTES:]
        count = commit - self._commit
        self._commit = commit
        for caller in self._waiting[:count]:
            wake(caller)
        del self._waiting[:count]


async def follow(segments: Segments, leader: TCPStream) -> None:
    """Run a follower until the leader ends."""
    log: list[Entry] = []
    table: dict[bytes, bytes] = {}
    applied = commit = last = 0
    unread = bytearray()
    try:
        while received := await leader.receive_some():
            unread += received
            position, records = 0, bytearray()
            while len(unread) >= position + FRAME.size:
                length, frame_last, frame_commit = FRAME.unpack_from(unread, position)
                end = position + FRAME.size + length
                if len(unread) < end:
                    break
                records += unread[position + FRAME.size : end]
                last, commit, position = frame_last, frame_commit, end
            del unread[:position]
            if records:
                whole = bytes(records)
                decode_into(log, whole)
                await segments.append(whole)
                # This yields only if the socket is full.
                await leader.send_all(ACKNOWLEDGEMENT.pack(last))
            for _, _, _, command in log[applied:commit]:
                table[command[:KEY_BYTES]] = command[KEY_BYTES:]
            applied = commit
    except trio.BrokenResourceError:
        return  # the leader was killed


def decode_into(log: list[Entry], records: bytes) -> None:
    """Check each record, and append it to the log."""
    unpack, checksum, header = RECORD.unpack_from, zlib.crc32, RECORD.size
    position, size = 0, len(records)
    while position < size:
        term, index, kind, length, expected = unpack(records, position)
        position += header
        command = records[position : position + length]
        if checksum(command) != expected:
            raise AssertionError(f"the record of index {index} is damaged")
        log.append((term, index, kind, command))
        position += length


async def connect(addresses: list[str]) -> list[TCPStream]:
    """Connect to each follower, as soon as it listens."""
    streams = []
    for address in addresses:
        host, port = address.rsplit(":", 1)
        while True:
            try:
                streams.append(take_over(await trio.open_tcp_stream(host, int(port))))
                break
            except OSError:
                await trio.sleep(REDIAL_SECONDS)
    return streams


async def accept(address: str) -> TCPStream:
    """Accept the leader's connection."""
    host, port = address.rsplit(":", 1)
    [listener] = await trio.open_tcp_listeners(int(port), host=host)
    async with listener:
        return take_over(await listener.accept())


def take_over(stream: trio.SocketStream) -> TCPStream:
    """Give the socket to the package's stream, which can send without yielding. Trio has set TCP_NODELAY."""
    connected = socket.socket(fileno=stream.socket.detach())
    connected.setblocking(False)
    return TCPStream(connected)


async def serve(name: str, members: dict[str, str], segments: Segments) -> None:
    """Run the node, and answer requests until standard input ends."""
    leads, *others = members
    async with trio.open_nursery() as nursery:
        leader = None
        if name == leads:
            leader = Leader(segments, await connect([members[other] for other in others]))
            nursery.start_soon(leader.run)
        else:
            nursery.start_soon(follow, segments, await accept(members[name]))
        await serve_requests(request_handler(leads, leader))
        nursery.cancel_scope.cancel()


def request_handler(leads: str, leader: Leader | None) -> Callable[[Request], Awaitable[Answer]]:
    """Return the function that answers one request."""

    async def handle(request: Request) -> Answer:
        match request["do"], leader:
            case "leader", _:
                return {"leader": leads}
            case "usage", Leader():
                return {"entries": len(leader.log), "batches": leader.batches, "term": TERM}
            case "propose", Leader():
                return await propose_in_loops(
                    leader.propose,
                    callers=request["callers"],
                    seconds=request["seconds"],
                    command_bytes=request["command_bytes"],
                )
            case unknown, _:
                raise RequestFailed(f"unknown request {unknown!r}")

    return handle


def main() -> None:
    """Read the arguments and run the node."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name")
    parser.add_argument("members", nargs="+", metavar="NAME=HOST:PORT", help="all members; the first one is the leader")
    parser.add_argument("--directory", type=Path, required=True, help="the directory for this node's log")
    arguments = parser.parse_args()
    arguments.directory.mkdir()
    segments = Segments(arguments.directory)
    try:
        trio.run(serve, arguments.name, dict(member.split("=", 1) for member in arguments.members), segments)
    except* OSError as errors:
        sys.exit(f"{arguments.name}: {errors.exceptions[0]}")
    finally:
        segments.close()


if __name__ == "__main__":
    main()
