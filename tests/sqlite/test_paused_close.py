"""A pause of the whole process during a close is not taken for a machine that hangs."""

import pytest
import trio

from tests.sqlite.machines import Bank
from trio_raft._server.machine.opener import MachineOpener

pytestmark = pytest.mark.real_clock


async def test_the_database_is_released_although_its_thread_had_no_turn_in_time(
    one_node, config, path, mock_clock, monkeypatch
):
    """After the pause, the event loop sees its deadline before the thread sees the call (K2)."""
    in_thread = MachineOpener._in_thread

    async def pause_once(*_):
        monkeypatch.setattr(MachineOpener, "_in_thread", without_further_pause)
        mock_clock.jump(2 * config.timeouts.close_timeout)
        await trio.sleep_forever()

    async def without_further_pause(*arguments):
        """The second attempt has only a moment, in which a busy machine may not run the thread."""
        monkeypatch.setattr(MachineOpener, "_in_thread", in_thread)
        mock_clock.rate = 0
        await in_thread(*arguments)
        mock_clock.rate = 1

    mock_clock.rate = 1
    first = Bank(path)  # Kept, because the garbage collector would release the file too.
    async with one_node(first) as node:
        await node.propose(Bank.open("ada", 10))
        monkeypatch.setattr(MachineOpener, "_in_thread", pause_once)
    async with one_node(Bank(path)) as node:
        assert await node.query(Bank.balances()) == {"ada": 10}
