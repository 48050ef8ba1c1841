"""The systems that are compared, and how a cluster of each starts.

A cluster has servers, each in its own process, and *drivers*: the processes that run the callers. For most systems the
servers are the drivers, and the callers run beside the leader. etcd's servers are finished programs, so its driver is a
separate client, as a Go program would use it. Every driver answers these requests::

    {"do": "leader"}                     {"leader": "n1"}, as soon as there is a leader
    {"do": "propose", "callers": 64,
     "seconds": 2.0,                     {"writes": …, "seconds": …, "p50_ms": …, "p99_ms": …, "max_ms": …}
     "command_bytes": 100}
    {"do": "usage"}                      {"entries": …, "batches": …, "term": …}, without the unknown ones
    {"do": "write", "seconds": 20.0}     {}, when a write is accepted within this time

trio_raft's nodes also answer ``monitor``, and ``submit``. That is as ``propose``, but one task has as many writes in
flight as there would be callers. The nodes and etcd's client answer ``clients`` with the ``address`` for clients.
"""

import os
import re
import signal
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import attrs
import trio

from .children import Answer, BenchmarkFailed, Child, deadline, output_of, run_child
from .delays import NO_DELAYS, Delays
from .machine import held_ports

BENCHMARKS = Path(__file__).resolve().parent.parent
PROGRAMS = BENCHMARKS / "programs"
"""The directory of the child programs. A baseline runs these too, on its own package."""
PEERS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "trio_raft-benchmarks"
"""The directory in which ``peers/install.sh`` installs the other systems."""

START_SECONDS = 30.0
"""The timeout for starting the processes and electing a leader."""
EXTRA_SECONDS = 30.0
"""The timeout of a request is the measured time and this."""


@attrs.frozen
class Cluster:
    """A running cluster."""

    servers: Mapping[str, Child]
    drivers: Mapping[str, Child]

    async def leader(self) -> str:
        """Wait for a leader and return its name."""
        driver = next(iter(self.drivers.values()))
        name: str = (await driver.ask(do="leader", within=START_SECONDS))["leader"]
        return name

    def driver_of(self, server: str) -> Child:
        """The process that runs the callers of this server."""
        return self.drivers.get(server) or next(iter(self.drivers.values()))

    def processes(self) -> dict[str, int]:
        """The process ids of all servers and drivers."""
        return {child.name: child.process.pid for child in {**self.drivers, **self.servers}.values()}

    async def load(
        self, server: str, *, callers: int, seconds: float, command_bytes: int, do: str = "propose"
    ) -> Answer:
        """Let callers beside a server write for some seconds. Each writes again when its last command was applied."""
        return await self.driver_of(server).ask(
            do=do, callers=callers, seconds=seconds, command_bytes=command_bytes, within=seconds + EXTRA_SECONDS
        )

    async def usage(self, leader: str) -> Answer:
        """The leader's counters: entries and batches written to its log, and its term."""
        return await self.driver_of(leader).ask(do="usage", within=EXTRA_SECONDS)

    async def kill(self, server: str) -> None:
        """End a server with SIGKILL, and wait until it has ended."""
        process = self.servers[server].process
        process.kill()
        with deadline(EXTRA_SECONDS, f"the end of {server}"):
            await process.wait()

    async def pause(self, server: str) -> None:
        """Stop a server with SIGSTOP. It goes silent, but its port still accepts connections."""
        self.servers[server].process.send_signal(signal.SIGSTOP)
        await trio.lowlevel.checkpoint()

    async def wait_for_write(self, *, without: str, within: float) -> None:
        """Wait until any driver except that of ``without`` had a write accepted. Raises BenchmarkFailed."""
        problems: list[BenchmarkFailed] = []
        async with trio.open_nursery() as nursery:

            async def ask(driver: Child) -> None:
                try:
                    await driver.ask(do="write", seconds=within, within=within + EXTRA_SECONDS)
                except BenchmarkFailed as problem:
                    problems.append(problem)
                else:
                    nursery.cancel_scope.cancel()

            drivers = [driver for name, driver in self.drivers.items() if name != without]
            for driver in drivers:
                nursery.start_soon(ask, driver)
        if len(problems) == len(drivers):
            raise problems[0]


