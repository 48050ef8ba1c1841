"""The README's programs run as printed, and its sketch of replication agrees with the tasks of a running leader."""

import re
import sys

import pytest
import trio

import trio_raft
from tests.processes.programs import environment
from tests.support.manual import blocks, opening
from tests.support.ports import held_ports


def counter():
    names = {"__name__": "readme", "trio_raft": trio_raft}
    exec(blocks("../README", "Three kinds of state")[0], names)
    return names["Counter"]


async def test_counter_counts_on_every_server(raft_cluster):
    """Each server's propose returns the new value."""
    machine = counter()
    async with raft_cluster(machine) as cluster:
        await cluster.wait_leader()
        totals = []
        for node in cluster.nodes.values():
            await node.wait_leader()
            totals.append(await node.propose(machine.add(1)))
        assert totals == [1, 2, 3]


@pytest.mark.real_clock
@pytest.mark.slow
@pytest.mark.processes
async def test_programs_continue_in_one_directory(tmp_path):
    """Each whole program finds its own data at its second run."""
    programs = [opening("../README"), blocks("../README", "Three kinds of state")[1]]
    file, outputs = tmp_path / "program.py", []
    with held_ports(1) as [port]:
        for program in programs * 2:
            file.write_text(program.replace(":7101", f":{port}"))
            ended = await trio.run_process([sys.executable, file], cwd=tmp_path, env=environment(), capture_stdout=True)
            outputs.append(ended.stdout.decode().strip())
    assert outputs == ["['hello']", "1", "['hello', 'hello']", "2"]


async def test_sketch_has_the_real_tasks(raft_cluster):
    """The sketch starts and awaits what a leader does, and removal and stepping down end these tasks."""
    [sketch] = blocks("../README", "A nursery for each follower")
    outer, inner = (re.findall(r"start_soon\((\w+)", part) for part in sketch.split("async def pipeline"))
    [awaited] = re.findall(r"await (\w+)\(", sketch)
    machine = counter()
    async with raft_cluster(machine) as cluster:
        leader = await cluster.wait_leader()
        await leader.propose(machine.add(1))
        await trio.sleep(1)
        removed, kept = (node_id for node_id in cluster.nodes if node_id != leader.node_id)
        trees = {peer: find_task(f"follower[{peer}]") for peer in (removed, kept)}
        for peer, follower in trees.items():
            [nursery] = follower.child_nurseries
            assert follower.coro.__name__ == "serve_follower"
            assert {task.name for task in nursery.child_tasks} == {f"{name}[{peer}]" for name in outer}
            replicate = find_task(f"replicate[{peer}]")
            assert {f"{name}[{peer}]" for name in inner} <= {task.name for task in below(replicate)}
            assert f"Pipeline._{awaited}" in [frame.f_code.co_qualname for frame, _ in replicate.iter_await_frames()]
        tasks = {peer: set(below(follower)) for peer, follower in trees.items()}

        await leader.remove_member(removed)
        cluster.expect_failure(removed)
        await trio.sleep(5)
        running = set(below(trio.lowlevel.current_root_task()))
        assert (tasks[removed] & running, trees[kept] in running) == (set(), True)

        await leader.step_down()
        await trio.sleep(0.1)
        assert tasks[kept] & set(below(trio.lowlevel.current_root_task())) == set()


def below(task):
    yield task
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from below(child)


def find_task(name):
    [task] = [task for task in below(trio.lowlevel.current_root_task()) if task.name == name]
    return task
