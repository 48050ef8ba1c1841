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
    earlier = trust.replacement
    if server.node_id in order.right:
        if not trust.has_refused:
            with suppress(ValueError):  # It is too late.  The director sees that in the reply.
                await trust.choose(for_repair=True)
    elif earlier is not None and {*earlier.donors} <= {*order.right} and trust.needed_index >= order.paused_at:
        trust.replacement = earlier._replace(donors=order.right)  # A transfer that has begun goes on.
    else:
        # The snapshot must be later than any state of its own, even one that a running batch will reach.
        last = max(server.state.commit_index, order.compared_at, order.paused_at) + 1
        await trust.give_up(order.right, LogIndex(last))
    server.mismatches.ask_for_comparison()  # Its mark is also the entry that an idle leader lacks for that snapshot.


async def repair_refusals(server: Server) -> None:
    """Ask the leader for a snapshot after each refused replay, and each order of a repair.  Runs until cancelled."""
    trust = server.trust
    while True:
        while not trust.needs_state:
            await trust.state_lot.park()
        refusal = trust.refusal
        if refusal is not None and server.state.log.last_index:  # An empty member needs a state anyway.
            logging.getLogger("trio_raft").error("%s refuses its replay, because %s", server.node_id, refusal.finding)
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
    while trust.needs_state:
        order = trust.replacement
        is_right = may_ask(trust.value, trust.of_leader) if order is None else server.state.leader in order.donors
        is_asking = snapshots.supported and is_right
        snapshots.asked_for = trust.needed_index if is_asking else LogIndex(0)
        newest = snapshots.newest
        if newest is None or newest.position.index < trust.needed_index:
            if (
                not is_asking
                or clock.now() > snapshots.promised_at + WAIT_ELECTION_TIMEOUTS * timeouts.election_timeout
            ):
                trust.stop_waiting()
        elif snapshots.restore_index < newest.position.index <= server.applicable_index:
            snapshots.restore_index = newest.position.index
            server.apply_lot.unpark_all()
        await clock.sleep(timeouts.heartbeat_interval)
