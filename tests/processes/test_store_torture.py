"""Three ``trio-raft serve`` with TLS and clients of each kind, all real processes, which are killed and paused.

A longer test: ``pytest tests/processes/test_store_torture.py -s --store-faults 50 -o faulthandler_timeout=0``.  The
check reads the store's whole history at the end, which bounds a run to about ten minutes.
"""

import json
import random
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count, cycle, islice
from pathlib import Path

import pytest
import trio

import trio_raft.sync
from tests.processes.programs import OWN_SESSION, POLL_SECONDS, ROOT, TIMEOUT_SECONDS, environment
from tests.processes.store_user import PACE, Blocking, OnThreads, OnTrio
from tests.store.promises import check_promises
from tests.store.workload import TTL, Note, finish_run
from tests.support.extent import extent
from tests.support.ports import held_ports
from tests.support.tls import Authority
from trio_raft.store import connect_store

pytestmark = pytest.mark.usefixtures("warm_starts")

SERVERS = ("n1", "n2", "n3")
CLIENTS = tuple(f"{kind}-{number}" for number in extent([1], [1, 2]) for kind in ("trio", "asyncio", "plain"))
FAULTS = ("kill", "long pause", "kill", "pause")


class Processes:
    """The servers and clients, and what they have printed."""

    def __init__(self, nursery: trio.Nursery, directory: Path, ports: list[int], seed: str) -> None:
        self.addresses = [f"127.0.0.1:{port}" for port in ports]
        self.notes: list[Note] = []
        self.faults = Counter[str]()
        self.leader = "n1"
        self.running: dict[str, trio.Process] = {}
        self.lives: dict[str, str] = {}
        """The name in the notes of each process that runs now."""
        self._nursery, self._directory, self._seed = nursery, directory, seed
        self._numbers = count(1)

    async def start(self, name: str) -> None:
        self.lives[name] = life = f"{name}.{next(self._numbers)}"
        if name in SERVERS:
            files = self._directory / "tls"
            command = ["trio_raft", "serve", f"--node-id={name}", f"--data-directory={self._directory / name}"]
            command += [f"--members={node}={address}" for node, address in zip(SERVERS, self.addresses, strict=True)]
            command += [f"--tls-certificate={files / name}.pem", f"--tls-key={files / name}.key"]
            command += [f"--tls-authority={files / 'authority.pem'}", "--log-format=json"]
            command += ["--snapshots-threshold-entries=300", "--snapshots-trailing-entries=30"]
        else:
            command = ["tests.processes.store_user", name.partition("-")[0], life, self._seed, str(self._directory)]
            command += self.addresses
        await self._nursery.start(self._run, name, life, command)

    async def _run(self, name: str, life: str, command: list[str], task_status: trio.TaskStatus[None]) -> None:
        self.running[name] = process = await trio.lowlevel.open_process(
            [sys.executable, "-m", *command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=ROOT,
            env=environment(),
            **OWN_SESSION,
        )
        rest, other_lines = b"", []
        try:
            task_status.started()
            async for chunk in process.stdout:
                *lines, rest = (rest + chunk).split(b"\n")
                other_lines += [line.decode() for line in lines if not self._take(name, life, line)]
            status = await process.wait()
        finally:
            with trio.CancelScope(shield=True):
                process.kill()
                await process.wait()
                await process.stdout.aclose()
        output = "\n".join(other_lines)
        assert status == -signal.SIGKILL or (status == 0 and name in CLIENTS), f"{life} ended with {status}:\n{output}"
        assert "Traceback" not in output, f"{life} printed:\n{output}"

    def _take(self, name: str, life: str, line: bytes) -> bool:
        """Returns whether the line is a note."""
        if not line.startswith(b"{"):
            return False
        fields = json.loads(line)
        if name in CLIENTS:
            self.notes.append(fields)
        elif "is serving" in fields["message"]:
            self.notes.append({"what": "serving", "who": life, "time": 0})
        elif fields.get("event") == "RoleChanged" and "is now leader" in fields["message"]:
            self.leader = name
        return name in CLIENTS

    async def until(self, what: str, condition: Callable[[Note], bool], *, since: int | None = None) -> Note:
        """Wait for such a note; by default for a new one."""
        place = len(self.notes) if since is None else since
        with trio.move_on_after(TIMEOUT_SECONDS):
            while True:
                new, place = self.notes[place:], len(self.notes)
                if found := next(filter(condition, new), None):
                    return found
                await trio.sleep(POLL_SECONDS / 5)
        raise AssertionError(f"waited {TIMEOUT_SECONDS} s for {what}; faults so far: {self.faults}")

    async def works(self, name: str) -> None:
        """Wait until the server listens, and until the client, or any, has got an answer."""
        life = self.lives[name]
        if name in SERVERS:
            await self.until(f"{life} to serve", lambda note: note["who"] == life, since=0)
        await self.until(
            f"an answer with {life}",
            lambda note: note.get("outcome") == "done" and (name in SERVERS or note["who"] == life),
        )

    async def harm(self, name: str, fault: str, rng: random.Random) -> None:
        process = self.running[name]
        self.faults[
            f"{fault} of a {'client' if name in CLIENTS else 'leader' if name == self.leader else 'follower'}"
        ] += 1
        process.send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        await trio.sleep(rng.uniform(0.2, 2.5) + TTL * (fault == "long pause"))
        if fault == "kill":
            await process.wait()
            await self.start(name)
        else:
            process.send_signal(signal.SIGCONT)
        await self.works(name)

    async def harm_servers(self, faults: int, rng: random.Random) -> None:
        for fault in islice(cycle(FAULTS), faults):
            await self.harm(self.leader if rng.random() < 0.6 else rng.choice(SERVERS), fault, rng)
            await trio.sleep(rng.uniform(0, 2))

    async def harm_clients(self, faults: int, rng: random.Random) -> None:
        """Each kind in turn, at a moment when it has a lock or a job."""
        turns = zip(cycle(FAULTS), cycle(rng.sample(["trio", "asyncio", "plain"], 3)))
        for fault, kind in islice(turns, faults):
            whats = rng.choice([("held",), ("held", "taken")])
            note = await self.until(
                f"a lease of {kind}", lambda note, w=whats, k=kind: note["what"] in w and note["who"].startswith(k)
            )
            await self.harm(note["who"].partition(".")[0], fault, rng)


async def test_promises_hold_through_kills_and_pauses(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """Histories are linearizable, watches skip and repeat nothing, locks exclude and fence, and no job is lost."""
    seed, faults = request.config.option.schedule_seed, request.config.option.store_faults
    authority = Authority(tmp_path / "tls")
    tls = {name: authority.issue(name) for name in (*SERVERS, "client")}["client"]
    with held_ports(3) as ports:
        async with trio.open_nursery() as nursery:
            processes = Processes(nursery, tmp_path, ports, seed)
            for name in SERVERS:
                await processes.start(name)
            for life in processes.lives.values():
                await processes.until(f"{life} to serve", lambda note, life=life: note["who"] == life, since=0)
            async with connect_store(processes.addresses, tls=tls) as store:
                first_revision = (await store.list()).revision
            for name in CLIENTS:
                await processes.start(name)
            for name in CLIENTS:
                await processes.works(name)

            async with trio.open_nursery() as harming:
                harming.start_soon(processes.harm_servers, faults // 2, random.Random(f"{seed}/servers"))
                harming.start_soon(processes.harm_clients, faults - faults // 2, random.Random(f"{seed}/clients"))
            await processes.until("a refused write", lambda note: note.get("outcome") == "LeaseLost", since=0)

            (tmp_path / "stop").touch()
            async with connect_store(processes.addresses, tls=tls) as store:
                user = OnTrio(store, "last", seed, processes.notes.append, PACE)
                wanted = {processes.lives[name]: len(user.steps()) for name in CLIENTS}
                with trio.fail_after(TIMEOUT_SECONDS):
                    # Workers that wait for a job stop after they got one.
                    while Counter(note["who"] for note in processes.notes if note["what"] == "stopped") != wanted:
                        await user.push_job()
                with trio.fail_after(TIMEOUT_SECONDS):
                    await finish_run(user, first_revision)
            for life in wanted:
                caught_up = {"who": life, "what": "caught up"}.items()
                await processes.until(f"the watch of {life}", lambda note, c=caught_up: c <= note.items(), since=0)
            with trio.fail_after(TIMEOUT_SECONDS):
                assert [await processes.running[name].wait() for name in CLIENTS] == [0] * len(CLIENTS)
            for name in SERVERS:
                processes.running[name].kill()
    counts = check_promises(processes.notes)
    print(*(f"\n{number:8}  {what}" for what, number in sorted((counts + processes.faults).items())))  # noqa: T201  # for -s
    assert processes.faults.total() == faults
    assert {"add: done", "swap: done", "fenced: done", "finish: done", "resumed"} - set(counts) == set()


def test_a_put_that_times_out_unsent_is_noted_as_not_written() -> None:
    """Its error is a subclass of NoLeader.  A plain client may meet it before its first connection."""
    notes: list[Note] = []
    with held_ports(1) as [port], trio_raft.sync.connect_store([f"127.0.0.1:{port}"]) as store:
        user = OnThreads(Blocking(store), "plain", 0, notes.append, PACE)
        put = partial(user.call, "value", "put", "key/a", partial(user.store.put, "key/a", "value"))
        step = user.within(0.004, put)
        with pytest.raises(StopIteration):
            step.send(None)
    user.note("final", first="0", revision="0", items={})
    check_promises(notes)
    assert notes[1]["outcome"] == "NoLeader"
