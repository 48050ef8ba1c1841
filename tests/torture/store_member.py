"""A child process: a member of a store, which also uses that store.

    python -m tests.torture.store_member ID ID=HOST:PORT... --directory DIRECTORY

It talks with its parent as ``cluster_demo.node`` does, and ends when its input ends. It also sends ``{"note": …}`` for
each note of its user, and for each batch in its log. These are the requests::

    {"id": 1, "do": "dump"}      {"id": 1, "part": [notes]} … {"id": 1}    its own history, and its keys
    {"id": 2, "do": "verify"}    {"id": 2, "diverged": […], "missing": […]}
    {"id": 3, "do": "rest"}      {"id": 3}                                 its user has stopped
"""

import os
import sys
from contextlib import suppress
from types import SimpleNamespace

import trio

import trio_raft
from cluster_demo.node import report_events, report_status
from cluster_demo.processes import Channel, Message
from tests.processes.store_user import print_note
from tests.store.workload import changes_of
from tests.torture.member import TIMEOUTS, main
from tests.torture.store_load import FIRST_REVISION, PACE, Member
from trio_raft.store import Store, open_store, use_store
from trio_raft.store._format.batches import commits_in
from trio_raft.store._format.commands_v2 import StoreBatchV2


class Parent(Channel):
    """Sending blocks, as it does for notes: the note of a call must have left this process before the call begins."""

    async def send(self, message: Message) -> None:
        print_note(message)


class Served:
    """The store of this member, and its user."""

    def __init__(self, store: Store, parent: Parent) -> None:
        self._store, self._node, self._parent = store, store.node, parent
        self._working, self._has_stopped = trio.CancelScope(), trio.Event()

    async def work(self) -> None:
        """The user has a store of its own, whose end waits for its releases."""
        name = f"{self._node.node_id}.{os.getpid()}"
        with self._working:
            async with use_store(self._node, timeouts=TIMEOUTS) as store:
                await Member(store, name, trio.current_time(), lambda note: print_note({"note": note}), PACE).work()
        self._has_stopped.set()

    async def report_batches(self) -> None:
        while True:
            with suppress(trio_raft.LogCompacted):
                async for entry in self._node.changes():
                    if isinstance(entry.command, StoreBatchV2):
                        size = len(commits_in(entry.command))
                        print_note({"note": {"what": "logged batch", "index": entry.index, "size": size}})

    async def answer(self, request: Message) -> None:
        reply: Message = {}
        try:
            match request["do"]:
                case "dump":
                    await self._dump(request["id"])
                case "verify":
                    found = await self._node.verify()
                    reply = {"diverged": found.diverged, "missing": found.missing}
                case "rest":
                    self._working.cancel()
                    await self._has_stopped.wait()
                case unknown:
                    reply = {"error": f"unknown request {unknown!r}"}
        except trio_raft.RaftError as error:
            reply = {"error": str(error)}
        await self._parent.send({"id": request["id"], **reply})

    async def _dump(self, request_id: int) -> None:
        """A member answers each of these reads from its own state. The history ends where the keys were read."""
        page = await self._store.list()
        items = {item.key: item.value for item in page.items}
        final = {"what": "final", "first": FIRST_REVISION, "revision": page.revision, "items": items}
        await self._parent.send({"id": request_id, "part": [final]})
        watch, revision = self._store.watch(after=FIRST_REVISION), FIRST_REVISION
        while revision < page.revision:
            # Iterating would take a turn of the busy event loop for each revision.
            batches, _ = await watch._poll(wait=True)
            batches = [batch for batch in batches if batch.revision <= page.revision]
            notes = [{"what": "history", "revision": each.revision, "changes": changes_of(each)} for each in batches]
            await self._parent.send({"id": request_id, "part": notes})
            revision = batches[-1].revision


async def serve(config: trio_raft.Config) -> None:
    parent = Parent(trio.lowlevel.FdStream(os.dup(sys.stdin.fileno())))
    machine = SimpleNamespace(entries_applied=0)  # The example's status has this count, and the store has none.
    async with open_store(config) as store:
        served = Served(store, parent)
        with store.node.events() as events:
            async with trio.open_nursery() as nursery:
                await parent.send({"ready": True})
                nursery.start_soon(report_status, store.node, machine, parent)
                nursery.start_soon(report_events, events, store.node, machine, parent)
                nursery.start_soon(served.report_batches)
                nursery.start_soon(served.work)
                async for request in parent:
                    nursery.start_soon(served.answer, request)
                nursery.cancel_scope.cancel()


if __name__ == "__main__":
    main(serve, "store", __doc__)
