"""An operator restores, recovers or imports on every member, as etcd requires.

The simulator has one cluster for a whole run.  So these are plain nodes with real files, on its network and clock.
"""

import itertools
import re
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
import trio

import trio_raft
from tests.support.extent import extent
from tests.support.scenario import limits_with
from trio_raft import recovery
from trio_raft._recovery.databases import import_to
from trio_raft._recovery.rebuild import Target, begin_cluster
from trio_raft._storage.files import OsFiles
from trio_raft._types import lost_indexes
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.network import MemoryNetwork

pytestmark = pytest.mark.slow

NAMES = ("n1", "n2", "n3")
WAYS = ("restore", "recover", "import", "init")
LIMITS = limits_with(max_command_bytes="64KiB", max_frame_body="1100KiB", segment_bytes="2MiB")


class Tickets(trio_raft.ReplicatedSQLite):
    migrations = ("create table tickets (id integer primary key)",)

    @trio_raft.command
    def take(self) -> int:
        return self.db.execute("insert into tickets default values").lastrowid


class Site:
    """Machines and their operator."""

    def __init__(self, directory, nursery):
        self.directory = directory
        self.network = MemoryNetwork()
        self.nodes = {}
        self._nursery = nursery
        self._stops = {}
        self._seeds = itertools.count()

    async def make(self, how, *names, cluster_id="new"):
        old = self.directory / "old"
        backup = self.directory / "backup"
        source = self.directory / "source.db"
        if how == "import":
            with closing(sqlite3.connect(source)) as db:
                db.execute(Tickets.migrations[0])
        elif how != "init" and not old.exists():
            await self.make("init", "old", cluster_id="old")
            await self.start("old", cluster_id="old", join=["old"])
            await self.nodes["old"].propose(Tickets.take())
            await self.nodes["old"].snapshot()
            await self.stop("old")
            recovery.save_snapshot(old, backup)
        for name in names:
            to = self.directory / name
            ids = {"node_id": name, "cluster_id": cluster_id}
            match how:
                case "restore":
                    recovery.restore_snapshot(backup, to=to, **ids)
                case "recover":
                    recovery.recover([old], to=to, accept_data_loss=True, **ids)
                case "import":
                    import_to(source, Target(directory=to, **ids), kind=Tickets, migrations=1, files=OsFiles())
                case "init":
                    begin_cluster(to, files=OsFiles(), **ids)

    async def start(self, *names, cluster_id="new", join=NAMES, **settings):
        """All at the same moment."""

        async def run(name, task_status):
            config = trio_raft.Config(
                node_id=name,
                cluster_id=cluster_id,
                data_directory=self.directory / name,
                address=f"{name}:1",
                join=[f"{each}:1" for each in join],
                limits=LIMITS,
                **settings,
            )
            world = {"transport": self.network.transport(name), "environment": make_environment(next(self._seeds))}
            stop, stopped = self._stops[name] = trio.Event(), trio.Event()
            machine = Tickets(self.directory / name / "database.db")
            async with trio_raft.open_node(config, machine, **world) as self.nodes[name]:
                task_status.started()
                await stop.wait()
            del self.nodes[name]
            stopped.set()

        async with trio.open_nursery() as starts:
            for name in names:
                starts.start_soon(self._nursery.start, run, name)

    async def stop(self, *names):
        for name in names:
            stop, stopped = self._stops.pop(name)
            stop.set()
            await stopped.wait()

    async def serving(self):
        """Those that acknowledge a write.  The others must be quarantined."""
        found = []
        for name, node in sorted(self.nodes.items()):
            try:
                await node.propose(Tickets.take())
                found.append(name)
            except trio_raft.IncarnationRefused:
                assert "quarantined" in await self.problems(name)
        return found

    async def problems(self, name):
        return {each.code: each for each in (await self.nodes[name].status()).problems if each.degrades}

    async def keep(self, kept):
        """Follow the remedy, which must leave one healthy cluster."""
        others = sorted({*self.nodes} - {kept})
        await self.stop(*others)
        for name in others:
            shutil.rmtree(self.directory / name)
        await self.start(*others)
        for name in others:
            await self.nodes[kept].add_member(name, f"{name}:1")
        await trio.sleep(2)
        for node in self.nodes.values():
            status = await node.status()
            assert (status.health, status.leader) == ("healthy", kept)


