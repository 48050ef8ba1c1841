"""A cluster recovers from a command that stops every node, by the steps of docs/runbook.md."""

import re
import sys
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

import trio_raft
from trio_raft import Config, Rejected, StateMachineError, open_node
from trio_raft.testing import check_machine
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.network import MemoryNetwork

pytestmark = pytest.mark.real_clock

MANUAL = (Path(__file__).parents[2] / "docs" / "runbook.md").read_text()
SECTION = MANUAL.partition("### Correct the code instead")[2].partition("\n## ")[0]
MEMBERS = {name: f"{name}:1" for name in ("n1", "n2", "n3")}


def costs(error: type[Exception]) -> Any:
    """A class whose command raises this error.  Only the error differs, as in the manual's correction."""

    class Costs(trio_raft.Replicated):
        total: int = 1200

        @trio_raft.command
        def split(self, people: int) -> int:
            if people <= 0:
                raise error("there is nobody to pay")
            return self.total // people

    return Costs


async def run_cluster(directory: Path, machine: Any, people: list[int]) -> list[object]:
    """Run three nodes, and let the leader propose these commands.  Returns the results, and the errors of the nodes."""
    network, outcomes = MemoryNetwork(), list[object]()
    nodes = dict[str, trio_raft.Node[Any]]()

    async def run(name: str) -> None:
        config = Config(node_id=name, cluster_id="c", members=MEMBERS, data_directory=directory / name)
        environment = make_environment([*MEMBERS].index(name))
        try:
            async with open_node(config, machine(), transport=network.transport(name), environment=environment) as node:
                nodes[name] = node
                await trio.sleep_forever()
        except StateMachineError as error:
            outcomes.append((name, error.index, error.term))

    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            for name in MEMBERS:
                nursery.start_soon(run, name)
            while len(nodes) < len(MEMBERS):  # noqa: ASYNC110
                await trio.sleep(0.01)
            for each in people:
                leader = nodes[await nodes["n1"].wait_leader()]
                try:
                    outcomes.append(await leader.propose(machine.split(each)))
                except (Rejected, StateMachineError) as error:
                    outcomes.append(type(error))
            # The third node cannot learn that the command is committed, because no majority is left.
            while StateMachineError in outcomes and len(outcomes) < 3:  # noqa: ASYNC110
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
    return outcomes


@pytest.mark.slow
@pytest.mark.usefixtures("warm_starts")
async def test_steps_of_the_manual(tmp_path: Path, autojump_clock: MockClock) -> None:
    """The nodes stop at the command; with the corrected program they refuse it, and the cluster goes on (X4)."""
    stopped = await run_cluster(tmp_path, costs(MemoryError), [0])
    assert stopped[0] is StateMachineError
    (first, *entry), (second, *same) = cast("list[tuple[str, int, int]]", stopped[1:])
    assert first != second
    assert entry == same

    [command] = re.findall(r"^ +trio-raft (.*) /var/lib/trio-raft$", SECTION, flags=re.MULTILINE)
    arguments = command.replace("42:42", f"{entry[0]}:{entry[0]}").split()
    run = await trio.run_process(
        [sys.executable, "-m", "trio_raft", *arguments, str(tmp_path / "n1")], capture_stdout=True
    )
    assert "split" in run.stdout.decode()

    corrected = costs(Rejected)
    with pytest.warns(UserWarning, match="did not check other hash seeds"):
        # Other processes cannot import a local class.
        check_machine(corrected, [corrected.split(people) for people in (3, 0, 2)])
    assert await run_cluster(tmp_path, corrected, [0, 3]) == [Rejected, 400]
