"""The routes of etcd's JSON gateway, on one member's store.

House rule: this runs on the member's event loop, and one round of a linearizable read releases all reads that wait for
it in the same turn.  So the more work a request can be, the fewer like it run at once.  Grants and keepalives wait
neither for others nor for this member's state.
"""

import json
import logging
import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any, cast

import trio

from trio_raft._etcd import requests
from trio_raft._etcd.answers import Headers, Writer, array, base64, id_of, number
from trio_raft._etcd.operations import Translation, is_in_key_order
from trio_raft._etcd.pages import Pages
from trio_raft._etcd.replies import FAILURES, Code, Refusal, Reply, Send, blocked, in_time, request_seconds, unsupported
from trio_raft._etcd.requests import Fields, Layout
from trio_raft._etcd.rights import WITH_ALL_RIGHTS, Caller
from trio_raft._etcd.turns import Line
from trio_raft._etcd.watches import MAX_WATCHES, Watches
from trio_raft._types.places import RESERVE_DIVISOR, Places
from trio_raft.store import Conflict, InvalidArgument, LeaseLost, Store, StoreFull
from trio_raft.store.raw import RawStore, Read

logger = logging.getLogger("trio_raft.etcd")

VERSION, CLUSTER_VERSION = "3.4.23", "3.4.0"
"""The etcd versions that the gateway reports: those that the tests compare with.  Clients choose API paths by them."""

HEALTH_SECONDS = 2.0
ANNOUNCE_SECONDS = 2.0
"""The interval at which the gateway checks that the store still has this member's URL."""
REPEAT_SECONDS = 1200.0
"""The interval at which this member writes its URL to the store again, even if it is unchanged.

That keeps open the session that lease keepalives use.  Opening it again would wait for this member's disk.
"""
MIN_TTL_SECONDS, MAX_TTL_SECONDS = 2, 10**9
REVISION_SECONDS = 0.1
"""How long the response to a lease grant or keepalive waits to read the store's revision for its header."""
MAX_KEEPALIVES = 1000
"""The most lease keepalives in one request body."""
AT_ONCE = {"one value": 32, "large": 3}
"""How many requests may run concurrently, for each size class (``Translation.size``).  Small ones have no limit."""

_LEFT_OUT = {
    "kv/compaction": "compactions",
    "auth/": "users and roles",
    "lock/": "etcd's locks",
    "election/": "etcd's elections",
    "cluster/": "changes of members through this port",
    "maintenance/": "maintenance calls other than status",
}
"""The features of etcd that the gateway lacks, as its errors name them, by path prefix."""


