"""A simulated network on virtual time.

``MemoryNetwork`` gives each node a ``Transport``.  Messages arrive after the latency of their link, which is a directed
pair of nodes; ``streams`` has the connections.  These faults are possible, and ``injected`` counts them:

* links: slow (``set_latency``), narrow (``set_bandwidth``), blocked for a while (``clog``), cut in one direction, with
  a middlebox that forgets idle connections (``forget_idle``);
* connections: reset, torn (a part of a message arrives, then a reset), half open; refused dials;
* nodes: paused (the process stops, its machine still receives), frozen (no power), killed (the machine closes all
  connections of the process);
* names: the name server of a node is slow, or knows no name.  What the node does then is the real code (``names.py``).

A cut works as with TCP.  Sent data waits, and arrives after ``heal``.  Until then the sender notices nothing until its
buffer is full; the receiver gets nothing, not even the close of the connection; new dials wait.  No stream ever loses
bytes and delivers later ones: real TCP connections do not do that.  One simplification: a link that is cut in one
direction still delivers in the other, without acknowledgements.

House rule: the same calls in the same order give the same run.  So there are no sets and no real time.
"""

import errno
import os
import random
import socket
from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial

import attrs
import trio

from trio_raft._settings.names import host_and_port
from trio_raft._transport.names import HostName
from trio_raft.abc import Transport
from trio_raft.testing._world.determinism import Latency
from trio_raft.testing._world.streams import BUFFER_BYTES, READ_DELAY, Host, Link, MemoryStream, Pipe

DEFAULT_DELAY = 0.0005
"""The default one-way latency of a link, in seconds."""

BACKLOG = 64
"""The most connections that may wait for a listener to accept them; more are refused."""


