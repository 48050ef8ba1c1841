"""Calls ``Gateway.respond`` on a simulated cluster, without HTTP."""

import base64
import json
import math
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

from tests.store.driving import SETTINGS
from trio_raft._etcd import rights
from trio_raft._etcd.gateway import Gateway
from trio_raft._etcd.replies import Refusal
from trio_raft._types.rights import Rights
from trio_raft.store import StoreMachine, use_store
from trio_raft.store.raw import Erase, RawStore

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
URL = "http://n1:1"


def body_of(request):
    """Bytes inside a request become base64."""
    if isinstance(request, bytes):
        return request
    return json.dumps(request, default=lambda data: base64.b64encode(data).decode()).encode()


def keys_of(records):
    return [base64.b64decode(each["key"]) for each in records]


class Caller:
    def __init__(self, cluster, store, nursery, gateway=None, limit=None):
        self.cluster, self.store, self.nursery, self.gateway = cluster, store, nursery, gateway or Gateway(store, URL)
        self.respond = partial(self.gateway.respond, caller=rights.Caller(limit))

    def limited(self, namespace, *, may_write=True):
        """A client of the same gateway."""
        return Caller(self.cluster, self.store, self.nursery, self.gateway, Rights(namespace, may_write))

    async def post(self, path, request=b""):
        reply = await self.respond("POST", "/v3/" + path, body_of(request))
        if isinstance(reply.body, bytes):
            return reply.status, json.loads(reply.body)
        pieces = []

        async def send(data):
            pieces.append(data)
            await self.after_page()

        await reply.body(send)
        return reply.status, json.loads(b"".join(pieces))

    async def after_page(self):
        """A test may replace this."""

    async def ok(self, path, request=b""):
        status, answer = await self.post(path, request)
        assert status == 200, answer
        return answer

    async def error(self, path, request=b""):
        status, answer = await self.post(path, request)
        return status, answer["code"], answer["error"]

    async def revision(self):
        return int((await self.ok("kv/range", {"key": b"k"}))["header"]["revision"])

    async def stream(self, path, request, *, buffer=math.inf):
        """A channel of its messages, which ends with the stream."""
        reply = await self.respond("POST", "/v3/" + path, body_of(request))
        assert reply.status == 200, reply.body
        sending, receiving = trio.open_memory_channel(buffer)

        message = bytearray()

        async def send(data, missing=0):
            assert len(data) < 33 << 10
            message.extend(data)
            if not missing:
                whole = json.loads(message)
                message.clear()
                await sending.send(whole)

        async def produce():
            with sending, suppress(Refusal):
                await reply.body(send)

        self.nursery.start_soon(produce)
        return receiving

    async def watch(self, *, buffer=math.inf, **request):
        messages = await self.stream("watch", {"create_request": request}, buffer=buffer)
        assert (await messages.receive())["result"]["created"]
        return messages


@asynccontextmanager
async def gateway(raft_cluster, settings=SETTINGS, size=1):
    """That of n1.  It does not announce its URL."""
    async with (
        raft_cluster(StoreMachine, settings, size=size) as cluster,
        use_store(cluster.nodes["n1"]) as store,
        trio.open_nursery() as nursery,
    ):
        await cluster.wait_leader()
        await RawStore(store).run(Erase("k"))  # Changes the store to format 2.
        yield Caller(cluster, store, nursery)
        nursery.cancel_scope.cancel()
        cluster.heal()
