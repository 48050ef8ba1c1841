"""The store for asyncio."""

import contextvars
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from datetime import tzinfo
from functools import partial
from typing import Any, Generic, Never, TypeVar, cast, overload

from trio_raft import store as on_trio
from trio_raft._bridge.from_asyncio import Portal, current_task, in_own_thread, wait_for_old_worker
from trio_raft._bridge.web_requests import counted_write
from trio_raft._calls.arguments import copy_of
from trio_raft._calls.misplaced import misplaced_error
from trio_raft._client.client import Addresses
from trio_raft._settings.config import TLS, Config, Timeouts
from trio_raft._values.method_calls import Command, Query
from trio_raft.abc import StateMachine
from trio_raft.aio._feeds import Feed
from trio_raft.aio._node import Node
from trio_raft.store import (
    Add,
    Batch,
    Delete,
    Holder,
    Item,
    Job,
    JobInfo,
    JobStatus,
    Lease,
    Lock,
    LockInfo,
    Mirror,
    NamespaceUsage,
    Page,
    Push,
    Put,
    QueueInfo,
    Usage,
)
from trio_raft.store._background.function import UserFunction
from trio_raft.store._client.blocks import AsyncBlocks, for_other_thread, received
from trio_raft.store._client.leases import ValueT
from trio_raft.store._client.own import Answers, AnswerT, CommandT, QuestionT, ResultT
from trio_raft.store._client.values import Duration, Packed, TypeForm, held_id
from trio_raft.store._store import Expect, take_changes, take_expect
from trio_raft.store._store_machine import OwnT, OwnT_co
from trio_raft.store._typed.values import ANY

T = TypeVar("T")


class Watch(Feed[Batch[ValueT]]):
    """An async iterator over batches of changes to the store's keys: see ``trio_raft.store.Watch``."""

    def __init__(self, portal: Portal, inner: on_trio.Watch[ValueT]) -> None:
        super().__init__(portal, inner)
        self._watch = inner
        self._batches, self._fill, self._pop = inner._batches, inner._fill, inner._pop  # noqa: SLF001

    @property
    def revision(self) -> str | None:
        """The revision that this watch has reached.  Pass it as ``after`` to ``Store.watch`` to resume."""
        return self._watch.revision

    async def __anext__(self) -> Batch[ValueT]:
        if self._batches:
            await self._portal.checkpoint()
        while not self._batches:
            await self._portal.call(self._fill)
        return self._pop()


