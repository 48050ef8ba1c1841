"""The classes and commands of docs/deploying-versions.md, read from the page, leave three processes with no branch."""

import re
import shutil
import signal
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import flask
import pytest
import trio

import trio_raft
import trio_raft.sync
from tests.processes import points_member
from tests.processes.deployed import until
from tests.processes.points_member import NODES
from tests.processes.programs import COMMAND_POLL_SECONDS, ROOT, TIMEOUT_SECONDS, environment, start_program
from tests.support.manual import blocks
from tests.support.ports import held_ports
from trio_raft.store import connect_store

PAGE = "deploying-versions"
WRITERS = (*NODES, "job", "client")

FIRST_CLASS = (ROOT / "examples" / "points_v1.py").read_text(encoding="utf-8")
PAUSED_CLASS, HANDLER = blocks(PAGE, "With a pause")
CLASS_OF_VERSION_2 = PAUSED_CLASS.replace("    points: int", "    state_version = 2\n\n    points: int")
"""``test_deploy_recipe.py`` has the deploy without a higher version."""
[BRANCHED_CLASS] = blocks(PAGE, "Without a pause")
UNBRANCHED_CLASS = BRANCHED_CLASS.replace("1 if self.entry.version < 2 else 10", "10")

TOTAL = """
    @trio_raft.query
    def total(self) -> int:
        return {}
"""
CLASS_TOTAL = TOTAL.format("self.points")
DATABASE_TOTAL = TOTAL.format('self.db.execute("select sum(euros * rate) from sales").fetchone()[0]')

GUARDED_DATABASE = """\
class Points(trio_raft.ReplicatedSQLite):
    migrations = [
        "create table sales (euros integer)",
        "alter table sales add column rate integer default 1",
    ]

    @trio_raft.command
    def earn(self, euros: int) -> None:
        if self.state_version < 3:
            self.db.execute("insert into sales (euros) values (?)", [euros])
            return
        self.db.execute("insert into sales (euros, rate) values (?, 10)", [euros])
"""
FIRST_DATABASE = re.sub(r' +"alter table.*\n', "", GUARDED_DATABASE)
UNGUARDED_DATABASE = re.sub(r" +if self.state_version.*?return\n", "", GUARDED_DATABASE, flags=re.DOTALL)

SOLD = """
    @trio_raft.query
    def sold(self) -> list[int]:
        return {}
"""
DATABASE_SOLD = SOLD.format('[euros for (euros,) in self.db.execute("select euros from sales order by rowid")]')


def with_sales(source):
    """The class also lists its sales, as the database does."""
    source = source.replace("    points: int = 0\n", "    points: int = 0\n    sales: list[int] = []\n")
    source = source.replace("        self.points +=", "        self.sales.append(euros)\n        self.points +=")
    return source + SOLD.format("self.sales")


class Answer(NamedTuple):
    status: int
    output: str


class Cluster:
    """Three processes, and their operator."""

    def __init__(self, directory, stack):
        self.directory = directory
        self.stack = stack
        self.snapshots = "automatic"
        self.role = "idle"
        self.accept_code = ""
        self.port = stack.enter_context(held_ports(3))[0]
        self.code = directory / "app.py"
        self.running = {}

    async def start(self, source, names=NODES):
        self.code.write_text(source, encoding="utf-8")
        for name in names:
            self.running[name] = await self.stack.enter_async_context(self._program(name))
        for name in names:
            await self.running[name].wait_for_output("started")

    def _program(self, name, **options):
        arguments = str(self.code), name, str(self.port), self.snapshots, self.role, self.accept_code
        return start_program(Path(points_member.__file__), *arguments, directory=self.directory, **options)

    async def accept_refused_edit(self, source, name):
        """Start a member that refuses this code.  All later starts get the ``accept_code`` that it names."""
        self.code.write_text(source, encoding="utf-8")
        named = re.compile(r'accept_code="(.+?)"')
        async with self._program(name, with_errors=True) as refused:
            await refused.wait_until(named.search)
        self.accept_code = named.search(refused.output)[1]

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
        answer = None

        async def says_so():
            nonlocal answer
            answer = await self.run(line, name)
            return answer.status == status and until_it_says in answer.output

        try:
            await until(says_so, COMMAND_POLL_SECONDS)
        except trio.TooSlowError:
            pytest.fail(f"{line} never said {until_it_says!r}. Its last answer: {answer}")

    def open_client(self, points):
        members = points_member.members(self.port)
        if self.role == "store":
            return connect_store(members, "points", machine=points)
        return trio_raft.open_client(members, "points", points)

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
        await self.check_health()
        return await self.query("total")

    async def check_health(self):
        await self.repeat("trio-raft status -d DIR", until_it_says="is healthy")
        assert "3 members have the same state" in (await self.run("trio-raft verify -d DIR")).output

    async def query(self, name):
        points = points_member.load(self.code)
        with trio.fail_after(TIMEOUT_SECONDS):
            async with self.open_client(points) as client:
                return await client.query(getattr(points, name)())

    def acknowledged(self, writer):
        path = self.directory / f"{writer}.acknowledged"
        return {int(line) for line in path.read_text().split()} if path.exists() else set()

    async def wait_for_each_writer(self, besides=()):
        async def all_have_written():
            return all(self.acknowledged(writer).difference(besides) for writer in WRITERS)

        await until(all_have_written, COMMAND_POLL_SECONDS)


@pytest.fixture
async def cluster(tmp_path, warm_starts):
    async with AsyncExitStack() as stack:
        yield Cluster(tmp_path, stack)


def commands(title):
    return [line for block in blocks(PAGE, title, "sh") for line in block.strip().splitlines()]


