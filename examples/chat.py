"""A chat on three nodes, with rooms, a list of who is there, and a mail to whoever is mentioned while away.

Install it with ``pip install '.[demo]'``. In three terminals, run ``python examples/chat.py n1``, and the same with
``n2`` and ``n3``. Each keeps its data in a directory such as ``chat-n1``. Open two pages, on different nodes::

    http://127.0.0.1:8001/?name=ada
    http://127.0.0.1:8002/?name=bob

Kill any node: its pages move to the next one, and no line is lost or doubled. Write ``@eve``, and the leader prints a
mail. A real service would take the name from its login. The page is chat.html, and the guide docs/live-updates.md.
"""

import argparse
import heapq
import json
import logging
import re
import signal
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

import hypercorn.trio
import pydantic
import trio
from fastapi import FastAPI, Query, WebSocket, WebSocketDisconnect, WebSocketException, status
from fastapi.responses import HTMLResponse

import trio_raft

MEMBERS = {"n1": "127.0.0.1:7101", "n2": "127.0.0.1:7102", "n3": "127.0.0.1:7103"}
WEB_ADDRESSES = {"n1": "127.0.0.1:8001", "n2": "127.0.0.1:8002", "n3": "127.0.0.1:8003"}
PRESENCE_SECONDS = 15.0

# Commands depend on these, so other values need a new state_version.
KEPT_LINES = 200
MOST_PEOPLE = 1000
MOST_MAILS = 1000
NAME = "[A-Za-z0-9_]{1,20}"
TICK_SECONDS = 1.0
OUTAGE_SECONDS = 3.0  # A longer gap between two ticks was an outage.
GRACE_SECONDS = 15.0  # After an outage, the pages have this long to reconnect and renew.

RoomName = Literal["lobby", "tea", "trio"]


# ---------------------------------------------------------------------------------------------------- the state


@dataclass(frozen=True)
class Line:
    number: int
    key: str
    """The page chooses it, and repeats it when it sends the line again."""
    name: str
    text: str
    time: float


@dataclass(frozen=True)
class Presence:
    name: str
    is_here: bool


@dataclass(frozen=True)
class Room:
    """All that a page shows. Each ``Line`` and ``Presence`` is a change of it."""

    lines: list[Line]
    people: list[str]


@dataclass(frozen=True)
class Mail:
    key: str
    """The same in each attempt, so that the receiver can drop a duplicate."""
    to: str
    text: str


class Chat(trio_raft.Replicated):
    """Each room is a topic."""

    state_version = 2  # Version 1 has no ticks and no grace period.
    message_type = Line | Presence

    lines: dict[str, list[Line]] = {}
    people: dict[str, dict[str, float]] = {}
    """Room → name → when that presence ends."""
    timers: list[tuple[float, str, str]] = []
    """A heap, with one (time, room, name) for each presence."""
    last_tick: float = 0.0
    grace_ends: float = 0.0
    outbox: dict[str, Mail] = {}

    @trio_raft.query
    def room(self, room: str) -> Room:
        return Room(self.lines.get(room, []), sorted(self.people.get(room, {})))

    @trio_raft.command
    def say(self, room: str, name: str, text: str, key: str, seen: int) -> None:
        """Safe to repeat. ``seen`` is the number of the last line that the writer had seen at the first attempt."""
        lines = self.lines.get(room, [])
        if any(each.key == key for each in lines):
            return
        if lines and lines[0].number > seen + 1:
            raise trio_raft.Rejected("you were away for too long to tell whether this was sent")
        absent = sorted(set(re.findall(rf"\B@({NAME})", text)) - self.people.get(room, {}).keys())
        if len(self.outbox) + len(absent) > MOST_MAILS:
            raise trio_raft.Rejected("too many mails are waiting")

        line = Line(lines[-1].number + 1 if lines else 1, key, name, text, self.entry.time)
        self.lines[room] = [*lines, line][-KEPT_LINES:]
        self.publish(room, line)
        for to in absent:
            mail = Mail(str(self.entry.uuid()), to, f"{name} wrote in #{room}: {text}")
            self.outbox[mail.key] = mail
            self.notify("outbox")

    @trio_raft.command
    def stay(self, room: str, name: str, seconds: float) -> None:
        """Begin or extend a presence. Nobody has to end it, so it also ends if its node is killed."""
        until = self.entry.time + seconds
        people = self.people.setdefault(room, {})
        if name not in people:
            if len(people) >= MOST_PEOPLE:
                raise trio_raft.Rejected("the room is full")
            heapq.heappush(self.timers, (until, room, name))
            self.publish(room, Presence(name, is_here=True))
        people[name] = until

    def next_expiry(self) -> float | None:
        if not self.timers:
            return None
        return self.last_tick + TICK_SECONDS if self.state_version >= 2 else self.timers[0][0]

    def expire(self, time: float) -> None:
        """Log time runs on through an outage, while nobody can renew. So after one, end no presence for a while.

        Only regular ticks reveal every outage. One that ends just before a timer would not make that timer late.
        """
        if self.state_version >= 2:
            if time - self.last_tick > OUTAGE_SECONDS:
                self.grace_ends = time + GRACE_SECONDS
            self.last_tick = time
            if time < self.grace_ends:
                return
        while self.timers and self.timers[0][0] <= time:
            _, room, name = heapq.heappop(self.timers)
            until = self.people[room][name]
            if until > time:  # It was extended.
                heapq.heappush(self.timers, (until, room, name))
            else:
                del self.people[room][name]
                self.publish(room, Presence(name, is_here=False))

    @trio_raft.query
    def next_mail(self) -> Mail:
        if not self.outbox:
            raise trio_raft.NotYet("outbox")
        return next(iter(self.outbox.values()))

    @trio_raft.command
    def mail_sent(self, key: str) -> None:
        self.outbox.pop(key, None)


