"""The periodic runs that one store has made.  It tells them to a restored cluster, whose backup may lack them.

House rule: these records outlast the block of their singleton, because another process may get its lock.
"""

from collections.abc import Iterator
from contextlib import suppress

import trio

from trio_raft import RaftError, Rejected
from trio_raft.store._client.calls import RETRY_SECONDS, Calls
from trio_raft.store._format import commands_v4 as v4
from trio_raft.store._format.run_history import RunHistory, Span

MAX_REMEMBERED_SCHEDULES = 20_000
"""The most schedules whose runs are remembered: as many as a store can have.  The least recently run is evicted."""

_BYTES_OF_SPAN = 28
_BYTES_OF_ROW = 40


class LastRuns:
    """Remembers this process's latest scheduled runs, to report them to a cluster that is restored from a backup."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._by_name: dict[str, v4.LastRunsV4] = {}
        self._telling = trio.CancelScope()

    def with_instant(self, name: str, instant: float, following: float) -> v4.LastRunsV4:
        """Return the remembered runs of the cron schedule ``name``, plus a run at ``instant``.  Stores nothing."""
        earlier = self._by_name[name].spans if name in self._by_name else []
        history = RunHistory(spans=tuple(Span(*span) for span in earlier)).without_far_future(instant, 0.0)
        following = max(following, instant)  # A run by hand may repeat one from before the clocks were set back.
        history = history.with_spans([Span(instant, instant, following)])
        spans = [(span.first, span.last, span.following) for span in history.spans]
        return v4.LastRunsV4(name, started=0.0, spans=spans)

    def replace(self, name: str, runs: v4.LastRunsV4 | None) -> v4.LastRunsV4 | None:
        """Set the remembered runs of the schedule ``name``, or forget them if None.  Returns the previous ones."""
        before = self._by_name.pop(name, None)
        if runs is not None:
            self._by_name[name] = runs
        if len(self._by_name) > MAX_REMEMBERED_SCHEDULES:
            del self._by_name[next(iter(self._by_name))]
        return before

    def tell(self) -> None:
        """Start reporting all remembered runs to the cluster, in the background."""
        self._telling.cancel()
        self._telling = trio.CancelScope()
        if self._by_name and not self._calls.nursery.cancel_scope.cancel_called:
            self._calls.nursery.start_soon(self._tell_all, self._telling)

    async def _tell_all(self, scope: trio.CancelScope) -> None:
        with scope, suppress(trio.ClosedResourceError):
            for runs in list(self._portions()):
                await self._tell(runs)

    def _portions(self) -> Iterator[list[v4.LastRunsV4]]:
        portion: list[v4.LastRunsV4] = []
        size = 0
        for runs in self._by_name.values():
            if size >= v4.GROUP_BYTES:
                yield portion
                portion = []
                size = 0
            portion.append(runs)
            size += len((self._calls.prefix + runs.name).encode()) + _BYTES_OF_ROW + _BYTES_OF_SPAN * len(runs.spans)
        yield portion

    async def _tell(self, runs: list[v4.LastRunsV4]) -> None:
        while True:
            try:
                await self._calls.propose(v4.StoreLastRunsV4(runs), urgent=True)
            except Rejected:
                return  # An earlier version has restored the cluster.
            except RaftError:
                await trio.sleep(RETRY_SECONDS)
            except ValueError:  # A member has a smaller limit on a command's size.
                if len(runs) > 1:
                    await self._tell(runs[: len(runs) // 2])
                    await self._tell(runs[len(runs) // 2 :])
                return
            else:
                return