class MemoryNetwork:
    """A simulated network in memory: its hosts, the links between them, and methods to inject faults."""

    def __init__(
        self,
        *,
        delay: float = DEFAULT_DELAY,
        buffer_bytes: int = BUFFER_BYTES,
        latency: Latency | None = None,
        generator: random.Random | None = None,
    ) -> None:
        self.injected: dict[str, int] = {}
        """Kind of fault → how often it happened."""
        self._latency = latency or Latency(delay)
        self._random = generator or random.Random(0)
        self._buffer_bytes = buffer_bytes
        self._hosts: dict[str, Host] = {}
        self._links: dict[tuple[str, str], Link] = {}
        self._refusing: dict[tuple[str, str], None] = {}
        """The connections to refuse, as (dialling node, dialled node).  An empty dialling node stands for all nodes."""
        self._listeners: dict[str, MemoryListener] = {}
        self._owners: dict[str, str] = {}
        """Address → the node that last listened there; packets to a dead node still travel over the link to it."""
        self.has_certificates = False
        """Whether each end of a connection proves its name to the other, as with TLS certificates."""
        self.certificates: dict[str, str] = {}
        """The name in each host's certificate.  For a host that is not listed, it is the host's own name."""
        self._name_servers: dict[str, NameServer] = {}
        """The name server of each node whose DNS lookups are slow or fail."""
        self._pipes: dict[Pipe, None] = {}
        self._healed = trio.lowlevel.ParkingLot()

    def transport(self, node_id: str) -> Transport:
        """The transport of one node, for one run of its process."""
        return _MemoryTransport(self, node_id, knows_names=node_id not in self._name_servers)

    # ------------------------------------------------------------------------------------ links

    def set_delay(self, source: str, target: str, seconds: float) -> None:
        """Set a constant one-way latency of a link."""
        self.set_latency(source, target, Latency(seconds))

    def set_latency(self, source: str, target: str, latency: Latency) -> None:
        """Set the one-way latency of a link; each send draws its own."""
        self._link(source, target).latency = latency

    def set_bandwidth(self, source: str, target: str, bytes_per_second: float) -> None:
        """Limit the bandwidth of a link; infinity removes the limit."""
        if not bytes_per_second > 0:
            raise ValueError(f"the bandwidth must be positive, not {bytes_per_second!r}; to stop a link, cut it")
        self._link(source, target).bandwidth = bytes_per_second
        self._wake()

    def forget_idle(self, first: str, second: str, after: float) -> None:
        """Put a middlebox between two nodes, which forgets connections that were idle for more than ``after`` seconds.

        What is sent on such a connection vanishes, and neither end is notified.  Infinity removes the middlebox; the
        connections that it forgot stay forgotten.
        """
        if not after > 0:
            raise ValueError(f"the time must be positive, not {after!r}; to break connections, reset them")
        for link in (self._link(first, second), self._link(second, first)):
            link.idle_timeout = after

    def cut(self, source: str, target: str) -> None:
        """Stop delivery from ``source`` to ``target``.  The other direction still works."""
        self._link(source, target).cut = True
        self._count("cut")
        self._update_deadlines(source, target)

    def mend(self, source: str, target: str) -> None:
        """Undo ``cut`` and ``clog`` on one link.  Messages that were held up are delivered."""
        link = self._link(source, target)
        was_cut, link.cut, link.clogged_until = link.cut, False, 0.0
        for pipe in list(self._pipes):
            if pipe.link is link and was_cut:
                pipe.resend()
        self._wake()

    def clog(self, source: str, target: str, seconds: float) -> None:
        """Block a link for ``seconds``.  Then everything that waited arrives at once."""
        link = self._link(source, target)
        link.clogged_until = max(link.clogged_until, trio.current_time() + seconds)
        self._count("clog")
        self._update_deadlines(source, target)

    def heal(self) -> None:
        """End all network faults from ``cut``, ``clog``, ``refuse``, ``tear``, ``disturb_names`` and ``forget_idle``.

        Messages that were held up are delivered.
        """
        healed = [link for link in self._links.values() if link.cut]
        for link in self._links.values():
            link.cut, link.clogged_until, link.tears, link.idle_timeout = False, 0.0, 0, float("inf")
        self._refusing.clear()
        self._name_servers.clear()
        for pipe in list(self._pipes):
            if pipe.link in healed:
                pipe.resend()
        self._wake()

    def delay(self, source: str, target: str) -> float:
        """The typical one-way latency of a link in seconds."""
        return self._link(source, target).latency.typical

    def is_cut(self, source: str, target: str) -> bool:
        """Whether the link from ``source`` to ``target`` is cut."""
        return self._link(source, target).cut

    # ------------------------------------------------------------------------------------ connections

    def reset(self, first: str, second: str) -> None:
        """Break all connections between two nodes, on both sides.  Data in flight is lost."""
        for pipe in self._between(first, second):
            if pipe in self._pipes:
                pipe.break_both()
                self._count("reset")

    def tear(self, source: str, target: str, *, times: int = 1) -> None:
        """Tear the next ``times`` sends on a link: a part arrives, then the connection breaks."""
        self._link(source, target).tears = times

    def half_open(self, first: str, second: str) -> None:
        """Make ``second`` silently lose its connections with ``first``, which notices only when it sends something."""
        for pipe in self._between(first, second):
            if pipe.link.source.name == first:
                pipe.lose_receiver()
                self._count("half open")

    def refuse(self, node_id: str, *, source: str = "") -> None:
        """Refuse all dials to a node, or only those from ``source``, until ``heal``."""
        self._refusing[source, node_id] = None

    def stop_refusing(self, node_id: str, *, source: str = "") -> None:
        """Undo ``refuse`` with the same arguments."""
        self._refusing.pop((source, node_id), None)

    def refuses(self, source: str, node_id: str) -> bool:
        """Whether a dial would be refused: by ``refuse``, without a listener, or because its backlog is full."""
        listens = any(each.has_room() for each in self._listeners.values() if each.host.name == node_id)
        return not listens or ("", node_id) in self._refusing or (source, node_id) in self._refusing

    @property
    def open_connections(self) -> int:
        """The number of connections that are not closed on both ends; after a test this shows leaks."""
        return (len(self._pipes) + 1) // 2

    # ------------------------------------------------------------------------------------ nodes

    def pause(self, node_id: str) -> None:
        """Stop the node's process.  It sends, receives and accepts nothing, but its host still receives data."""
        self._host(node_id).paused = True
        self._count("pause")
        self._wake()

    def resume(self, node_id: str) -> None:
        """Continue the process.  Its expired timers fire first; a moment later it can read what has arrived."""
        host = self._host(node_id)
        host.paused, host.reads_from = False, trio.current_time() + READ_DELAY
        host.changed.unpark_all()
        self._wake()

    def hang_up(self, node_id: str) -> None:
        """Close all of a node's connections at once, as its host does when the process dies.

        Data that was sent still arrives, followed by the end of the stream.  Call ``freeze`` next, so that the dying
        tasks can send nothing more.  After ``thaw`` the host answers data for the old connections with a reset.
        """
        for pipe in list(self._pipes):
            if pipe.link.source.name == node_id:
                pipe.close_sender()
        self._count("hang up")

    def freeze(self, node_id: str) -> None:
        """Cut the power of the node's host: it sends and receives nothing, no peer is notified, and dials to it wait.

        Connections that the node closes after this end silently.
        """
        self._host(node_id).frozen = True
        self._count("freeze")
        self._wake()

    def thaw(self, node_id: str) -> None:
        """Restore the power of the node's host after ``freeze``.  It answers data for old connections with a reset."""
        self._host(node_id).frozen = False
        for pipe in list(self._pipes):
            if pipe.link.target.name == node_id:
                pipe.answer_with_reset()
        self._wake()

    # ------------------------------------------------------------------------------------ names

    def disturb_names(self, node_id: str, *, seconds: float, answers: bool) -> None:
        """Make each DNS lookup by this node take ``seconds``, and then fail unless ``answers``.  Ends with ``heal``."""
        self._name_servers[node_id] = NameServer(seconds, answers)

    def mend_names(self, node_id: str) -> None:
        """Make this node's DNS lookups work again.  Lookups in flight still take their time."""
        self._name_servers.pop(node_id, None)

    async def find(self, source: str, name: HostName) -> None:
        """Wait until the node ``source`` has an address for the host ``name``.  Raises OSError if it gets none."""
        if source in self._name_servers:
            await name.addresses_to_dial()
        else:
            # Answer at once and without a task, so that a run without this fault keeps the same schedule.
            name.found = (name.host,)

    async def look_up(self, source: str, host: str, _port: int) -> list[str]:
        """Simulate one DNS lookup of ``host`` by the node ``source``.  The address of a simulated host is its name."""
        server = self._name_servers.get(source, NameServer(0.0, answers=True))
        await trio.sleep(server.seconds)
        self._count("slow lookup" if server.answers else "failed lookup")
        if not server.answers:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [host]

    # ------------------------------------------------------------------------------------ dial and listen

    async def dial(self, source: str, address: str) -> trio.abc.Stream:
        """Connect after one round trip.  Waits while either direction is cut, as TCP does."""
        await trio.lowlevel.checkpoint()
        while True:
            target = self._owners.get(address, address)
            there, back = self._link(source, target), self._link(target, source)
            if _can_connect(there, back):
                await trio.sleep(there.draw() + back.draw())
                # The blockage may end early.
                while (readable_from := max(there.clogged_until, back.clogged_until)) > trio.current_time():
                    with trio.move_on_at(readable_from):
                        await self._healed.park()
                if _can_connect(there, back):
                    break
            else:
                await self._healed.park()
        listener = self._listeners.get(address)
        if listener is None or not listener.has_room() or self.refuses(source, target):
            self._count("refused dial")
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED), address)
        outgoing, incoming = self._pipe(there), self._pipe(back)
        outgoing.reverse, incoming.reverse = incoming, outgoing
        listener.offer(MemoryStream(outgoing=incoming, incoming=outgoing))
        return MemoryStream(outgoing=outgoing, incoming=incoming)

    def listen(self, node_id: str, address: str) -> "MemoryListener":
        """Listen as ``node_id``.  Raises OSError if the address is taken."""
        if address in self._listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE), address)
        forget = partial(self._listeners.pop, address)
        listener = self._listeners[address] = MemoryListener(self._host(node_id), forget=forget)
        self._owners[address] = node_id
        return listener

    # ------------------------------------------------------------------------------------ internal

    def _host(self, name: str) -> Host:
        if name not in self._hosts:
            self._hosts[name] = Host(name)
        return self._hosts[name]

    def _link(self, source: str, target: str) -> Link:
        link = self._links.get((source, target))
        if link is None:
            link = Link(self._host(source), self._host(target), self._latency, self._random, self._count)
            self._links[source, target] = link
        return link

    def _pipe(self, link: Link) -> Pipe:
        pipe = Pipe(link, self._buffer_bytes, forget=self._forget)
        self._pipes[pipe] = None
        return pipe

    def _between(self, first: str, second: str) -> list[Pipe]:
        links = (self._link(first, second), self._link(second, first))
        return [pipe for pipe in self._pipes if pipe.link in links]

    def _update_deadlines(self, source: str, target: str) -> None:
        link = self._link(source, target)
        for pipe in self._pipes:
            if pipe.link is link:
                pipe.update_deadline()

    def _wake(self) -> None:
        """Let every waiting task check its condition again."""
        for pipe in self._pipes:
            pipe.wake()
        for listener in self._listeners.values():
            listener.wake()
        self._healed.unpark_all()

    def _forget(self, pipe: Pipe) -> None:
        self._pipes.pop(pipe, None)

    def _count(self, kind: str) -> None:
        self.injected[kind] = self.injected.get(kind, 0) + 1


