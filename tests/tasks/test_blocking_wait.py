"""After a quick call, the event loop blocks briefly for the next call of a database, and for that of no other machine.

Here that wait is long, so that what happens during it does not depend on the load of the host.
"""

import signal

import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE
from trio_raft._runtime import threads

pytestmark = pytest.mark.real_clock


@pytest.fixture
def config(tmp_path, held_address):
    members = {"n1": held_address}
    return trio_raft.Config(
        node_id="n1", cluster_id="c", members=members, data_directory=tmp_path / "n1", max_clients=2
    )


@pytest.fixture(autouse=True)
def long_wait(monkeypatch):
    monkeypatch.setattr(threads, "QUICK_SECONDS", PATIENCE)


class Keyboard(trio_raft.ReplicatedSQLite):
    migrations = ["create table keys (name text)"]

    @trio_raft.command
    def press(self, name: str) -> None:
        self.db.execute("insert into keys values (?)", (name,))
        if name == "ctrl-c":
            signal.raise_signal(signal.SIGINT)

    @trio_raft.query
    def pressed(self) -> list[str]:
        return [name for [name] in self.db.execute("select name from keys order by rowid")]


def test_ctrl_c_during_the_wait_reaches_the_program(config, tmp_path):
    """It ends no task of the node, so a program that catches it can go on."""

    async def press_ctrl_c(node):
        with trio.fail_after(PATIENCE):
            await node.propose(Keyboard.press("ctrl-c"))
            await trio.sleep_forever()

    async def main():
        async with trio_raft.open_node(config, Keyboard(tmp_path / "n1.db")) as node:
            await node.propose(Keyboard.press("a"))
            with pytest.raises(KeyboardInterrupt):
                await press_ctrl_c(node)
            await node.propose(Keyboard.press("b"))
            return await node.query(Keyboard.pressed())

    try:
        assert trio.run(main) == ["a", "ctrl-c", "b"]
    except* KeyboardInterrupt:  # It would end the whole run of pytest.
        raise AssertionError("Ctrl-C ended the node") from None


class Doubler(trio_raft.StateMachine[int, int]):
    runs_in_thread = True

    def apply(self, entry):
        return trio.from_thread.run_sync(lambda: 2 * entry.command)


async def test_the_loop_does_not_block_for_a_machine_that_may_need_it(config):
    """A call of ``trio.from_thread`` would last as long as the wait."""
    async with trio_raft.open_node(config, Doubler()) as node:
        with trio.fail_after(PATIENCE):
            assert [await node.propose(number) for number in (1, 2)] == [2, 4]
