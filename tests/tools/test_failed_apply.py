"""A cluster recovers from a command that stops every node, by the steps of docs/runbook.md."""

import re
import sys
import textwrap
from pathlib import Path
from typing import Any, cast

import attrs
import pytest
import trio
from trio.testing import MockClock

import trio_raft
from trio_raft import Config, Rejected, StateMachine, StateMachineError, open_node
from trio_raft.testing import check_machine
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.network import MemoryNetwork

MANUAL = (Path(__file__).parents[2] / "docs" / "runbook.md").read_text()
SECTION = MANUAL.partition("### Correct the code instead")[2].partition("\n## ")[0]
MEMBERS = {name: f"{name}:1" for name in ("n1", "n2", "n3")}


@attrs.frozen
class Split:
    people: int


def shown_class(*, corrected: bool) -> type[StateMachine[Split, int]]:
    """The class in the manual, or the same without the correction."""
    [shown] = re.findall(r"```python\n(.*?)```", SECTION, flags=re.DOTALL)
    code = textwrap.dedent(shown)
    if not corrected:
        code, removed = re.subn(r"\n *if .*\n *raise .*", "", code)
        assert removed == 1
    names: dict[str, Any] = {"trio_raft": trio_raft, "Split": Split, "__name__": __name__}
    exec(compile(code, "runbook.md", "exec"), names)
    found: type[StateMachine[Split, int]] = names["Costs"]
    return found


async def run_cluster(directory: Path, machine: type[StateMachine[Split, int]], people: list[int]) -> list[object]:
    """Run three nodes, and let the leader propose these commands.  Returns the results, and the errors of the nodes."""
    network, outcomes = MemoryNetwork(), list[object]()
    nodes = dict[str, trio_raft.Node[StateMachine[Split, int]]]()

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
                    outcomes.append(await leader.propose(Split(each)))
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
    stopped = await run_cluster(tmp_path, shown_class(corrected=False), [0])
    assert stopped[0] is StateMachineError
    (first, *entry), (second, *same) = cast("list[tuple[str, int, int]]", stopped[1:])
    assert first != second
    assert entry == same

    [command] = re.findall(r"^ +trio-raft (.*) n1$", SECTION, flags=re.MULTILINE)
    arguments = command.replace("2:2", f"{entry[0]}:{entry[0]}").split()
    run = await trio.run_process(
        [sys.executable, "-m", "trio_raft", *arguments, str(tmp_path / "n1")], capture_stdout=True
    )
    assert "Split" in run.stdout.decode()

    corrected = shown_class(corrected=True)
    with pytest.warns(UserWarning, match="did not check other hash seeds"):
        # Other processes cannot import a class from the manual.
        check_machine(corrected, [Split(3), Split(0), Split(2)])
    assert await run_cluster(tmp_path, corrected, [0, 3]) == [Rejected, 400]
