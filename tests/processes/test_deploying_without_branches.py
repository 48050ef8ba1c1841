"""The classes and commands of docs/deploying-versions.md, read from the page, leave three processes with no branch."""

import re
import shutil
import signal
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import pytest
import trio

import trio_raft
from tests.processes import points_member
from tests.processes.deployed import until
from tests.processes.points_member import NODES
from tests.processes.programs import COMMAND_POLL_SECONDS, ROOT, TIMEOUT_SECONDS, environment, start_program
from tests.support.manual import blocks
from tests.support.ports import held_ports

PAGE = "deploying-versions"

FIRST_CLASS = (ROOT / "examples" / "points_v1.py").read_text(encoding="utf-8")
[PAUSED_CLASS] = blocks(PAGE, "With a pause")
[BRANCHED_CLASS] = blocks(PAGE, "Without a pause")
UNBRANCHED_CLASS = BRANCHED_CLASS.replace("1 if self.entry.version < 2 else 10", "10")

TOTAL = """
    @trio_raft.query
    def total(self) -> int:
        return {}
"""
CLASS_TOTAL = TOTAL.format("self.points")
DATABASE_TOTAL = TOTAL.format('self.db.execute("select sum(euros * rate) from sales").fetchone()[0]')

[GUARDED_DATABASE] = blocks(PAGE, "A database")
FIRST_DATABASE = re.sub(r' +"alter table.*\n', "", GUARDED_DATABASE)
UNGUARDED_DATABASE = re.sub(r" +if self.state_version.*?return\n", "", GUARDED_DATABASE, flags=re.DOTALL)


class Answer(NamedTuple):
    status: int
    output: str


class Cluster:
    """Three processes, and their operator."""

    def __init__(self, directory, stack):
        self.directory = directory
        self.stack = stack
        self.snapshots = "automatic"
        self.port = stack.enter_context(held_ports(3))[0]
        self.code = directory / "app.py"
        self.running = {}

    async def start(self, source, names=NODES):
        self.code.write_text(source, encoding="utf-8")
        for name in names:
            arguments = str(self.code), name, str(self.port), self.snapshots
            program = start_program(Path(points_member.__file__), *arguments, directory=self.directory)
            self.running[name] = await self.stack.enter_async_context(program)
        for name in names:
            await self.running[name].wait_for_output("started")

    async def stop(self, names=NODES, number=signal.SIGTERM):
        for name in names:
            await self.running.pop(name).end_with(number)

    async def run(self, line, name="n1"):
        program, *arguments = line.replace("DIR", name).split()
        assert program == "trio-raft"
        with trio.fail_after(TIMEOUT_SECONDS):
            done = await trio.run_process(
                [sys.executable, "-m", "trio_raft", *arguments],
                cwd=self.directory,
                env=environment(),
                capture_stdout=True,
                stderr=subprocess.STDOUT,
                check=False,
            )
        print(name, line, done.stdout.decode())  # noqa: T201  # for the report of a failure
        return Answer(done.returncode, done.stdout.decode())

    async def repeat(self, line, name="n1", *, until_it_says, status=0):
        async def says_so():
            answer = await self.run(line, name)
            return answer.status == status and until_it_says in answer.output

        await until(says_so, COMMAND_POLL_SECONDS)

    def open_client(self, points):
        return trio_raft.open_client(points_member.members(self.port), "points", points)

    async def earn(self, euros):
        points = points_member.load(self.code)
        with trio.fail_after(TIMEOUT_SECONDS):
            async with self.open_client(points) as client:
                await client.propose(points.earn(euros))

    async def total_after_a_disaster(self, source):
        """Kill all members, and wipe one.  All must come back with the same state."""
        await self.stop(number=signal.SIGKILL)
        shutil.rmtree(self.directory / "n3")
        for path in self.directory.glob("n3.db*"):
            path.unlink()
        await self.start(source)
        await self.repeat("trio-raft status -d DIR", until_it_says="is healthy")
        assert "3 members have the same state" in (await self.run("trio-raft verify -d DIR")).output
        points = points_member.load(self.code)
        with trio.fail_after(TIMEOUT_SECONDS):
            async with self.open_client(points) as client:
                return await client.query(points.total())


@pytest.fixture
async def cluster(tmp_path, warm_starts):
    async with AsyncExitStack() as stack:
        yield Cluster(tmp_path, stack)


def commands(title):
    return [line for block in blocks(PAGE, title, "sh") for line in block.strip().splitlines()]


@pytest.mark.parametrize(
    ("old", "new", "version"),
    [
        pytest.param(FIRST_CLASS, PAUSED_CLASS + CLASS_TOTAL, 2, id="class"),
        pytest.param(FIRST_DATABASE, UNGUARDED_DATABASE + DATABASE_TOTAL, 3, id="database"),
    ],
)
async def test_a_pause_needs_no_branch(cluster, old, new, version):
    assert "version <" not in new
    backup, status, migrate = commands("With a pause")
    await cluster.start(old)
    await cluster.earn(5)
    for name in NODES:
        await cluster.repeat(status, name, until_it_says="COMMIT")
        answer = await cluster.run(backup, name)
        assert (answer.status, "log index" in answer.output) == (0, True)

    # An orderly close would take a snapshot too, and hide a backup that took none.
    await cluster.stop(number=signal.SIGKILL)
    await cluster.start(new, ["n1", "n2"])
    await cluster.repeat(migrate, until_it_says="n3: the cluster stays at", status=1)
    await cluster.start(new, ["n3"])
    await cluster.repeat(migrate, until_it_says=f"State version {version} is in force.")
    await cluster.earn(2)
    assert await cluster.total_after_a_disaster(new) == 25


@pytest.mark.slow
@pytest.mark.parametrize("snapshots", ["automatic", "off"])
@pytest.mark.parametrize(
    ("old", "branched", "new", "version", "total"),
    [
        pytest.param(FIRST_CLASS, BRANCHED_CLASS, UNBRANCHED_CLASS + CLASS_TOTAL, 2, 70, id="class"),
        pytest.param(FIRST_DATABASE, GUARDED_DATABASE, UNGUARDED_DATABASE + DATABASE_TOTAL, 3, 25, id="database"),
    ],
)
async def test_a_branch_may_go_after_a_snapshot(cluster, old, branched, new, version, total, snapshots):
    assert not new.startswith(branched)
    inspect, backup = commands("Deleting a branch")
    cluster.snapshots = snapshots
    await cluster.start(old, ["n3"])
    await cluster.start(branched, ["n1", "n2"])
    await cluster.earn(5)
    await cluster.stop(["n3"])
    await cluster.start(branched, ["n3"])
    await cluster.repeat("trio-raft migrate -d DIR", until_it_says=f"version {version} is in force")
    for name in NODES:
        await cluster.repeat("trio-raft status -d DIR", name, until_it_says="is healthy")
        if snapshots == "off":
            assert (await cluster.run(backup, name)).status == 0
        await cluster.repeat(inspect, name, until_it_says=f"version {version}")
    await cluster.earn(2)
    cluster.snapshots = "rare"  # With "off", the wiped member would replay the log.
    assert await cluster.total_after_a_disaster(new) == total
