"""An operator obeys the error of a single node that refuses its replay, which depends on where the state is stored."""

import re
import shutil
from pathlib import Path

import attrs
import pytest
import trio

import trio_raft
from tests.advice.test_deploys import says
from tests.replicated.conftest import config, short_first_start
from tests.replicated.deploys import DEARER, OLD
from tests.sqlite.machines import plain_rows
from trio_raft import recovery

pytestmark = [pytest.mark.real_clock, pytest.mark.usefixtures("in_format_6")]  # Later, a replay runs no command.

__all__ = ["config", "short_first_start"]

RUNBOOK = Path(__file__).parents[2] / "docs" / "runbook.md"

NO_SNAPSHOTS = trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0, interval=0)


def shop(price):
    class Shop(trio_raft.ReplicatedSQLite):
        migrations = ["create table orders (id integer primary key, total)"]

        @trio_raft.command
        def order(self, quantity: int) -> None:
            self.db.execute("insert into orders (total) values (?)", [price * quantity])

        @trio_raft.query
        def totals(self) -> list[int]:
            return [total for (total,) in self.db.execute("select total from orders order by id")]

    return Shop


FIRST, SECOND, THIRD = shop(100), shop(200), shop(300)


def file_of(config):
    return config.data_directory.with_suffix(".db")


def files_of(config):
    return list(file_of(config).parent.glob(f"{file_of(config).name}*"))


def remove_database(config):
    for file in files_of(config):
        file.unlink()


async def serve(config, code, *quantities):
    """Start the code, place these orders, and return the totals of all orders."""
    async with trio_raft.open_node(config, code(file_of(config))) as node:
        await node.wait_leader()  # On a busy disk, a first start may take longer than a call waits.
        for quantity in quantities:
            await node.propose(code.order(quantity))
        return await node.query(code.totals())


async def refusal(config, code):
    with pytest.raises(trio_raft.StateMachineError, match="would change what was acknowledged") as caught:
        await serve(config, code)
    return str(caught.value)


def recovered(config):
    to = config.data_directory.with_name("new")
    recovery.recover([config.data_directory], to=to, node_id="n1", cluster_id="new", accept_data_loss=True)
    return attrs.evolve(config, cluster_id="new", data_directory=to)


def section(title):
    return RUNBOOK.read_text().split(f"\n### {title}\n")[1].split("\n#")[0]


def linked_from(title, *titles):
    """The last of these sections.  Each must link to the next."""
    text = section(title)
    for each in titles:
        assert f"(#{each.lower().replace(' ', '-')})" in text
        text = section(each)
    return text


REBUILD = "A refused rebuild", "Rebuild with the earlier code"


def other_causes(error):
    """The runbook's text on the other causes, reached through the one section that the error names."""
    [title] = re.findall(r"docs/runbook\.md, '([^']+)'", str(error))
    way = {"A refused replay": [title], "A refused rebuild": REBUILD}[title]
    return linked_from(*way, "Accept a replay")


def steps_across_deploy(error):
    """The runbook's text on a replay that spans a deploy, which the section that the error names must link to."""
    [title] = re.findall(r"docs/runbook\.md, '([^']+)'", str(error))
    return linked_from(title, "A replay that spans a deploy")


def require_step_for_file(text, config):
    says(text, f"{file_of(config)} may hold wrong rows", "the earlier code", "accept_replay=", "'A refused rebuild'")
    says(linked_from(*REBUILD), "Move the file away", "only once", "Start the code", "Leave the new file")
    assert "unchanged" not in text


async def leave_unchecked(config, *quantities):
    """Place orders of which the node keeps no checksums, as in the last second before a kill."""
    await serve(config, FIRST, *quantities)
    for file in config.data_directory.glob("replay*"):
        file.unlink()


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("cause", ["recover", "a missing file", "a missing file and a snapshot"])
async def test_obeying_a_refused_rebuild_gives_the_right_rows(config, cause):
    await serve(config, FIRST, 1)
    if "snapshot" in cause:
        async with trio_raft.open_node(config, FIRST(file_of(config))) as node:
            await node.barrier()
            await node.snapshot()
    await leave_unchecked(config, 2)
    await serve(config, FIRST, 3)
    if cause == "recover":
        config = recovered(config)
    remove_database(config)
    for _ in range(3):  # A supervisor starts it again, and those starts go on with the same file.
        require_step_for_file(await refusal(config, SECOND), config)
    assert (400,) in plain_rows(file_of(config), "select total from orders")
    remove_database(config)
    assert await serve(config, FIRST) == [100, 200, 300]


