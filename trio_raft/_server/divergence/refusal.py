"""A member whose replay has failed its check asks for the leader's state in its place (V2).

Its own record proves that replay wrong, so no majority has to say so.  It asks in its replies to heartbeats.  A leader
that may give its state says in its heartbeats that a snapshot will come, and sends one
(``raft/snapshots/choosing.py``).

Meanwhile calls wait, as during any restore.  If no leader promises a snapshot, the member is fenced, but still asks.

The operator's repair (``repair/``) uses the same way to replace any wrong state.

House rule: it votes and stores entries all the time, because its log is not in doubt.  It applies none, and saves no
state.
"""

import logging
from contextlib import suppress

from trio_raft._rules.trust import ApplyCondition, may_ask
from trio_raft._server.raft.core.server import Server
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import RepairOrder

WAIT_ELECTION_TIMEOUTS = 4
"""For how many election timeouts calls wait after a refused replay, while no leader promises to send a snapshot."""


async def obey(server: Server, order: RepairOrder) -> None:
    """Declare this member's state right, or begin to replace it.  Raises StorageError."""
    trust = server.trust
    if order.only_snapshot:
        server.snapshots.want(order.compared_at)
        return
    if not server.host.guards_state or trust.condition is ApplyCondition.HALTED or trust.taken_at > order.compared_at:
        return
    refusal = trust.refusal
    if server.node_id in order.right:
        if not trust.has_refused:
            with suppress(ValueError):  # It is too late.  The director sees that in the reply.
                await trust.choose(for_repair=True)
    elif refusal and refusal.givers and {*refusal.givers} <= {*order.right} and refusal.last >= order.paused_at:
        trust.refusal = refusal._replace(givers=order.right)  # A transfer that has begun goes on.
    else:
        # The snapshot must be later than any state of its own, even one that a running batch will reach.
        last = max(server.state.commit_index, order.compared_at, order.paused_at) + 1
        await trust.give_up(order.right, LogIndex(last))
    server.mismatches.ask_for_comparison()  # Its mark is also the entry that an idle leader lacks for that snapshot.


async def repair_refusals(server: Server) -> None:
    """Whenever this member refuses its log replay, ask the leader for a snapshot instead.  Runs until cancelled."""
    trust = server.trust
    while True:
        while trust.refusal is None:
            await trust.refusal_lot.park()
        if (finding := trust.refusal.finding) and server.state.log.last_index:  # An empty member needs a state anyway.
            logging.getLogger("trio_raft").error("%s refuses its replay, because %s", server.node_id, finding)
        await _ask_for_state(server)
        server.snapshots.asked_for = LogIndex(0)
        await server.host.note_refusal(is_over=True)
        if not trust.may.serve:
            server.mismatches.ask_for_comparison()


async def _ask_for_state(server: Server) -> None:
    """Ask the leader for a snapshot, until one is restored or the operator has accepted the differing replay."""
    trust = server.trust
    snapshots = server.snapshots
    clock = server.environment.clock
    timeouts = server.config.timeouts
    snapshots.promised_at = clock.now()
    while (refusal := trust.refusal) is not None:
        is_right = server.state.leader in refusal.givers if refusal.givers else may_ask(trust.value, trust.of_leader)
        is_asking = snapshots.supported and is_right
        snapshots.asked_for = refusal.last if is_asking else LogIndex(0)
        newest = snapshots.newest
        if newest is None or newest.position.index < refusal.last:
            if (
                not is_asking
                or clock.now() > snapshots.promised_at + WAIT_ELECTION_TIMEOUTS * timeouts.election_timeout
            ):
                trust.stop_waiting()
        elif snapshots.restore_index < newest.position.index <= server.applicable_index:
            snapshots.restore_index = newest.position.index
            server.apply_lot.unpark_all()
        await clock.sleep(timeouts.heartbeat_interval)