@attrs.frozen
class System:
    """A system whose servers are also its drivers. One program is started for each server."""

    name: str
    program: tuple[str, ...]
    """The command. The directory, the server's name and all members are added to it."""
    remark: str = ""
    """Printed under the table."""
    package: str = ""
    """The name of its package in the file ``versions``."""
    needs: Path | None = None
    """A file that exists if the system is installed."""
    python: tuple[str, ...] = (sys.executable,)
    """The command that runs its client programs."""
    delays: Delays = NO_DELAYS

    def missing(self) -> str | None:
        """Why this system cannot be measured here, if so."""
        if self.needs is None or self.needs.exists():
            return None
        return f"{self.name} is not installed ({self.needs} is missing): run benchmarks/peers/install.sh"

    async def version(self) -> str | None:
        """None if it is not known, or is part of the name."""
        return _installed_version(self.package)

    @asynccontextmanager
    async def start(self, directory: Path, size: int) -> AsyncIterator[Cluster]:
        """Run a cluster for the length of a block. Its data is in the directory."""
        async with AsyncExitStack() as processes:
            ports = processes.enter_context(held_ports(size))
            launcher = await processes.enter_async_context(self.delays.launcher(ports, directory))
            members = [f"n{number}=127.0.0.1:{port}" for number, port in enumerate(ports, start=1)]
            servers = {}
            for member in members:
                name = member.partition("=")[0]
                command = [*launcher, *self.program, f"--directory={directory / name}", name, *members]
                servers[name] = await processes.enter_async_context(run_child(name, command, directory / f"{name}.log"))
            yield Cluster(servers=servers, drivers=servers)


@attrs.frozen
class Driven(System):
    """A system whose servers are finished programs. One client of all of them is the driver."""

    driver: tuple[str, ...] = attrs.field(kw_only=True)
    """The command. The servers' process ids and URLs are added to it."""

    def options(self, name: str, directory: Path, peers: Mapping[str, str], address: str) -> list[str]:
        """The options of one server. It serves clients at the address."""
        raise NotImplementedError

    @asynccontextmanager
    async def start(self, directory: Path, size: int) -> AsyncIterator[Cluster]:
        """Run the servers and the client for the length of a block."""
        names = [f"n{number}" for number in range(1, size + 1)]
        async with AsyncExitStack() as processes:
            ports = processes.enter_context(held_ports(2 * size))
            launcher = await processes.enter_async_context(self.delays.launcher(ports[:size], directory))
            addresses = [f"127.0.0.1:{port}" for port in ports]
            peers, clients = (dict(zip(names, half, strict=True)) for half in (addresses[:size], addresses[size:]))
            servers = {}
            for name in names:
                command = [*launcher, *self.program, *self.options(name, directory / name, peers, clients[name])]
                servers[name] = await processes.enter_async_context(run_child(name, command, directory / f"{name}.log"))
            # If this program is killed, the client's input ends, and the client kills the servers.
            pids = ",".join(str(server.process.pid) for server in servers.values())
            command = [*self.driver, f"--servers={pids}", *(f"{name}=http://{at}" for name, at in clients.items())]
            driver = await processes.enter_async_context(run_child("client", command, directory / "client.log"))
            try:
                yield Cluster(servers=servers, drivers={driver.name: driver})
            except BenchmarkFailed as failure:
                # The client sees only that a server is gone. The server's log says why.
                for server in servers.values():
                    if (server.process.returncode or 0) > 0:
                        raise BenchmarkFailed(f"{failure}; {server.last_words()}") from None
                raise