async def test_each_code_in_turn_rebuilds_the_database_across_two_unpaused_deploys(config):
    config = attrs.evolve(config, snapshots=NO_SNAPSHOTS)
    for code in FIRST, SECOND, THIRD:
        await serve(config, code, 1, 2)
    remove_database(config)
    require_step_for_file(await refusal(config, THIRD), config)
    remove_database(config)
    for code in FIRST, FIRST, SECOND, SECOND:
        require_step_for_file(await refusal(config, code), config)
    assert await serve(config, THIRD) == [100, 200, 200, 400, 300, 600]
    says(
        linked_from(*REBUILD),
        "Move the file away",
        "Leave the new file in its place, and start each later build",
    )


async def test_a_restart_after_a_power_cut_does_not_mention_the_file(config, tmp_path):
    await serve(config, FIRST, 1)
    synced = tmp_path / "synced"
    synced.mkdir()
    async with trio_raft.open_node(config, FIRST(file_of(config))) as node:
        await node.barrier()
        files = [file_of(config), config.data_directory / "database.notes"]  # As the start's checkpoint left them.
        await trio.run_process(["cp", *files, synced])  # Closing a descriptor here would release SQLite's locks.
        await node.propose(FIRST.order(2))
    remove_database(config)
    for file in files:
        shutil.copy(synced / file.name, file)
    text = await refusal(config, SECOND)
    says(text, "its log is unchanged", "After a deploy", "start the earlier code", "'A refused replay'")
    assert not re.search(rf"{file_of(config).name}|-wal|rebuil|wrong rows", text)
    assert await serve(config, FIRST) == [100, 200]


async def test_the_earlier_database_starts_after_a_first_start_was_refused(config):
    """That refusal leaves an empty description of the earlier class in the data directory."""
    await serve(config, FIRST, 1)
    config = recovered(config)
    await refusal(config, SECOND)
    assert await serve(config, FIRST) == [100]


async def test_the_earlier_class_starts_after_a_first_start_was_refused(config):
    async with trio_raft.open_node(config, OLD()) as node:
        await node.wait_leader()
        await node.propose(OLD.pay(10))
    config = recovered(config)
    for file in config.data_directory.glob("closing*"):
        file.unlink()
    for _ in range(2):
        with pytest.raises(trio_raft.StateMachineError) as caught:
            async with trio_raft.open_node(config, DEARER()) as node:
                await node.barrier()
        says(caught.value, "its data is unchanged", "start the earlier code", "'A refused replay'")
        assert not re.search("file|storage|rebuil", str(caught.value))
    async with trio_raft.open_node(config, OLD()) as node:
        assert await node.query(OLD.show()) == ([], 10)


class Ledger(trio_raft.StateMachine[int, None]):
    """Stores each entry's index in ``rows``, with its amount, or 0 if that is above the limit."""

    guards_state = True

    def __init__(self, rows, limit):
        self.rows = rows
        self.limit = limit

    def applied_index(self):
        return max(self.rows, default=0)

    def state_digest(self):
        return sorted(self.rows.items())

    def apply(self, entry):
        self.rows[entry.index] = 0
        if entry.command > self.limit:
            raise trio_raft.Rejected("too much")
        self.rows[entry.index] = entry.command


async def test_a_machine_written_by_hand_is_told_that_its_storage_has_the_new_result(config):
    async with trio_raft.open_node(config, Ledger({}, limit=10)) as node:
        await node.wait_leader()
        await node.propose(7)
    rows = {}
    with pytest.raises(trio_raft.StateMachineError) as caught:
        async with trio_raft.open_node(config, Ledger(rows, limit=5)) as node:
            await node.barrier()
    assert [*rows.values()] == [0]
    says(caught.value, "may have stored the new result, so move its storage away", "start the earlier code")
    rows.clear()
    async with trio_raft.open_node(config, Ledger(rows, limit=10)) as node:
        await node.barrier()
    assert [*rows.values()] == [7]