# ---------------------------------------------------------------------------------------------------- the mails


async def send_mails(node: trio_raft.Node[Chat], send: Callable[[Mail], Awaitable[None]]) -> None:
    """Send each mail at least once: if the leader fails before ``mail_sent``, the next one sends it again."""

    async def empty_outbox(_: trio_raft.LeadershipScope) -> None:
        while True:
            try:
                mail = await node.query(Chat.next_mail())
                await send(mail)
                await node.propose(Chat.mail_sent(mail.key))
            except (trio_raft.RaftError, OSError) as error:
                logging.getLogger("chat").warning("mails must wait: %s", error)
                await trio.sleep(1)

    await node.run_while_leading(empty_outbox)


async def print_mail(mail: Mail) -> None:
    print(f"mail to {mail.to}: {mail.text!r}", flush=True)


# ---------------------------------------------------------------------------------------------------- the pages


class Draft(pydantic.BaseModel):
    """What a page sends. It repeats that on each new connection, until it has seen the line or a refusal."""

    key: str = pydantic.Field(min_length=1, max_length=40)
    text: str = pydantic.Field(min_length=1, max_length=500)
    seen: int = pydantic.Field(ge=0, lt=2**53)


@dataclass
class Visit:
    """One page's connection to one room."""

    node: trio_raft.Node[Chat]
    socket: WebSocket
    room: str
    name: str

    async def run_until(self, closing: trio.Event) -> None:
        await self.socket.accept()
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.push_updates)
                nursery.start_soon(self.take_drafts)
                nursery.start_soon(self.stay_present)
                await closing.wait()
                nursery.cancel_scope.cancel()
        except* (WebSocketDisconnect, pydantic.ValidationError, trio_raft.RaftError) as errors:
            logging.getLogger("chat").info("%s is disconnected: %r", self.name, errors.exceptions[0])
        # If the page is still there, it tries the next node.
        await self.socket.close(status.WS_1013_TRY_AGAIN_LATER)

    async def push_updates(self) -> None:
        """A ``Room``, then its changes. A page that is too slow gets a ``Room`` again."""
        async with self.node.subscribe(Chat.room(self.room), self.room) as updates:
            async for update in updates:
                await self.socket.send_json({"type": type(update.value).__name__, **asdict(update.value)})

    async def take_drafts(self) -> None:
        while True:
            frame = await self.socket.receive()
            if frame["type"] == "websocket.disconnect":
                raise WebSocketDisconnect(frame["code"])
            draft = Draft.model_validate_json(frame.get("text") or "")
            try:
                await self.node.propose(Chat.say(self.room, self.name, draft.text, draft.key, draft.seen))
            except trio_raft.Rejected as refusal:
                await self.socket.send_json({"type": "Refusal", "key": draft.key, "reason": str(refusal)})

    async def stay_present(self) -> None:
        while True:
            await self.node.propose(Chat.stay(self.room, self.name, PRESENCE_SECONDS))
            await self.socket.send_json({"type": "Heartbeat"})  # A page leaves a node that is silent.
            await trio.sleep(PRESENCE_SECONDS / 3)


def web_application(node: trio_raft.Node[Chat], closing: trio.Event) -> FastAPI:
    app = FastAPI()
    settings = {"nodes": WEB_ADDRESSES, "first": node.node_id, "rooms": get_args(RoomName)}
    html = Path(__file__).with_suffix(".html").read_text(encoding="utf-8").replace("$SETTINGS", json.dumps(settings))
    origins = {f"http://{each}" for each in WEB_ADDRESSES.values()}
    origins |= {each.replace("127.0.0.1", "localhost") for each in origins}

    @app.get("/")
    async def page() -> HTMLResponse:
        return HTMLResponse(html)

    @app.websocket("/rooms/{room}")
    async def visit(socket: WebSocket, room: RoomName, name: Annotated[str, Query(pattern=f"^{NAME}$")]) -> None:
        # A browser lets any site open a websocket to any other.
        if socket.headers.get("origin") not in origins:
            raise WebSocketException(status.WS_1008_POLICY_VIOLATION)
        await Visit(node, socket, room, name).run_until(closing)

    return app


async def serve(node_id: str) -> None:
    """Run until Ctrl-C or SIGTERM. Then the pages move on, the mails stop, and last the node hands over and closes."""
    config = trio_raft.Config(node_id=node_id, cluster_id="chat", members=MEMBERS, data_directory=f"chat-{node_id}")
    web = hypercorn.Config.from_mapping(bind=WEB_ADDRESSES[node_id], websocket_max_message_size=4096)
    closing = trio.Event()
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:

        async def wait_for_signal() -> None:
            await anext(signals)
            closing.set()

        async with trio_raft.open_node(config, Chat()) as node, trio.open_nursery() as nursery:
            nursery.start_soon(send_mails, node, print_mail)
            app: Any = web_application(node, closing)  # FastAPI and Hypercorn declare different types for ASGI.
            await hypercorn.trio.serve(app, web, shutdown_trigger=wait_for_signal)
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("node_id", choices=MEMBERS)
    trio.run(serve, parser.parse_args().node_id)