@pytest.fixture
def open_site(tmp_path, monkeypatch):
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", 100)

    @asynccontextmanager
    async def opened():
        with trio.fail_after(300):
            async with trio.open_nursery() as nursery:
                site = Site(tmp_path, nursery)
                yield site
                await site.stop(*site.nodes)

    return opened


@pytest.mark.parametrize("how", extent(["recover", "import"], WAYS))
async def test_one_after_the_other(open_site, autojump_clock, how):
    """The later nodes acknowledge nothing, whatever their ids (O3)."""
    async with open_site() as site:
        await site.make(how, *NAMES)
        for name in ("n2", "n1", "n3"):
            await site.start(name)
            assert await site.serving() == ["n2"]
        await trio.sleep(2)
        assert not await site.problems("n2")


@pytest.mark.parametrize("how", extent(["restore"], WAYS))
async def test_at_the_same_moment(open_site, autojump_clock, how):
    """They do not all give way to each other (O3)."""
    async with open_site() as site:
        await site.make(how, *NAMES)
        await site.start(*NAMES)
        [kept] = await site.serving()
        await site.keep(kept)


async def test_lower_id_comes_while_the_other_is_undecided(open_site, autojump_clock):
    """The other has looked already, and will serve (O3)."""
    async with open_site() as site:
        await site.make("init", "n1", "n2")
        await site.start("n2")
        await trio.sleep(0.1)
        await site.start("n1")
        assert await site.serving() == ["n2"]


@pytest.mark.soak
@pytest.mark.parametrize("how", extent(["import"], WAYS))
async def test_meeting_later(open_site, autojump_clock, how):
    """All have served, so none is quarantined, and the status fails until one is left."""
    async with open_site() as site:
        await site.make(how, *NAMES)
        for name in NAMES:
            await site.start(name)
            assert await site.serving() == [name]
            await site.stop(name)
        await site.start(*NAMES)
        await trio.sleep(2)
        assert await site.serving() == [*NAMES]
        for name in NAMES:
            problem = (await site.problems(name))["refused"]
            assert {each for each in NAMES if f"{each}:1" in problem.text} == {*NAMES} - {name}
            assert re.search("stop the writers, delete nothing.*'Several clusters with one id'", problem.remedy)
        await site.keep("n3")


@pytest.mark.soak
async def test_meeting_after_both_have_grown(open_site, autojump_clock):
    async with open_site() as site:
        await site.make("restore", "n1", "n2")
        for founder, joiner in (("n1", "n3"), ("n2", "n4")):
            await site.stop(*site.nodes)
            await site.start(founder, joiner)
            await site.nodes[founder].add_member(joiner, f"{joiner}:1")
        await site.start("n1", "n3")
        await trio.sleep(4)
        assert await site.serving() == ["n1", "n2", "n3", "n4"]
        for name in site.nodes:
            assert [*await site.problems(name)] == ["refused"]
        await site.stop("n2", "n4")
        await trio.sleep(2)
        assert not await site.problems("n3")


async def test_correct_restore_and_drill(open_site, autojump_clock):
    """The old cluster, a node that waits to join, and a copy with another id are no rivals."""
    async with open_site() as site:
        everyone = (*NAMES, "old")
        await site.make("restore", "n1")
        await site.make("restore", "n3", cluster_id="drill")
        await site.start("old", cluster_id="old", join=everyone)
        await site.start("n3", cluster_id="drill", join=everyone)
        await site.start("n2", "n1", join=everyone)
        await site.nodes["n1"].add_member("n2", "n2:1")
        await trio.sleep(2)
        assert await site.serving() == [*everyone]
        for name in everyone:
            assert not await site.problems(name)