@attrs.frozen
class Etcd(Driven):
    """etcd."""

    def missing(self) -> str | None:
        """Why this system cannot be measured here, if so."""
        if not Path(self.program[0]).exists():
            return f"{self.name} is not installed ({self.program[0]} is missing): run benchmarks/peers/install.sh"
        return super().missing()

    async def version(self) -> str | None:
        """What the server says, and the version of the client's library. Raises BenchmarkFailed."""
        words = await output_of([*self.program, "--version"], within=START_SECONDS)
        if (found := re.match(r"etcd Version: (\S+)", words)) is None:
            raise BenchmarkFailed(f"{self.program[0]} is not etcd's server: it does not answer --version as that does")
        if self.needs is None:
            return found[1]
        return f"{found[1]}, with the Go client of {await super().version() or 'an unknown version'}"

    def options(self, name: str, directory: Path, peers: Mapping[str, str], address: str) -> list[str]:
        """The options of one server."""
        peer, url = f"http://{peers[name]}", f"http://{address}"
        return [
            *("--name", name, "--data-dir", str(directory)),
            *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
            *("--listen-client-urls", url, "--advertise-client-urls", url),
            *("--initial-cluster", ",".join(f"{each}=http://{at}" for each, at in peers.items())),
            *("--initial-cluster-state", "new", "--logger", "zap", "--log-level", "error"),
        ]


@attrs.frozen
class Served(Driven):
    """``trio-raft serve`` with its gateway for etcd's clients."""

    def options(self, name: str, directory: Path, peers: Mapping[str, str], address: str) -> list[str]:
        """The options of one server."""
        members = ",".join(f"{each}={at}" for each, at in peers.items())
        return [f"--node-id={name}", f"--data-directory={directory}", f"--members={members}", f"--etcd={address}"]


def _python(program: str) -> tuple[str, ...]:
    return (sys.executable, str(PROGRAMS / program))


SUBJECT = System("trio_raft", _python("throughput_node.py"))
"""All other systems are compared with this one."""

STORE = System(SUBJECT.name, _python("store_node.py"))
"""Stands for the subject where the store is measured. Its members answer ``leader``, ``usage``, ``propose``,
``count leases``, ``clients`` and ``snapshot``."""

SKELETON = System("skeleton", _python("skeleton.py"), remark="not Raft: the limit of pure Python")

HASHICORP = System(
    "hashicorp",
    (str(PEERS / "hashicorp"),),
    remark="its log in boltdb, MaxAppendEntries 1024, a log cache of 16,384",
    package="hashicorp",
    needs=PEERS / "hashicorp",
)

ETCD = Etcd(
    "etcd",
    ("/usr/bin/etcd",),
    remark="the figures include its client and the network",
    package="etcd",
    needs=PEERS / "etcd-client",
    driver=(str(PEERS / "etcd-client"),),
)

BASELINE = "baseline"


def baseline(checkout: Path, name: str = BASELINE) -> System:
    """The subject's programs on the package of another checkout."""
    python = ("env", f"PYTHONPATH={checkout.resolve()}", sys.executable)
    return System(name, (*python, *SUBJECT.program[1:]), remark=f"trio_raft of {checkout}", python=python)


def etcd_at(program: Path) -> System:
    """etcd with another server program. The client stays the one that ``peers/install.sh`` has built."""
    return attrs.evolve(ETCD, program=(str(program),))


def hashicorp_at(program: Path, label: str) -> System:
    """Another program that runs hashicorp/raft. It cannot be asked for its version, so the label names that."""
    return System(f"{HASHICORP.name} {label}", (str(program),), remark=str(program))


def _installed_version(package: str) -> str | None:
    """From the file that ``peers/install.sh`` writes."""
    try:
        lines = (PEERS / "versions").read_text().splitlines()
    except OSError:
        return None
    return dict(line.split(" ", 1) for line in lines).get(package)
