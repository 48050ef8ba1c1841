"""Values beyond JSON wait for the last member of an earlier release, whose clients never misread one (C5).

As a program, this is a member or a client that answers each line of its input: ``NAME MEMBERS DIRECTORY CLASS``.
"""

import json
import subprocess
import sys
from contextlib import ExitStack
from datetime import date, datetime
from typing import Any

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.patience import TIMEOUTS
from tests.support.ports import held_ports

pytestmark = pytest.mark.processes

DAY = date(2026, 10, 25)
NAIVE = datetime.fromisoformat("2026-10-25 02:30")
NEW = [("value", [(1, DAY)]), ("mapping", {DAY: 1}), ("mapping", {1: DAY}), ("at", NAIVE.replace(fold=1))]
ARGUMENTS = [*NEW, ("mapping", {1: [2]}), ("at", NAIVE)]


class Methods:
    @trio_raft.command
    def put(self, value: Any = None, mapping: dict | None = None, at: datetime | None = None) -> str:
        return repr(value or mapping or at)

    @trio_raft.command
    def give(self, number: int) -> dict:
        return {DAY: 1} if number == 1 else {"it": NEW[number][1]}


class InMemory(Methods, trio_raft.Replicated):
    pass


class InDatabase(Methods, trio_raft.ReplicatedSQLite):
    migrations = ["create table unused (value)"]


CASES = [("cca961dd", "InDatabase"), ("9445ab2f", "InMemory"), ("cca961dd", "InMemory"), ("9445ab2f", "InDatabase")]


@pytest.mark.parametrize(("release", "kind"), extent(CASES[:2], CASES))
def test_new_values_wait_for_the_last_member(tmp_path, python_of, release, kind):
    def start(name, version):
        if name in running:
            running[name].communicate(timeout=60)
            assert running[name].returncode == 0
        words = ["-m", "tests.releases.test_everyday_values", name, json.dumps(members), tmp_path / name, kind]
        process = subprocess.Popen([sys.executable, *words], text=True, stdin=-1, stdout=-1, **python_of(version))
        running[name] = stack.enter_context(process)
        stack.callback(process.kill)

    def ask(name, *words):
        print(*words, file=running[name].stdin, flush=True)
        return running[name].stdout.readline().strip()

    with held_ports(2) as ports, ExitStack() as stack:
        members = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
        running = {}
        for name, version in (("n1", None), ("n2", release), ("new", None), ("old", release)):
            start(name, version)
        for leader in members:
            assert [ask(name, "lead", leader) for name in members] == ["None"] * 2
            for number, (_, value) in enumerate(ARGUMENTS):
                answers = [ask("n1", "put", number), ask("n1", "put_in_session", number), ask("new", "put", number)]
                if number < len(NEW):
                    assert all(each.startswith("ValueError") for each in answers), answers
                    assert all("needs trio_raft 0.10, so n2 cannot" in each for each in answers[:2]), answers
                else:
                    assert answers == [repr(value)] * 3
            for number in range(len(NEW)):
                [outcome] = {ask(name, "give", number) for name in running}
                assert "does not have the declared type" in outcome
        start("n2", None)
        # A new leader holds commands until it has switched the format.
        for leader in members:
            assert [ask(name, "lead", leader) for name in members] == ["None"] * 2
        for number, (_, value) in enumerate(NEW):
            assert {ask(name, "put", number) for name in ("n1", "n2", "new")} == {repr(value)}
            assert repr(value) in ask("new", "give", number)
            assert "cannot be read here" in ask("old", "give", number)


async def answer(caller, kind, verb, word):
    if verb == "lead":
        await caller.wait_leader()
        if await caller.verify_leader() != word:
            await caller.transfer_leadership(word)
        await caller.barrier()
        return None
    if verb == "put_in_session":
        async with caller.session() as session:
            return await answer(session, kind, "put", word)
    name, value = ARGUMENTS[int(word)]
    return await caller.propose(kind.give(int(word)) if verb == "give" else kind.put(**{name: value}))


async def main(name, members, directory, kind):
    if name in members:
        settings = {"members": members, "data_directory": directory, "timeouts": trio_raft.Timeouts(**TIMEOUTS)}
        machine = kind(f"{directory}.db") if kind is InDatabase else kind()
        opening = trio_raft.open_node(
            trio_raft.Config(node_id=name, cluster_id="c", max_clients=4, **settings), machine
        )
    else:
        opening = trio_raft.open_client(members, "c", kind)
    async with opening as caller:
        while words := (await trio.to_thread.run_sync(sys.stdin.readline)).split():
            try:
                outcome = await answer(caller, kind, *words)
            except (TypeError, ValueError, trio_raft.Rejected) as error:
                outcome = f"{type(error).__name__}: {error}"
            print(outcome, flush=True)  # noqa: T201


if __name__ == "__main__":
    trio.run(main, sys.argv[1], json.loads(sys.argv[2]), sys.argv[3], globals()[sys.argv[4]])