async def test_other_machines_are_silent(open_site, autojump_clock):
    """The first write outwaits the look for rivals."""
    async with open_site() as site:
        await site.make("import", "n1")
        site.network.cut("n1", "n2:1")  # No node has ever had this address.
        await site.start("n1", timeouts=trio_raft.Timeouts(dial_timeout=5))
        began = trio.current_time()
        assert await site.serving() == ["n1"]
        assert trio.current_time() - began == pytest.approx(5, abs=0.5)


async def test_join_has_other_names_for_the_members(open_site, autojump_clock, monkeypatch):
    """A founder that finds itself there warns of nothing, and stops asking once its cluster has grown."""
    async with open_site() as site:
        dial = site.network.dial
        dialled = []

        async def dial_by_name(source, address):
            dialled.append(address)
            return await dial(source, address.replace(".example", ""))

        monkeypatch.setattr(site.network, "dial", dial_by_name)
        await site.make("init", "n1")
        await site.start("n1", "n2")
        await site.nodes["n1"].add_member("n2", "n2:1")
        await site.stop("n1")
        await site.start("n1", join=["n1.example", "n2.example"])
        await trio.sleep(4)
        assert not [each for _, each in site.nodes["n1"].recent_events() if isinstance(each, trio_raft.PeerRefused)]
        dialled.clear()
        await trio.sleep(2)
        assert not [each for each in dialled if ".example" in each]


@pytest.mark.soak
@pytest.mark.parametrize(
    ("there", "settling", "counting", "most_dials", "finding"),
    [("drill", 3, 65, 2, 61), ("closed", 3, 30, 31, 2), ("closed", 62, 65, 2, 61), ("silent", 122, 65, 2, 62)],
)
async def test_former_address(open_site, autojump_clock, monkeypatch, there, settling, counting, most_dials, finding):
    """A grown cluster rarely dials it, but still finds a rival that comes there: at once after a short absence."""
    async with open_site() as site:
        dial = site.network.dial
        dialled = []

        async def counted(source, address):
            dialled.append((source, address))
            if there == "silent" and address == "n3:1" and "n3" not in site.nodes:
                await trio.sleep_forever()
            return await dial(source, address)

        monkeypatch.setattr(site.network, "dial", counted)
        await site.make("init", "n1")
        await site.make("init", "n3", cluster_id="drill")
        if there == "drill":
            await site.start("n3", cluster_id="drill", join=["n3"])
        await site.start("n1", "n2")
        await site.nodes["n1"].add_member("n2", "n2:1")
        await trio.sleep(settling)
        dialled.clear()
        await trio.sleep(counting)
        assert 0 < dialled.count(("n1", "n3:1")) <= most_dials
        if there == "drill":
            await site.stop("n3")
        shutil.rmtree(site.directory / "n3")
        await site.make("init", "n3")
        await site.start("n3", join=["n3"])
        await trio.sleep(finding)
        assert "n3:1" in (await site.problems("n1"))["refused"].text
        await site.stop("n3")
        await trio.sleep(3)
        assert not await site.problems("n1")


async def test_a_newcomers_percentage_counts_from_the_restore(open_site, autojump_clock):
    """The indexes begin above 10**15, so the restored snapshot alone would be 99 % of all entries."""
    never = trio_raft.Snapshots(threshold_entries=0, threshold_bytes=0)
    async with open_site() as site:
        await site.make("restore", "n1")
        await site.start("n1", join=["n1"], snapshots=never)
        leader = site.nodes["n1"]
        for ticket in [await leader.submit(Tickets.take()) for _ in range(1000)]:
            await ticket.wait()
        site.network.set_bandwidth("n1", "n2", 20_000)
        await site.start("n2", join=["n1"], snapshots=never)
        await leader.add_member("n2", "n2:1")
        await trio.sleep(1)
        percents = [each.percent for _, each in leader.recent_events() if isinstance(each, trio_raft.CatchingUp)]
        assert (percents[0], percents[-1]) == (0, 100)
        assert percents[1] < 90