async def in_turn(cluster, source):
    for name in NODES:
        await cluster.stop([name])
        await cluster.start(source, [name])
        await cluster.repeat("trio-raft status -d DIR", name, until_it_says="is healthy")


async def together(cluster, source):
    await cluster.stop()
    await cluster.start(source)


async def by_a_kill(cluster, source):
    """No orderly close takes a snapshot, and the new code leads before it can switch."""
    await cluster.stop(number=signal.SIGKILL)
    await cluster.start(source, ["n1", "n2"])
    await cluster.repeat("trio-raft migrate -d DIR", until_it_says="n3: the cluster stays at", status=1)
    await cluster.start(source, ["n3"])


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("restart", [in_turn, together, by_a_kill])
@pytest.mark.parametrize(
    ("old", "new", "version"),
    [
        pytest.param(with_sales(FIRST_CLASS), with_sales(CLASS_OF_VERSION_2) + CLASS_TOTAL, 2, id="class"),
        pytest.param(
            FIRST_DATABASE + DATABASE_SOLD, UNGUARDED_DATABASE + DATABASE_SOLD + DATABASE_TOTAL, 3, id="database"
        ),
    ],
)
async def test_a_pause_needs_no_branch(cluster, old, new, version, restart):
    """The members, a leader job and a client keep writing, and know nothing of the pause (C9)."""
    assert "version <" not in new
    pause, resume = commands("With a pause")
    cluster.role = "writer"
    await cluster.start(old)
    points = points_member.load(cluster.code)
    async with cluster.open_client(points) as client, trio.open_nursery() as nursery:
        nursery.start_soon(points_member.write_through_outages, client, points, cluster.directory / "client")
        await cluster.wait_for_each_writer()
        assert (await cluster.run(pause)).status == 0
        before = await cluster.query("sold")
        await restart(cluster, new)
        await cluster.repeat(resume, until_it_says="The writes go on.")
        assert f"State version {version} is in force." in (await cluster.run("trio-raft migrate -d DIR")).output
        await cluster.wait_for_each_writer(besides=before)
        await cluster.check_health()
        nursery.cancel_scope.cancel()

    cluster.role = "idle"
    total = await cluster.total_after_a_disaster(new)
    sold = await cluster.query("sold")
    assert len(sold) == len(set(sold))
    assert all(cluster.acknowledged(writer) <= set(sold) for writer in WRITERS)
    assert total == sum(before) + 10 * sum(sold[len(before) :])
    for name in NODES:
        assert not re.findall(
            ".*(?:fenced|halted|refuses its replay).*", (cluster.directory / f"{name}.log").read_text()
        )


def test_the_handler_refuses_only_writes_in_a_pause(tmp_path):
    points = points_member.load(ROOT / "examples" / "points_v1.py")
    config = trio_raft.Config(
        node_id="n1", cluster_id="points", members={"n1": "127.0.0.1:1"}, listen="127.0.0.1:0", data_directory=tmp_path
    )
    app = flask.Flask(__name__)
    with trio_raft.sync.open_node(config, points()) as node:
        exec(HANDLER, {"app": app, "node": node, "request": flask.request})

        @app.post("/")
        def earn():
            return str(node.propose(points.earn(1), timeout=TIMEOUT_SECONDS))

        @app.get("/")
        def show():
            return str(node.read(lambda machine: machine.points, timeout=TIMEOUT_SECONDS))

        browser = app.test_client()
        assert browser.post("/").text == "1"
        node.pause_writes(timeout=TIMEOUT_SECONDS)
        assert browser.post("/").status_code == 503
        assert browser.get("/").text == "1"
        node.resume_writes(timeout=TIMEOUT_SECONDS)
        assert browser.post("/").text == "2"


@pytest.mark.soak
async def test_beside_the_store_snapshots_replace_the_pause(cluster):
    new = CLASS_OF_VERSION_2 + CLASS_TOTAL
    [backup] = commands("Beside the store")
    cluster.role = "store"
    await cluster.start(FIRST_CLASS)
    await cluster.earn(5)
    assert "Beside the store" in (await cluster.run("trio-raft pause -d DIR")).output
    for name in NODES:
        await cluster.repeat("trio-raft status -d DIR", name, until_it_says="is healthy")
        assert (await cluster.run(backup, name)).status == 0
    await cluster.stop(number=signal.SIGKILL)  # An orderly close would hide a backup that took no snapshot.
    await cluster.start(new)
    await cluster.repeat("trio-raft migrate -d DIR", until_it_says="State version 2 is in force.")
    await cluster.earn(2)
    assert await cluster.total_after_a_disaster(new) == 25


@pytest.mark.soak
async def test_beside_the_store_an_accepted_edit_may_change_the_state(cluster):
    """The members restart one at a time, and none runs the earlier call with the new code."""
    new = PAUSED_CLASS + CLASS_TOTAL
    [backup] = commands("Beside the store")
    cluster.role = "store"
    await cluster.start(FIRST_CLASS)
    await cluster.earn(5)
    for name in NODES:
        await cluster.repeat("trio-raft status -d DIR", name, until_it_says="is healthy")
        assert (await cluster.run(backup, name)).status == 0
    for name in NODES:
        await cluster.stop([name], signal.SIGKILL)
        if not cluster.accept_code:
            await cluster.accept_refused_edit(new, name)
        await cluster.start(new, [name])
        await cluster.repeat("trio-raft status -d DIR", name, until_it_says="is healthy")
    await cluster.earn(2)
    assert await cluster.total_after_a_disaster(new) == 25


@pytest.mark.soak
@pytest.mark.gate_cases(1)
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
