"""This module makes a leader hand over if its batch does not end, unless a method is merely slow (E13).

    for ``replication_stall_timeout``, the batch has        then the leader
    waited for the machine's thread, or outside a method    hands over
    been in a method, and the storage's disk answers        goes on: the next leader would need as long
    been in a method, and that disk does not answer         hands over

The journal watches the disk of the log.
"""

import math

from trio_raft._runtime.environment import Worker, sleep_past_pause
from trio_raft._server.evaluation.batch import BatchRun
from trio_raft._server.machine.evaluator import Evaluator
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.core.server import Server


class StallWatch:
    """Times the batch that is due or running."""

    def __init__(self, server: Server, evaluator: Evaluator) -> None:
        self._server = server
        self._evaluator = evaluator
        self._clock = server.environment.clock
        self._since = math.inf
        """When the batch was last known to be sound; infinity without a batch."""
        self.batch: BatchRun | None = None

    def note_waiting(self) -> None:
        self._since = self._clock.now()

    def note_done(self) -> None:
        self._since = math.inf
        self.batch = None

    async def run(self, leadership: Leadership) -> None:
        """Look at the batch from time to time, until the end of ``leadership`` cancels this."""
        server = self._server
        clock = self._clock
        timeouts = server.config.timeouts
        timeout = timeouts.replication_stall_timeout
        while True:
            await sleep_past_pause(clock, clock.now() + timeout / 10, interval=timeouts.heartbeat_interval)
            if clock.now() < self._since + timeout / 2 or server.is_alone:
                continue
            since = self._since
            is_sound = server.may_apply_nothing or await self._is_only_slow(within=timeout / 2)
            if self._since != since or server.leadership is not leadership:
                continue
            if is_sound:
                self._since = clock.now()
            elif clock.now() >= since + timeout:
                seconds = clock.now() - since
                server.hand_over(f"its state machine has applied nothing for {seconds:.1f} s", urgent=True)

    async def _is_only_slow(self, *, within: float) -> bool:
        if self.batch is not None and self.batch.is_in_method:
            with self._clock.move_on_after(within):
                await self._server.environment.run_blocking(Worker.CERTIFICATES, self._evaluator.probe_disk)
                return True
        return False