class Gateway:
    """Answers requests of etcd's JSON API from one member's store.  ``url`` is where clients reach this member."""

    def __init__(self, store: Store[Any], url: str, most_watches: int = MAX_WATCHES) -> None:
        if store.node is None:
            raise ValueError("only the store of a member can serve etcd's clients")
        self._raw, self._node, self._url = RawStore(store), store.node, url
        self._headers = Headers(self._node)
        self._request_seconds = request_seconds(self._node._server.config.timeouts.election_timeout)  # noqa: SLF001
        self._known_revision = 0
        """The store's revision when ``_revision`` last read it."""
        self._has_been_current = False
        self.watch_places = Places(most_watches, most_reserve=most_watches // RESERVE_DIVISOR)
        self._watches = Watches(self._raw, self._headers, self.watch_places)
        # Stale reads have queues of their own, so that they are not stuck behind requests that wait for a leader.
        self._lines = {(size, stale): Line(most) for size, most in AT_ONCE.items() for stale in (False, True)}
        calls: dict[str, Callable[[bytes, Caller], Awaitable[Reply]]] = {
            "kv/range": partial(self._operate, "range", requests.RANGE),
            "kv/put": partial(self._operate, "put", requests.PUT),
            "kv/deleterange": partial(self._operate, "delete_range", requests.DELETE_RANGE),
            "kv/txn": partial(self._operate, "txn", requests.TXN),
            "lease/grant": self._grant,
            "lease/keepalive": self._keep_alive,
            "lease/revoke": self._revoke,
            "kv/lease/revoke": self._revoke,
            "lease/timetolive": self._time_to_live,
            "kv/lease/timetolive": self._time_to_live,
            "lease/leases": self._leases,
            "kv/lease/leases": self._leases,
            "watch": self._watch,
            "cluster/member/list": self._members,
            "maintenance/status": self._status,
            "auth/authenticate": self._authenticate,
        }
        self._routes = {
            prefix + path: ("POST", call) for path, call in calls.items() for prefix in ("/v3/", "/v3beta/")
        }
        self._routes |= {"/version": ("GET", self._version), "/health": ("GET", self._health)}

    async def respond(self, method: str, path: str, body: bytes, caller: Caller = WITH_ALL_RIGHTS) -> Reply:
        """Route one HTTP request, and return its response.  Never raises for bad input or for an error of the store.

        If it is cancelled, a write may still take effect.
        """
        # HAProxy's default check is OPTIONS.  Without CORS headers, a browser gains nothing from the answer.
        allowed, call = (method, self._health) if method == "OPTIONS" else self._routes.get(path, ("", None))
        if call is None:
            return _no_route(path).reply()
        if method != allowed:
            return Refusal(Code.UNIMPLEMENTED, f"Method Not Allowed: use {allowed}", 405).reply()
        try:
            with in_time(self._request_seconds):
                caller.require_call("health" if method == "OPTIONS" else path[1:].split("/", 1)[-1])
                return await call(body, caller)
        except Refusal as refusal:
            return refusal.reply()

    async def run(self) -> None:
        """Keep this member's URL in the store, until cancelled.  The first write changes the store to format 2."""
        member = self._node.node_id
        repeat_at = -math.inf
        reported = set[type]()
        while True:
            try:
                if trio.current_time() >= repeat_at or (await self._raw.urls()).get(member) != self._url:
                    await self._raw.announce(member, self._url)
                    repeat_at = trio.current_time() + REPEAT_SECONDS
                    reported.clear()
            except FAILURES as error:
                if type(error) not in reported and not isinstance(error, trio.ClosedResourceError):
                    logger.warning("%s cannot announce its URL for etcd's clients yet: %s", member, error)
                reported.add(type(error))
            await trio.sleep(ANNOUNCE_SECONDS)

    async def _revision(self, *, stale: bool) -> int:
        self._known_revision = (await self._raw.run(Read("", ""), stale=stale)).revision
        return self._known_revision

    async def _prepare_write(self, caller: Caller) -> None:
        """Raise Refusal if the writer's namespace is blocked; otherwise register that namespace with the store."""
        if not caller.namespace:
            return
        if not self._has_been_current:
            # A member that has just started could forward a write before it knows that the namespace is blocked.
            await self._node.barrier()
            self._has_been_current = True
        if why := self._node._server.roster.why_blocked(caller.namespace):  # noqa: SLF001
            raise blocked(why)
        await self._make_known(caller)

    async def _make_known(self, caller: Caller) -> None:
        """Register the caller's namespace with the store, so that the status can name it.

        The id of a lease has only a hash of the namespace's name.
        """
        if caller.namespace:
            host: Any = self._node._server.host  # noqa: SLF001
            await host.housekeeping.make_known(caller.namespace)

    async def _answer(self, fields: str) -> str:
        """Return a JSON response with ``fields``, whose header has the revision that this member has reached."""
        return f"{{{self._headers.at(await self._revision(stale=True))}{fields}}}"

    async def _answer_holder(self, fields: str) -> str:
        """Return the JSON response to a lease grant or keepalive, waiting only briefly for the header's revision.

        A holder that gets no answer gives up its lease, so it must not wait while this member restores or catches up.
        """
        with suppress(*FAILURES), trio.move_on_after(REVISION_SECONDS):
            await self._revision(stale=True)
        return f"{{{self._headers.at(self._known_revision)}{fields}}}"

    # ------------------------------------------------------------------------------------ keys

    async def _operate(self, kind: str, layout: Layout, body: bytes, caller: Caller) -> Reply:
        request = layout.parse(body)
        translation = Translation(kind, request)
        caller.require_operation(translation.operation, writes=translation.writes)
        if translation.writes:
            await self._prepare_write(caller)
        size, stale = translation.size, translation.is_stale
        if size == "large" and not translation.writes and not stale:
            # Wait before queueing, so that all such reads share the wait.  Any later state is then current.
            await self._node.barrier()
            stale = True
        if line := self._lines.get((size, stale)):
            await line.enter(caller.namespace)
        try:
            outcome = await self._raw.run(translation.operation, stale=stale)
            fields = await Writer().fields(kind, request, outcome)
        except InvalidArgument:
            if kind != "range" or size != "large":
                raise
            return await self._in_pages(request, cast("Read", translation.operation), caller)
        except Conflict:
            if kind == "put" and request["lease"]:
                await self._raw.lease_info(request["lease"])  # If both are missing, etcd names the lease, not the key.
            raise
        finally:
            if line:
                line.leave()
        return Reply(f"{{{self._headers.at(outcome.revision)}{fields}}}".encode())

    async def _in_pages(self, request: Fields, read: Read, caller: Caller) -> Reply:
        """Answer a range request that is too large for one read of the store, by streaming it page by page."""
        if not is_in_key_order(request):
            problem = "a range that is sorted or filtered by revision may have 10,000 keys and 4 MiB: narrow it"
            raise Refusal(Code.INVALID_ARGUMENT, f"trio-raft: {problem}")
        first = await self._raw.run(Read(read.key, read.end, limit=0), stale=True)
        await Writer().fields("range", request, first)  # Refuses another revision.
        pages = Pages(self._raw, read, first, partial(self._lines["large", True].place, caller.namespace))
        return Reply(partial(pages.send, self._headers.at(first.revision), self._request_seconds))

    async def _watch(self, body: bytes, caller: Caller) -> Reply:
        found = requests.WATCH.parse_stream(body, 2)
        if len(found) != 1 or not found[0]["create_request"]:
            raise unsupported("watch streams with anything but one create_request")
        return self._watches.open(found[0]["create_request"], caller, await self._revision(stale=False))

    # ------------------------------------------------------------------------------------ leases

    async def _grant(self, body: bytes, caller: Caller) -> Reply:
        request = requests.GRANT.parse(body)
        caller.require_lease(request["ID"], writes=True)
        if (ttl := max(request["TTL"], MIN_TTL_SECONDS)) > MAX_TTL_SECONDS:
            raise Refusal(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
        await self._make_known(caller)
        try:
            lease = await self._raw.grant(ttl, request["ID"], namespace=caller.namespace or None)
        except Conflict:
            raise Refusal(Code.FAILED_PRECONDITION, "etcdserver: lease already exists") from None
        except StoreFull as error:
            raise Refusal(Code.RESOURCE_EXHAUSTED, f"trio-raft: {error}") from None
        return Reply((await self._answer_holder(number("ID", lease) + number("TTL", ttl))).encode())

    async def _keep_alive(self, body: bytes, caller: Caller) -> Reply:
        leases = [request["ID"] for request in requests.LEASE.parse_stream(body, MAX_KEEPALIVES + 1)]
        if len(leases) > MAX_KEEPALIVES:
            raise Refusal(Code.INVALID_ARGUMENT, f"trio-raft: a request has at most {MAX_KEEPALIVES} keepalives")
        for lease in leases:
            caller.require_lease(lease, writes=True)
        first = await self._renew(leases[0]) if leases else b""
        return Reply(partial(self._renew_each, first, leases[1:]) if leases[1:] else first)

    async def _renew_each(self, first: bytes, leases: list[int], send: Send) -> None:
        await send(first)
        for lease in leases:
            try:
                with in_time(self._request_seconds):
                    message = await self._renew(lease)
            except Refusal as refusal:
                await send(refusal.in_stream())
                return
            await send(message)

    async def _renew(self, lease: int) -> bytes:
        ttl = 0
        with suppress(LeaseLost):
            ttl = await self._raw.renew(lease)
        return f'{{"result":{await self._answer_holder(number("ID", lease) + number("TTL", ttl))}}}\n'.encode()

    async def _revoke(self, body: bytes, caller: Caller) -> Reply:
        caller.require_lease(lease := requests.LEASE.parse(body)["ID"], writes=True)
        await self._raw.revoke(lease)
        return Reply((await self._answer("")).encode())

    async def _time_to_live(self, body: bytes, caller: Caller) -> Reply:
        request = requests.TIME_TO_LIVE.parse(body)
        caller.require_lease(request["ID"], writes=False)
        fields = number("TTL", -1)
        with suppress(LeaseLost):
            async with self._lines["large", False].place(caller.namespace) if request["keys"] else nullcontext():
                info = await self._raw.lease_info(request["ID"], keys=request["keys"])
                # A client with all rights may have attached a key from outside.
                keys = await Writer().each(base64(key.encode()) for key in info.keys if caller.may_use(Read(key)))
            fields = number("TTL", info.remaining) + number("grantedTTL", info.ttl) + array("keys", keys)
        return Reply((await self._answer(number("ID", request["ID"]) + fields)).encode())

    async def _leases(self, body: bytes, caller: Caller) -> Reply:
        requests.EMPTY.parse(body)
        async with self._lines["large", False].place(caller.namespace):
            leases = await self._raw.leases(namespace=caller.namespace or None)
            items = await Writer().each(f'{{"ID":"{lease}"}}' for lease in leases)
        return Reply((await self._answer(array("leases", items))).encode())

    # ------------------------------------------------------------------------------------ the cluster

    async def _members(self, body: bytes, _: Caller) -> Reply:
        requests.EMPTY.parse(body)
        urls = await self._raw.urls() | {self._node.node_id: self._url}  # Raises NoLeader if it has never caught up.
        members: list[str] = []
        for name, member in self._node.members.items():
            fields = {
                "ID": str(id_of(name)),
                "name": name,
                "peerURLs": member.address and [f"tcp://{member.address}"],
                "clientURLs": name in urls and [urls[name]],
                "isLearner": member.role != "voter",
            }
            members.append(
                json.dumps({field: value for field, value in fields.items() if value}, separators=(",", ":"))
            )
        return Reply(f"{{{self._headers.at(0)}{array('members', members)}}}".encode())

    async def _status(self, body: bytes, _: Caller) -> Reply:
        requests.EMPTY.parse(body)
        revision, node = await self._revision(stale=True), self._node
        fields = (
            f',"version":"{VERSION}"',
            number("leader", id_of(node.leader) if node.leader else 0),
            number("raftIndex", node.commit_index),
            number("raftTerm", node.term),
            number("raftAppliedIndex", node.last_applied),
            array("errors", [] if node.leader else ['"etcdserver: no leader"']),
        )
        return Reply(f"{{{self._headers.at(revision)}{''.join(fields)}}}".encode())

    async def _authenticate(self, body: bytes, _: Caller) -> Reply:
        requests.EMPTY.parse(body)
        raise Refusal(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")

    async def _version(self, *_: object) -> Reply:
        return Reply(f'{{"etcdserver":"{VERSION}","etcdcluster":"{CLUSTER_VERSION}"}}'.encode())

    async def _health(self, *_: object) -> Reply:
        with suppress(*FAILURES), trio.move_on_after(HEALTH_SECONDS):
            await self._revision(stale=False)
            return Reply(b'{"health":"true"}')
        return Reply(b'{"health":"false"}', 503)


def _no_route(path: str) -> Refusal:
    version, _, call = path.removeprefix("/").partition("/")
    if version in ("v2", "v3alpha"):
        # etcd also answers 404, and clients that try several versions go on after that.
        return Refusal(Code.NOT_FOUND, f"trio-raft: the {version} API is not supported. Use /v3")
    if version in ("v3", "v3beta"):
        for start, what in _LEFT_OUT.items():
            if call.startswith(start):
                return unsupported(what)
    return Refusal(Code.NOT_FOUND, "Not Found")
