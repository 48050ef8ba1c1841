"""How long a leader keeps the snapshot's file and the log for a follower that was offered a snapshot (N7)."""

import pytest
import trio

from tests.raft.test_snapshot_sending import FINISHING, INSTALLED, REFUSED, WANTED, set_up
from tests.tasks.parts import N2, receive_append, until
from trio_raft import Timeouts
from trio_raft._rules.progress import NEVER
from trio_raft._transport.channel import ChannelBroken
from trio_raft._types.messages import AppendEntriesReply, Purpose

IMPATIENT = Timeouts(request_timeout=1, replication_stall_timeout=1, disk_stall_timeout=1)
"""So the minute has 6 s, and the 30 minutes have 180."""

SLOW_INSTALL = "making the snapshot durable takes too long"
"""As every release words it."""


async def keep_answering(setup, status, reason):
    while True:
        script = await setup.asked()
        try:
            while True:
                await script.answer(status, setup.snapshot.size if status is FINISHING else 0, reason=reason)
                await script.next()
        except ChannelBroken:
            pass


async def seconds_until_released(setup, *, step):
    """A later offer opens the file and pins the log for a moment, so one look without them is enough."""
    began = trio.current_time()
    with trio.fail_after(4000):
        while setup.server.snapshots.pins or setup.store.reading:  # noqa: ASYNC110  # no event tells
            await trio.sleep(step)
    return trio.current_time() - began


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "reason", "lacks_room", "timeouts"),
    [(FINISHING, "", True, 186), (REFUSED, SLOW_INSTALL, False, 186), (REFUSED, SLOW_INSTALL, True, 6)],
)
async def test_an_endless_install_counts_as_progress_for_a_time(
    autojump_clock, nursery, status, reason, lacks_room, timeouts
):
    """The follower's check or its disk hangs.  Only the wait for its disk is cut short if the leader's is low (N7)."""
    setup = await set_up(nursery, timeouts=IMPATIENT)
    setup.server.snapshots.lacks_room = lacks_room
    script = await setup.asked()
    await script.answer(WANTED, 0)
    await script.take(setup.snapshot.size)
    await script.channel.drop()
    nursery.start_soon(keep_answering, setup, status, reason)
    assert timeouts - 0.5 <= await seconds_until_released(setup, step=0.05) <= timeouts + 3


async def test_a_failed_install_counts_no_longer(autojump_clock, nursery):
    setup = await set_up(nursery, timeouts=IMPATIENT)
    script = await setup.asked()
    await script.answer(WANTED, 0)
    await script.channel.drop()
    with trio.move_on_after(20):
        await keep_answering(setup, REFUSED, SLOW_INSTALL)
    assert setup.server.snapshots.pins == {N2: 20}
    nursery.start_soon(keep_answering, setup, REFUSED, "its disk is full")
    assert await seconds_until_released(setup, step=0.05) < 4


@pytest.mark.parametrize("patience", [10, 160])
async def test_the_log_after_the_snapshot_is_kept_for_a_minute_of_silence(autojump_clock, nursery, patience):
    """The pin follows the stored entries, and ends on time even if earlier timeouts made the pipeline patient (N7)."""
    setup = await set_up(nursery)
    script = await setup.asked()
    await script.answer(INSTALLED, setup.snapshot.size)
    setup.follower.log_window.patience = patience
    channel = await setup.peer.channel(Purpose.REPLICATION)
    request_id, request = await receive_append(channel)
    await channel.send(AppendEntriesReply(term=request.term, success=True, match_index=21), request_id=request_id)
    await until(lambda: setup.server.snapshots.pins == {N2: 21})
    assert not setup.store.reading
    assert 59 <= await seconds_until_released(setup, step=1) <= 72


async def test_a_follower_that_wants_bytes_again_installs_no_longer(autojump_clock, nursery):
    """It has restarted during the install.  Otherwise a fenced one would be promised no state during the transfer."""
    setup = await set_up(nursery)
    script = await setup.asked()
    await script.answer(REFUSED, reason=SLOW_INSTALL)
    script = await setup.asked()
    assert setup.follower.offer.installing_at > NEVER
    await script.answer(WANTED, 0)
    await script.next()
    assert setup.follower.offer.installing_at == NEVER
