"""Runs the commands of the manual as printed, in a directory outside the checkout, against ``trio-raft serve``."""

import itertools
import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress

import httpx2

import trio_raft.sync
from tests.processes.programs import POLL_SECONDS, ROOT, TIMEOUT_SECONDS, processes_naming
from tests.support.ports import held_ports

MODULES = {"python": [], "trio-raft": ["-m", "trio_raft"]}


def until(condition, pause=POLL_SECONDS):
    """Wait until a function returns something true, and return that."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (found := condition()):
        assert time.monotonic() < deadline, "the condition was never met"
        time.sleep(pause)
    return found


class Terminal:
    """A running command, and all that it has printed."""

    def __init__(self, process, log):
        self.process, self._log = process, log

    @property
    def output(self):
        return self._log.read_text()

    def processes(self):
        """Those that write to its log, wherever they are in the tree of processes."""
        return processes_naming(self._log)

    def wait_for(self, text, *, count=1):
        until(lambda: self.output.count(text) >= count)

    def wait_for_another(self, text):
        self.wait_for(text, count=self.output.count(text) + 1)

    def end(self, number=None):
        if number is not None:
            self.process.send_signal(number)
        return self.process.wait(TIMEOUT_SECONDS)


class Terminals:
    def __init__(self, directory, ports, stack, *, tls, flags=""):
        self._flags = flags
        self.directory, self._stack, self._numbers = directory, stack, itertools.count()
        self._addresses = {f"n{number}": f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
        self.members = {}
        self._connection, self._tls = {"TRIO_RAFT_ADDRESS": ",".join(self._addresses.values())}, tls
        if tls:
            names = " ".join(f"{name}={address}" for name, address in self._addresses.items())
            assert self._start(f"trio-raft certificates tls {names} client", {}).end() == 0
            self._connection["TRIO_RAFT_TLS"] = str(directory / "tls" / "client")
        store = trio_raft.sync.connect_store(self._addresses, tls=self._connection.get("TRIO_RAFT_TLS"))
        self.store = stack.enter_context(store)

    def serve(self, name):
        members = " ".join(f"--members={each}={address}" for each, address in self._addresses.items())
        command = f"trio-raft serve --node-id={name} --data-directory={name} {members} {self._flags}"
        self.members[name] = self._start(command, {"TRIO_RAFT_TLS": f"tls/{name}"} if self._tls else {})

    def start(self, command, **variables):
        return self._start(command, self._connection | variables)

    def start_web_server(self, command, **variables):
        """Also returns an HTTP client that makes a new connection for each request."""
        listener = self._stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        option = "--fd {}" if "uvicorn" in command else "--no-control-socket --bind fd://{}"
        variables |= self._connection
        terminal = self._start(f"{command} {option.format(listener.fileno())}", variables, [listener.fileno()])
        url, headers = f"http://127.0.0.1:{listener.getsockname()[1]}", {"Connection": "close"}
        http = httpx2.Client(base_url=url, headers=headers, timeout=TIMEOUT_SECONDS, trust_env=False)
        return terminal, self._stack.enter_context(http)

    def _start(self, command, variables, descriptors=()):
        program, *arguments = shlex.split(command)
        inherited = {name: text for name, text in os.environ.items() if not name.startswith(("TRIO_RAFT_", "CELERY_"))}
        log = self.directory / f"{program}-{next(self._numbers)}.log"
        with log.open("a") as output:
            process = subprocess.Popen(
                [sys.executable, *MODULES.get(program, ["-m", program]), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=descriptors,
                cwd=self.directory,
                env=inherited | {"PYTHONPATH": str(ROOT), **variables},
                start_new_session=True,
            )
        self._stack.callback(_kill, process, log)
        return Terminal(process, log)


def _kill(process, log):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    sys.stderr.write(f"--- {log.name}\n{log.read_text()}")  # Pytest shows it after a failure.


@contextmanager
def open_terminals(directory, *, members=1, tls=False, flags=""):
    with held_ports(members) as ports, ExitStack() as stack:
        terminals = Terminals(directory, ports, stack, tls=tls, flags=flags)
        for number in range(1, members + 1):
            terminals.serve(f"n{number}")
        until(lambda: any("is now leader" in member.output for member in terminals.members.values()))
        yield terminals
        terminals.store.close()  # While the members still run.