class Store(Generic[OwnT_co]):
    """A replicated store of keys, leases, locks and queues.  ``trio_raft.store.Store`` describes each call."""

    def __init__(self, portal: Portal, inner: on_trio.Store[OwnT_co]) -> None:
        self._portal = portal
        self._call = portal.call
        self._write = portal.write
        self._inner, self._own = inner, inner._own  # noqa: SLF001
        self.node = None if inner.node is None else Node(portal, inner.node)
        """The node in this program.  None for a client."""

    @property
    def why_not_connected(self) -> str:
        """Why the cluster cannot serve this store's calls right now; empty if no reason is known."""
        return self._portal.call_now(lambda: self._inner.why_not_connected)

    async def get(self, key: str, *, value_type: TypeForm[ValueT] = ANY) -> Item[ValueT] | None:
        """Return the key's value and revision as an ``Item``, or None if the key does not exist."""
        return await self._call(partial(self._inner.get, key, value_type=value_type))

    async def put(
        self,
        key: str,
        value: Any,
        *,
        ttl: Duration | None = None,
        lease: Lease | None = None,
        expect: Expect = ...,
        holding: Lease | None = None,
    ) -> str:
        """Set a key, and return its revision."""
        return await self._write(
            partial(self._inner.put, key, Packed(value, key), ttl=ttl, lease=lease, expect=expect, holding=holding)
        )

    async def delete(self, key: str, *, expect: Expect = ..., holding: Lease | None = None) -> bool:
        """Delete a key.  Returns whether it existed."""
        return await self._write(partial(self._inner.delete, key, expect=expect, holding=holding))

    async def delete_prefix(self, prefix: str, *, atomic: bool = True, holding: Lease | None = None) -> int:
        """Delete the keys that begin with the prefix, and return their number."""
        return await self._write(partial(self._inner.delete_prefix, prefix, atomic=atomic, holding=holding))

    async def add(self, key: str, amount: int = 1, *, ttl: Duration | None = None, holding: Lease | None = None) -> int:
        """Add to a counter, and return the sum."""
        return await self._write(partial(self._inner.add, key, amount, ttl=ttl, holding=holding))

    async def commit(
        self,
        changes: Iterable[Put | Delete | Add | Push],
        *,
        expect: Mapping[str, str | None] | None = None,
        holding: Lease | None = None,
        finish: Job | None = None,
    ) -> str:
        """Apply the changes atomically, and return the store's revision after them."""
        changes, expect = take_changes(changes), take_expect(expect)
        return await self._write(partial(self._inner.commit, changes, expect=expect, holding=holding, finish=finish))

    async def list(
        self, prefix: str = "", *, start: str | None = None, limit: int = 1000, value_type: TypeForm[ValueT] = ANY
    ) -> Page[Item[ValueT]]:
        """Return a page of the items whose keys begin with the prefix."""
        return await self._call(partial(self._inner.list, prefix, start=start, limit=limit, value_type=value_type))

    def watch(self, prefix: str = "", *, after: str | None = None, value_type: TypeForm[ValueT] = ANY) -> Watch[ValueT]:
        """Return an async iterator over the changes to keys that begin with the prefix."""
        return Watch(self._portal, self._inner.watch(prefix, after=after, value_type=value_type))

    def lease(self, ttl: Duration = 10) -> AsyncBlocks[Lease]:
        """Hold a lease during a block.  If it is lost, the block is cancelled, and raises LeaseLost."""
        return self._blocks(self._inner.lease(ttl))

    def lock(
        self, name: str, *, ttl: Duration = 10, limit: int = 1, value: Any = None, wait: bool = True
    ) -> AsyncBlocks[Lock]:
        """Wait for a lock, and hold it during a block, with a lease."""
        packed = None if value is None else Packed(value, name)

        def enter() -> AbstractAsyncContextManager[Lock]:
            owner = self._portal.owner()
            return self._enter(self._inner._lock(name, ttl, limit, packed, owner, wait=wait))  # noqa: SLF001

        return AsyncBlocks(enter, self._portal.owner)

    async def holders(self, name: str) -> tuple[Holder, ...]:
        """Return who has the lock now."""
        return await self._call(self._inner.holders, name)

    async def list_locks(self, prefix: str = "", *, start: str | None = None, limit: int = 1000) -> Page[LockInfo]:
        """Return a page of the locks that are held."""
        return await self._call(partial(self._inner.list_locks, prefix, start=start, limit=limit))

    async def end_lock(self, name: str, token: str) -> None:
        """Revoke a lock from the holder that has this fencing token."""
        await self._write(self._inner.end_lock, name, token)

    async def push(self, queue: str, value: Any, *, delay: Duration = 0, holding: Lease | None = None) -> str:
        """Add a job to a queue, and return its id."""
        return await self._write(partial(self._inner.push, queue, Packed(value, queue), delay=delay, holding=holding))

    def take(
        self,
        queue: str,
        *,
        ttl: Duration = 30,
        wait: bool = True,
        attempts: int = 5,
        backoff: Duration = 5.0,
        value_type: TypeForm[ValueT] = ANY,
    ) -> AsyncBlocks[Job[ValueT]]:
        """Wait for a job, and lease it during an ``async with`` block.  Leaving normally acknowledges the job."""
        return self._blocks(
            self._inner.take(queue, ttl=ttl, wait=wait, attempts=attempts, backoff=backoff, value_type=value_type)
        )

    async def queue_length(self, queue: str) -> int:
        """Return how many jobs wait in a queue."""
        return await self._call(self._inner.queue_length, queue)

    async def list_queues(self, prefix: str = "", *, start: str | None = None, limit: int = 1000) -> Page[QueueInfo]:
        """Return a page of the queues that have jobs."""
        return await self._call(partial(self._inner.list_queues, prefix, start=start, limit=limit))

    async def list_jobs(self, queue: str, *, start: str | None = None, limit: int = 1000) -> Page[JobInfo]:
        """Return a page of a queue's jobs."""
        return await self._call(partial(self._inner.list_jobs, queue, start=start, limit=limit))

    async def get_job(self, job_id: str) -> JobStatus | None:
        """Return the state of a job, or None if it is finished or deleted."""
        return await self._call(self._inner.get_job, job_id)

    async def requeue_job(self, job_id: str) -> None:
        """Make a job due now, and reset its attempts."""
        await self._write(self._inner.requeue_job, job_id)

    async def delete_job(self, job_id: str) -> None:
        """Delete a job."""
        await self._write(self._inner.delete_job, job_id)

    def mirror(
        self, prefix: str = "", *, value_type: TypeForm[ValueT] = ANY, wait: bool | Duration = True
    ) -> AsyncBlocks[Mirror[ValueT]]:
        """Keep a local copy of the keys that begin with the prefix during a block.

        It changes only between two turns of this event loop, so reads without an ``await`` between them agree.
        """
        open_one = partial(self._inner._mirror, prefix, value_type, wait, self._portal.on_loop)  # noqa: SLF001
        return AsyncBlocks(partial(self._portal.enter, open_one), current_task)

    def singleton(
        self,
        name: str,
        function: Callable[[Lock], Awaitable[object]],
        *,
        every: Duration | None = None,
        cron: str | None = None,
        zone: str | tzinfo | None = None,
        ttl: Duration = 10,
        grace: Duration = 5,
        time_limit: Duration | None = None,
    ) -> AsyncBlocks[None]:
        """During a block, run ``await function(lock)`` in one process at a time, as a task of this event loop."""
        options: Any = {"every": every, "cron": cron, "zone": zone, "ttl": ttl, "grace": grace}
        return self._blocks(self._inner.singleton(name, self._in_tasks(function), time_limit=time_limit, **options))

    def worker(
        self,
        queue: str,
        function: Callable[[Job[ValueT]], Awaitable[object]],
        *,
        concurrency: int = 1,
        ttl: Duration = 30,
        attempts: int = 5,
        backoff: Duration = 5.0,
        grace: Duration = 5,
        time_limit: Duration | None = None,
        value_type: TypeForm[ValueT] = ANY,
    ) -> AsyncBlocks[None]:
        """During a block, take jobs and run ``await function(job)`` for each, as a task of this event loop."""
        return self._blocks(
            self._inner.worker(
                queue,
                self._in_tasks(function),
                concurrency=concurrency,
                ttl=ttl,
                attempts=attempts,
                backoff=backoff,
                grace=grace,
                time_limit=time_limit,
                value_type=value_type,
            )
        )

    @overload
    async def propose(
        self: "Store[StateMachine[Command[Any], object]]", command: Command[ValueT], *, holding: Lease | None = None
    ) -> ValueT: ...
    @overload
    async def propose(
        self: "Store[StateMachine[CommandT, ResultT]]", command: CommandT, *, holding: Lease | None = None
    ) -> ResultT: ...

    async def propose(
        self: "Store[StateMachine[CommandT, ResultT]]",
        command: CommandT,
        *misplaced: object,
        holding: Lease | None = None,
    ) -> ResultT:
        """Apply a command, once, to the ``machine`` that this store was opened with, and return its result."""
        if misplaced:
            raise misplaced_error("propose", command)
        return cast("ResultT", await self._write(self._own.proposal(command, held_id("holding", holding))))

    @overload
    async def query(self: "Store[Answers[Query[Any], Never]]", question: Query[ValueT]) -> ValueT: ...
    @overload
    async def query(self: "Store[Answers[QuestionT, AnswerT]]", question: QuestionT) -> AnswerT: ...

    async def query(self: "Store[Any]", question: Any, *misplaced: object) -> Any:
        """Query the ``machine`` that this store was opened with, and return its answer."""
        if misplaced:
            raise misplaced_error("query", question)
        return await self._call(self._own.inquiry(question))

    async def usage(self) -> Usage:
        """Return the size and the object counts of the whole store."""
        return await self._call(self._inner.usage)

    async def set_quota(self, size: int) -> None:
        """Set the quota for keys and jobs, in bytes."""
        await self._write(self._inner.set_quota, size)

    async def usage_by_namespace(self, *, limit: int = 100) -> Sequence[NamespaceUsage]:
        """Return the usage of the ``limit`` namespaces that use the most of each of the store's resources."""
        return await self._call(partial(self._inner.usage_by_namespace, limit=limit))

    async def block_namespace(self, namespace: str, *, end_leases: bool = False) -> int:
        """Refuse the clients that are limited to this namespace.  Returns the number of leases that were ended."""
        return await self._write(partial(self._inner.block_namespace, namespace, end_leases=end_leases))

    async def unblock_namespace(self, namespace: str) -> bool:
        """Undo ``block_namespace``, and return whether the namespace was blocked."""
        return await self._write(self._inner.unblock_namespace, namespace)

    async def blocked_namespaces(self) -> Sequence[str]:
        """Return the blocked namespaces, in order."""
        return await self._call(self._inner.blocked_namespaces)

    def _in_tasks(self, function: Callable[[Any], object]) -> Any:
        start = partial(self._portal.start_task, contextvars.copy_context())
        return UserFunction(function, start, self._portal.owner(), self._portal.owner)

    def _blocks(self, inner: AsyncBlocks[T]) -> AsyncBlocks[T]:
        blocks = AsyncBlocks(partial(self._enter, inner), current_task)
        blocks.note_entered = inner.note_entered
        return blocks

    @asynccontextmanager
    async def _enter(self, inner: AbstractAsyncContextManager[T]) -> AsyncIterator[T]:
        async with AsyncExitStack() as stack:
            with counted_write():
                value = await stack.enter_async_context(self._portal.enter(partial(for_other_thread, inner)))
            yield received(value)


@asynccontextmanager
async def open_store(
    place: Config | str | os.PathLike[str], *, machine: OwnT | None = None
) -> AsyncIterator[Store[OwnT]]:
    """Run a member of a store during a block: see ``trio_raft.store.open_store``."""
    await wait_for_old_worker()
    async with in_own_thread(partial(on_trio.open_store, place, machine=machine)) as (portal, store):
        yield Store(portal, store)


@asynccontextmanager
async def connect_store(
    members: Addresses | None = None,
    cluster_id: str | None = None,
    *,
    tls: TLS | str | os.PathLike[str] | None = None,
    insecure: bool = False,
    timeouts: Timeouts | None = None,
    machine: type[OwnT] | None = None,
    fail_fast: bool = False,
    namespace: str | None = None,
) -> AsyncIterator[Store[OwnT]]:
    """Connect to a store as a client, in an ``async with`` block: see ``trio_raft.store.connect_store``."""
    opening = partial(
        on_trio.connect_store,
        copy_of(members),
        cluster_id,
        tls=tls,
        insecure=insecure,
        timeouts=timeouts,
        machine=machine,
        fail_fast=fail_fast,
        namespace=namespace,
    )
    async with in_own_thread(opening) as (portal, store):
        yield Store(portal, store)
