"""After ``recover --as-of``, a start checks the replay up to the nearest earlier digest (V2)."""

from itertools import pairwise

import attrs
import pytest
import trio

import trio_raft
from tests.replicated.conftest import config, short_first_start
from tests.replicated.deploys import DEARER, OLD, three_members
from tests.tasks.test_outcome_checksums import record_of
from tests.tools.test_rewind import go_back
from trio_raft._server.divergence import recording
from trio_raft._server.divergence.digests import Digest
from trio_raft._server.divergence.replay_record import RecordedState
from trio_raft._types.entry import LogPosition

__all__ = ["config", "short_first_start"]


def release(*rates, most=1000):
    """With the points of a purchase in each state version."""

    class Points(trio_raft.Replicated):
        state_version = len(rates)
        points: int = 0

        @trio_raft.command
        def buy(self) -> None:
            self.points = min(self.points + rates[self.entry.version - 1], most)

        @trio_raft.query
        def total(self) -> int:
            return self.points

    return Points


FIRST = release(1)
UNVERSIONED = release(10)
SECOND = release(10, 10)
WITH_BRANCH = release(1, 10)


class Extended(FIRST):
    names: list[str] = []


async def buy_with(config, *codes):
    """Each buys once in a run of its own, whose close records a digest.  Returns the indexes."""
    indexes = []
    for code in codes:
        async with trio_raft.open_node(config, code()) as node:
            await node.propose(code.buy())
            indexes.append(node.last_applied)
    return indexes


async def total(config, code, **settings):
    """After a replay of the whole log."""
    for path in config.data_directory.glob("closing*"):
        path.unlink()
    async with trio_raft.open_node(attrs.evolve(config, **settings), code()) as node:
        return await node.query(code.total())


async def refusal(config, code):
    with pytest.raises(trio_raft.StateMachineError, match="points is not what it was") as caught:
        await total(config, code)
    return str(caught.value)


@pytest.mark.real_clock
@pytest.mark.parametrize("code", [FIRST, WITH_BRANCH, Extended], ids=["old", "branch", "harmless"])
async def test_newer_code_is_refused_and_code_with_the_same_past_then_starts(config, code):
    good, *_ = await buy_with(config, FIRST, FIRST, SECOND)
    back = go_back(config, good)
    assert "earlier code" in await refusal(back, SECOND)
    assert await total(back, code) == 1


@pytest.mark.real_clock
@pytest.mark.slow
async def test_an_accepted_replay_is_the_past_from_then_on(config):
    first, good, *_ = await buy_with(config, FIRST, FIRST, FIRST, SECOND)
    back = go_back(config, good)
    assert f"accept_replay={good} " in await refusal(back, SECOND)
    assert await total(back, SECOND, accept_replay=good) == 20
    assert await total(back, SECOND) == 20
    assert await total(go_back(back, first, "again"), SECOND) == 10


@pytest.mark.real_clock
async def test_a_replay_across_a_deploy_without_a_version_is_refused_with_either_code(config):
    _, good, *_ = await buy_with(config, FIRST, UNVERSIONED, UNVERSIONED, UNVERSIONED)
    back = go_back(config, good)
    await refusal(back, FIRST)
    await refusal(back, UNVERSIONED)


@pytest.mark.real_clock
@pytest.mark.slow
async def test_digests_of_lost_entries_refuse_nothing_and_the_others_check_a_second_recovery(config):
    first, good, *_ = await buy_with(config, FIRST, FIRST, SECOND, SECOND)
    back = go_back(config, good)
    later, _ = await buy_with(back, FIRST, FIRST)
    assert await total(back, FIRST) == 4
    for index, expected in (first, 1), (good + 2, 2), (later, 3):
        again = go_back(back, index, f"again-{index}")
        await refusal(again, SECOND)
        assert await total(again, FIRST) == expected


@pytest.mark.real_clock
async def test_an_ordinary_restart_checks_only_the_last_digest(config):
    await buy_with(config, FIRST, FIRST)
    await refusal(config, release(2))
    assert await total(config, release(2, most=2)) == 2


@pytest.mark.real_clock
async def test_a_close_records_the_digest_whose_write_it_has_cancelled(config, monkeypatch):
    machine = FIRST()
    is_writing = trio.Event()
    write = recording.ReplayRecorder._write

    async def write_too_late(recorder, note):
        if machine.points and trio.lowlevel.current_task().name.endswith("recorded digests"):
            is_writing.set()
            await trio.sleep_forever()
        return await write(recorder, note)

    monkeypatch.setattr(recording, "RECORD_SECONDS", 0.01)
    monkeypatch.setattr(recording.ReplayRecorder, "_write", write_too_late)
    with trio.fail_after(60):
        async with trio_raft.open_node(config, machine) as node:
            await node.propose(FIRST.buy())
            await is_writing.wait()
    await refusal(config, release(2))


@pytest.mark.real_clock
@pytest.mark.soak
@pytest.mark.slow
async def test_each_of_three_members_keeps_its_earlier_digests(tmp_path):
    async with three_members(tmp_path, OLD) as members:
        indexes = []
        for _ in range(3):
            await members["n1"].propose(OLD.pay(10))
            indexes.append(members["n1"].last_applied)
            for name in members.configs:
                await members[name].barrier()
                await members.deploy(name, OLD)
    for name, settings in members.configs.items():
        alone = attrs.evolve(settings, node_id="n1", members={"n1": settings.members[name]})
        back = go_back(alone, indexes[1] - 1, f"back-{name}")
        with pytest.raises(trio_raft.StateMachineError, match="income is not what it was"):
            await total(back, DEARER)
        async with trio_raft.open_node(back, OLD()) as node:
            assert await node.query(OLD.show()) == ([], 10)


def notes_at(indexes):
    return [RecordedState(LogPosition(index, 1), Digest("1", "ab", {}), code=1).note() for index in indexes]


@pytest.mark.parametrize(("batch", "log_base"), [(1, 0), (50, 0), (1000, 0), (1000, 900)])
def test_compactions_keep_16_digests_that_are_spread_over_the_log(batch, log_base):
    notes = []
    for first in range(1, 1001, batch):
        record = record_of(notes + notes_at(range(first, first + batch)))
        record.forget_through(log_base)
        notes = list(record.notes())
    kept = [index for _, index, *_ in notes]
    assert (len(kept), kept[0], kept[-1]) == (16, log_base + 1, 1000)
    assert max(after - before for before, after in pairwise(kept)) <= (1000 - log_base) * 2 / 15


def test_no_earlier_digest_takes_the_place_of_a_discarded_one():
    record = record_of(notes_at([1, 2]))
    record.state = None
    assert list(record.notes()) == []