def _can_connect(there: Link, back: Link) -> bool:
    """Whether a handshake over these links can complete now."""
    hosts = (there.source, there.target)
    return not (there.cut or back.cut or there.source.paused or any(host.frozen for host in hosts))


@attrs.frozen
class NameServer:
    """A node's simulated DNS server: how long each lookup takes, and whether it succeeds."""

    seconds: float
    answers: bool


@attrs.frozen
class _MemoryTransport(Transport):
    network: MemoryNetwork
    node_id: str
    knows_names: bool
    """Whether DNS worked when this process started.  If so, it counts as having looked up all other members."""
    names: dict[str, HostName] = attrs.field(factory=dict[str, HostName])
    """This process's cached DNS result for each address that it has dialled."""

    async def dial(self, address: str) -> trio.abc.Stream:
        if address not in self.names:
            look_up, host = partial(self.network.look_up, self.node_id), host_and_port(address).host
            self.names[address] = HostName(host, 0, look_up, found=(host,) if self.knows_names else ())
        await self.network.find(self.node_id, self.names[address])
        return await self.network.dial(self.node_id, address)

    def proven_names(self, stream: trio.abc.Stream) -> Collection[str] | None:
        if not self.network.has_certificates or not isinstance(stream, MemoryStream):
            return None
        return (self.network.certificates.get(stream.peer, stream.peer),)

    async def listen(self, address: str) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        await trio.lowlevel.checkpoint()
        return [self.network.listen(self.node_id, address)]


