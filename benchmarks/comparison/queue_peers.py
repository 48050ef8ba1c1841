"""The job queues that the store's worker is compared with, and how their servers start.

Each has one server, which syncs before it answers. The driver is a program of ``worker_program.py``.
"""

import os
import pwd
import re
import secrets
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import attrs
import trio

from .children import BenchmarkFailed, Child, deadline, output_of, run_child
from .machine import held_ports
from .systems import EXTRA_SECONDS, PEERS, PROGRAMS, START_SECONDS, Cluster, System

PACKAGES = PEERS / f"queues-{sys.implementation.cache_tag}"
"""The peers run on this interpreter, as the store's worker does."""
POLL_SECONDS = 0.05

UNTIL_INPUT_ENDS = (
    "sh",
    "-c",
    'exec 3<&0; "$@" >&2 3<&- & server=$!; (read -r _ <&3; kill -INT $server) & wait $server',
    "sh",
)
"""Runs a server, and stops it in order when standard input ends, as it does even if this program is killed."""


@attrs.frozen
class QueuePeer(System):
    """A library for Python, and its server. ``program`` is the server."""

    ready: str = attrs.field(kw_only=True)
    """The words with which the server's log says that clients can connect."""

    def missing(self) -> str | None:
        """Why this system cannot be measured here, if so."""
        reasons = (
            System.missing(attrs.evolve(self, needs=path)) for path in (Path(self.program[0]), PACKAGES / self.name)
        )
        return next(filter(None, reasons), None)

    async def version(self) -> str | None:
        """That of the library, and of the server. Raises BenchmarkFailed."""
        library = (path.stem.partition("-")[2] for path in PACKAGES.glob(f"{self.name}-*.dist-info"))
        server = re.findall(r"\d+\.[\d.]+", await output_of([*self.program, "--version"], within=START_SECONDS))
        return f"{next(library, 'an unknown version')}, with {Path(self.program[0]).name} {' '.join(server[:1])}"

    async def prepare(self, directory: Path, port: int) -> list[str]:
        """Create the server's data in the directory, and return its command."""
        raise NotImplementedError

    @asynccontextmanager
    async def start(self, directory: Path, size: int) -> AsyncIterator[Cluster]:  # noqa: ARG002  # Always one server.
        """Run the server and the worker's program for the length of a block."""
        with held_ports(1) as (port,):
            command = [
                *("env", f"PYTHONPATH={PACKAGES}", f"PGPASSFILE={directory / 'pgpass'}", *self.python),
                *(str(PROGRAMS / f"worker_{self.name}.py"), f"127.0.0.1:{port}"),
            ]
            async with (
                self._serve(await self.prepare(directory, port), directory / "n1.log") as server,
                run_child("worker", command, directory / "worker.log") as worker,
            ):
                yield Cluster(servers={server.name: server}, drivers={worker.name: worker})

    @asynccontextmanager
    async def _serve(self, command: Sequence[str], log: Path) -> AsyncIterator[Child]:
        async with run_child("n1", [*UNTIL_INPUT_ENDS, *command], log) as server:
            try:
                with deadline(START_SECONDS, f"the server of {self.name}"):
                    while self.ready not in await trio.Path(log).read_text(errors="replace"):
                        if server.process.returncode is not None:
                            raise BenchmarkFailed(server.last_words())
                        await trio.sleep(POLL_SECONDS)
                yield server
            finally:
                with trio.move_on_after(EXTRA_SECONDS) as stopping:
                    stopping.shield = True
                    if server.process.stdin is not None:
                        await server.process.stdin.aclose()
                    await server.process.wait()


@attrs.frozen
class OnRedis(QueuePeer):
    """A queue on Redis."""

    async def prepare(self, directory: Path, port: int) -> list[str]:
        """Redis creates its own files."""
        await trio.lowlevel.checkpoint()
        return [
            *(*self.program, "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory)),
            *("--appendonly", "yes", "--appendfsync", "always", "--save", ""),
        ]


@attrs.frozen
class OnPostgres(QueuePeer):
    """A queue on PostgreSQL, with its default settings."""

    async def prepare(self, directory: Path, port: int) -> list[str]:
        """Create a database. It has a password, because its user can run programs."""
        password, data = secrets.token_hex(), str(directory / "data")
        for name, text in {"password": password, "pgpass": f"*:*:*:*:{password}"}.items():
            await trio.Path(directory / name).touch(mode=0o600)
            await trio.Path(directory / name).write_text(text)
        await output_of(
            [
                *(*_without_root(), str(Path(self.program[0]).with_name("initdb")), "--no-sync", "--no-locale"),
                *("--username=postgres", "--auth=scram-sha-256", f"--pwfile={directory / 'password'}", data),
            ],
            within=START_SECONDS,
        )
        return [*_without_root(), *self.program, "-D", data, "-h", "127.0.0.1", "-p", str(port), "-k", ""]


def _without_root() -> list[str]:
    """PostgreSQL refuses to run as root. The other user keeps root's access to files, for the private directory."""
    if os.geteuid() != 0:
        return []
    nobody = pwd.getpwnam("nobody")
    return [
        *("setpriv", f"--reuid={nobody.pw_uid}", f"--regid={nobody.pw_gid}", "--clear-groups"),
        *("--inh-caps=+dac_override", "--ambient-caps=+dac_override", "--securebits=+no_setuid_fixup"),
    ]


ARQ = OnRedis(
    "arq",
    ("/usr/bin/redis-server",),
    remark="not replicated; appendfsync always; polls every 2 ms",
    ready="Ready to accept connections",
)

PGQUEUER = OnPostgres(
    "pgqueuer",
    (str(max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default="/usr/lib/postgresql/*/bin/postgres")),),
    remark="not replicated; takes batches as large as the concurrency, and buffers acknowledgements",
    ready="ready to accept connections",
)
