"""Patroni as it comes from PyPI, with a real PostgreSQL."""

import secrets
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import psycopg
import yaml

from tests.etcd.programs import DEADLINE_SECONDS, eventually, missing, plain_environment
from tests.processes.programs import processes_naming
from tests.support.ports import held_ports
from tests.support.users import without_root

SCOPE = "orders"
PASSWORD = secrets.token_hex()

# The primary steps down when the store does not answer for retry_timeout, so that is the margin for a busy machine.
# Patroni demands loop_wait + 2 * retry_timeout <= ttl.
TIMING = {"ttl": 30, "loop_wait": 2, "retry_timeout": 14}
SHORTEST_TIMING = {"ttl": 20, "loop_wait": 2, "retry_timeout": 9}


class Node:
    """One Patroni and its PostgreSQL."""

    def __init__(
        self, directory: Path, etcd3: dict[str, Any], dcs: dict[str, Any], postgres_port: int, api_port: int
    ) -> None:
        self.name = directory.name
        self.directory = directory
        self.settings = directory / "patroni.yml"
        self._log = directory / "log"
        self._port = postgres_port
        self._patroni: subprocess.Popen[bytes] | None = None
        postgres, api = f"127.0.0.1:{postgres_port}", f"127.0.0.1:{api_port}"
        settings = {
            "scope": SCOPE,
            "name": self.name,
            "etcd3": etcd3,
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {
                "dcs": dcs | {"postgresql": {"use_pg_rewind": True}},
                "initdb": ["data-checksums", "no-sync"],
            },
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "bin_dir": str(_postgres_programs()),
                "data_dir": str(directory / "data"),
                "pgpass": str(directory / "pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "pg_hba": [f"host {database} all 127.0.0.1/32 scram-sha-256" for database in ("all", "replication")],
                "basebackup": ["no-sync", {"checkpoint": "fast"}],
                "parameters": {
                    "unix_socket_directories": "",
                    "shared_buffers": "16MB",
                    "dynamic_shared_memory_type": "mmap",  # a kill leaves nothing in /dev/shm
                    "fsync": "off",  # the syncs of other tests are slow enough
                },
            },
        }
        directory.mkdir(mode=0o700)
        self.settings.write_text(yaml.safe_dump(settings))

    def start(self) -> None:
        with self._log.open("ab") as log:
            self._patroni = subprocess.Popen(
                [*without_root(), sys.executable, "-m", "patroni", self.settings],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env=plain_environment() | {"HOME": str(self.directory)},
            )

    def replace_settings(self, **sections: object) -> None:
        """Only in the file."""
        self.settings.write_text(yaml.safe_dump(yaml.safe_load(self.settings.read_text()) | sections))

    def stop_patroni(self) -> None:
        """As a service manager does it.  Unless Patroni is paused, it shuts PostgreSQL down."""
        assert self._patroni is not None
        self._patroni.terminate()
        self._patroni.wait(DEADLINE_SECONDS)

    def restart_patroni(self) -> None:
        self.stop_patroni()
        self.start()

    def run(self, command: str) -> str:
        """The output of a command line that begins with ``patronictl``."""
        program, *arguments = command.split()
        done = subprocess.run(
            [Path(sys.executable).with_name(program), "-c", self.settings, *arguments],
            capture_output=True,
            text=True,
            env=plain_environment() | {"HOME": str(self.directory)},
            timeout=DEADLINE_SECONDS,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def kill(self) -> None:
        """As a crash of the machine: neither Patroni nor PostgreSQL says goodbye."""
        self._end(signal.SIGKILL)
        # Where nobody reaps orphans, as in some containers, the id in this file would stay in use.
        (self.directory / "data" / "postmaster.pid").unlink()

    def stop(self) -> None:
        """With PostgreSQL's immediate shutdown, which frees its shared memory."""
        self._end(signal.SIGQUIT)

    def _end(self, for_postgres: signal.Signals) -> None:
        while processes := self._processes():
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(for_postgres if process.name() == "postgres" else signal.SIGKILL)
            eventually(f"the end of {processes}", lambda: not any(map(_is_alive, processes)))
        if self._patroni is not None:
            self._patroni.wait()

    def _processes(self) -> set[psutil.Process]:
        """PostgreSQL is no child of Patroni, but its command line names this node's directory too."""
        found = set()
        for process_id in processes_naming(self.directory):
            with suppress(psutil.NoSuchProcess):
                process = psutil.Process(process_id)
                found |= {process, *process.children(recursive=True)}
        return found

    def log(self) -> str:
        """Of Patroni and PostgreSQL."""
        return self._log.read_text(errors="replace") if self._log.exists() else ""

    def sql(self, statement: str, *values: object) -> list[Any]:
        """The first column of the result."""
        with psycopg.connect(
            host="127.0.0.1",
            port=self._port,
            user="postgres",
            password=PASSWORD,
            dbname="postgres",
            connect_timeout=DEADLINE_SECONDS,
            options=f"-c statement_timeout={DEADLINE_SECONDS}s",
            autocommit=True,
        ) as connection:
            cursor = connection.execute(statement, values)
            return [row[0] for row in cursor] if cursor.description else []

    def try_sql(self, statement: str) -> list[Any] | None:
        """None while PostgreSQL is down, or does not have the table yet."""
        try:
            return self.sql(statement)
        except (psycopg.OperationalError, psycopg.errors.UndefinedTable):
            return None

    def is_primary(self) -> bool:
        return self.try_sql("select pg_is_in_recovery()") == [False]

    def is_streaming(self) -> bool:
        return self.try_sql("select status from pg_stat_wal_receiver") == ["streaming"]

    def timeline(self) -> int:
        """Of a primary."""
        return int(self.sql("select pg_walfile_name(pg_current_wal_lsn())")[0][:8], 16)


@contextmanager
def patroni_node(directory: Path, etcd3: dict[str, Any], dcs: dict[str, Any] = TIMING) -> Iterator[Node]:
    """A node that is not started yet. ``etcd3`` and ``dcs`` are those sections of its settings."""
    with held_ports(2) as ports:
        node = Node(directory.resolve(), etcd3, dcs, *ports)
        try:
            yield node
        finally:
            node.stop()
            print(f"---- {node.name}\n{node.log()}")  # noqa: T201  # pytest shows it after a failure


def _is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def _postgres_programs() -> Path:
    """Debian keeps them off the PATH."""
    found = shutil.which("postgres") or max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)
    return Path(found or missing("PostgreSQL (Debian: postgresql)")).resolve().parent