class MemoryListener(trio.abc.Listener[trio.abc.Stream]):
    """A listener with its backlog, oldest connection first."""

    def __init__(self, host: Host, *, forget: Callable[[], object]) -> None:
        self.host = host
        self._forget = forget
        self._waiting: deque[MemoryStream] = deque()
        self._lot = trio.lowlevel.ParkingLot()
        self._closed = False

    def has_room(self) -> bool:
        """Whether the backlog accepts another connection."""
        return len(self._waiting) < BACKLOG

    def offer(self, stream: MemoryStream) -> None:
        """Add a connection that a peer dialled."""
        self._waiting.append(stream)
        self._lot.unpark()

    def wake(self) -> None:
        """Let waiting tasks check again whether the node is paused."""
        self._lot.unpark_all()

    async def accept(self) -> trio.abc.Stream:
        """Return the oldest connection that was not accepted yet."""
        await trio.lowlevel.checkpoint()
        while not self._waiting or self.host.paused:
            if self._closed:
                raise trio.ClosedResourceError
            await self._lot.park()
        return self._waiting.popleft()

    async def aclose(self) -> None:
        """Stop listening, and reset the connections that were not accepted yet."""
        if not self._closed:
            self._closed = True
            self._forget()
            for stream in self._waiting:
                stream.break_now()
            self._waiting.clear()
            self._lot.unpark_all()
        await trio.lowlevel.checkpoint()
