"""A connection to a ``MemoryStore``, which stands in for a real client and for the member that serves it.

House rule: calls, results and errors are encoded and decoded as on the wire, within the default limits.  So a test
finds what cannot be sent, and shares no object with the machine.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar, TypeVarTuple, cast

import trio

from trio_raft import Client, Limits, NoLeader, NotYet, Rejected, Timeouts
from trio_raft._calls.arguments import Encoded
from trio_raft._calls.command_encoder import CommandEncoder
from trio_raft._calls.leader_outcomes import decode_outcome, encode_error
from trio_raft._calls.machine_types import codecs_for_client
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._client.client import MAX_COMMAND_BYTES
from trio_raft._errors import error_text
from trio_raft._runtime.environment import TrioClock, Worker
from trio_raft.store import StoreMachine
from trio_raft.store._background.mirror_task import CONFIRM_SECONDS
from trio_raft.store._background.process import Process
from trio_raft.store._client.renewal import HeldLeases
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format import commands_v3 as v3
from trio_raft.store._store_machine import class_for_clients
from trio_raft.testing._store.server import Server
from trio_raft.testing._store.skipping import tell_former_holders

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

LIMITS = Limits()


async def _in_place(_worker: Worker, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
    """Call ``function`` directly, not in a thread: this store has no heartbeats that a large result could delay."""
    await trio.lowlevel.checkpoint()
    return function(*args)


class Connection(Client[Any]):
    """The in-memory client behind one ``connect_store`` call, while a ``MemoryStore`` is open."""

    holding: HeldLeases
    process: Process

    def __init__(self, server: Server, timeouts: Timeouts, machine: Any) -> None:
        self._server, self._outage = server, server.outage
        self._codecs = codecs_for_client(StoreMachine if machine is None else class_for_clients(machine))
        self._run_blocking = _in_place
        self._encoder = CommandEncoder(self._codecs.commands, TrioClock(), timeouts, most_bytes=MAX_COMMAND_BYTES)
        if machine is not None:
            server.require_machine(machine)
        self.is_closed = False
        self.mirror_waits: dict[trio.CancelScope, float] = {}
        """The waiting queries of mirrors (local copies of keys), as a map from cancel scope to deadline.

        At that deadline the mirror cancels its query, in order to confirm that it is still current.
        """

    @property
    def why_not_connected(self) -> str:
        return self._server.why_no_leader

    def _renews_early_by(self, due_in: float) -> float:  # noqa: ARG002
        return 0.0  # Renewing early only serves to batch the renewals of many clients.

    @contextmanager
    def _on_restore(self, callback: Callable[[], None]) -> Iterator[None]:  # noqa: ARG002
        yield  # This store is never restored.

    @contextmanager
    def _open_query(self, question: object) -> Iterator[None]:  # noqa: ARG002
        yield None  # No query is kept open: the timer of its periodic confirmations would slow ``advance``.

    async def propose(self, command: Any, **_: Any) -> Any:
        codec, limit = self._codecs.commands, LIMITS.max_command_bytes
        data = self._encoder.at_once(command)
        await trio.lowlevel.checkpoint()
        await self._wait_for_leader(has_waited=False)
        _check_frame(data)
        if len(data) > limit and len(data := codec.fit(data, limit)) > limit:
            raise ValueError(f"the command has {len(data)} bytes, more than limits.max_command_bytes")
        command = codec.decode(data)
        try:
            result = self._server.apply(command)
        except Exception as error:
            raise _sent_error(error) from error.__cause__
        if isinstance(command, v2.StoreEndLockV2 | v2.StoreRepairJobV2 | v3.StoreRepairJobV3):
            tell_former_holders(self._server)
        return _sent_result(result, self._codecs.results)

    async def query(self, question: Any) -> Any:
        data = question.data if isinstance(question, Encoded) else self._codecs.questions.encode(question)
        await trio.lowlevel.checkpoint()
        has_waited, deadline = False, trio.current_effective_deadline()
        is_mirror = isinstance(question, v1.StoreWatchV1) and deadline == trio.current_time() + CONFIRM_SECONDS
        while True:
            await self._wait_for_leader(has_waited=has_waited)
            _check_frame(data)
            try:
                answer = self._server.query(self._codecs.questions.decode(data))
            except NotYet as not_yet:
                topics, has_waited = not_yet.topics, True
            except Rejected as error:
                raise _sent_error(error) from None
            except Exception as error:
                raise _sent_error(ValueError(f"the store cannot answer the query: {error_text(error)}")) from error
            else:
                return _sent_result(answer, self._codecs.answers)
            with trio.CancelScope() as scope:
                self.mirror_waits |= {scope: deadline} if is_mirror else {}
                try:
                    await self._server.wait(*topics)
                finally:
                    self.mirror_waits.pop(scope, None)

    async def _wait_for_leader(self, *, has_waited: bool) -> None:
        """During a simulated outage, wait for its end, or raise NoLeader.

        Only background tasks, and queries that were already waiting, wait.  An application's new call fails at once,
        because the test that makes it cannot advance the time.
        """
        calls, server = self.holding.calls, self._server
        is_background = trio.lowlevel.current_task().parent_nursery is calls.nursery
        if server.outages and (has_waited or is_background):
            # A task that has seen the outage would only try again, and each try is a step of ``advance``.
            has_seen_it = is_background and trio.current_time() >= server.outage_began + calls.patience
            with trio.move_on_after(math.inf if has_seen_it else calls.patience):
                while server.outages and not self.is_closed:
                    await server.wait()
        if self.is_closed:
            raise trio.ClosedResourceError("the store is closed")
        if server.outages:
            raise NoLeader(calls.patience, server.why_no_leader)


def _check_frame(data: bytes) -> None:
    if len(data) > LIMITS.max_frame_body:
        raise ValueError(f"{len(data)} bytes are too many: limits.max_frame_body is {LIMITS.max_frame_body}")


def _sent_result(result: object, codec: OutcomeCodec[Any]) -> Any:
    if len(data := codec.encode(result)) > LIMITS.max_frame_body:
        raise TypeError(f"{codec.subject} has {len(data)} bytes, more than limits.max_frame_body")
    return codec.decode(data)


def _sent_error(error: Exception) -> Exception:
    return cast("Exception", decode_outcome(encode_error(error, longest=LIMITS.max_frame_body)))
