"""Runs the examples of examples/deploy as local processes.

House rule: only addresses and paths change. A host that is not known here fails the test, so no name is looked up.
"""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from http.client import HTTPConnection

import httpx2
import trio

from tests.processes.programs import OWN_SESSION, POLL_SECONDS, ROOT, TIMEOUT_SECONDS, environment
from tests.support.extent import extent
from tests.support.ports import held_ports

DEPLOY = ROOT / "examples" / "deploy"

FEW_WRITES = extent(3, 10)
WRITE_PAUSE_SECONDS = extent(0.1, 0.04)

PROGRAMS = {"trio-raft": [sys.executable, "-m", "trio_raft"], "python": [sys.executable]}


class Hosts(ExitStack):
    """Machines or containers, each with its own ports of the loopback interface. Kills their processes at its end."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.names = {}
        """A DNS name or IP address → the host."""
        self._ports = {}

    def address(self, host, port):
        if (host, port) not in self._ports:
            [self._ports[host, port]] = self.enter_context(held_ports())
        return f"127.0.0.1:{self._ports[host, port]}"

    def translate(self, text, host, mounts):
        """A setting or argument of this host. ``mounts``: its paths → directories here."""
        names = self.names | {"0.0.0.0": host, "127.0.0.1": host}
        text = re.sub(r"([\w.-]+):(\d+)", lambda found: self.address(names[found[1]], int(found[2])), text)
        if not text.startswith("/"):
            return text
        mount = max((path for path in mounts if f"{text}/".startswith(f"{path}/")), key=len)
        return f"{mounts[mount]}{text.removeprefix(mount)}"

    def start(self, host, command, variables, mounts):
        """The output goes to the test's, which pytest shows after a failure."""
        process = subprocess.Popen(**self._options(host, command, variables, mounts))
        self.enter_context(process)
        self.callback(process.kill)
        return process

    async def run(self, host, command, variables, mounts):
        options = self._options(host, command, variables, mounts)
        with trio.fail_after(TIMEOUT_SECONDS):
            return await trio.run_process(options.pop("args"), capture_stdout=True, check=False, **options)

    def _options(self, host, command, variables, mounts):
        inherited = {name: text for name, text in environment().items() if not name.startswith("TRIO_RAFT_")}
        return {
            "args": [*PROGRAMS[os.path.basename(command[0])], *(self.translate(x, host, mounts) for x in command[1:])],
            "env": inherited | {name: self.translate(text, host, mounts) for name, text in variables.items()},
            "cwd": self.directory,
            "stdin": subprocess.DEVNULL,
            **OWN_SESSION,
        }


async def until(condition, pause=POLL_SECONDS):
    """Wait until an async function returns something true, and return that."""
    with trio.fail_after(TIMEOUT_SECONDS):
        while not (found := await condition()):  # noqa: ASYNC110  # other processes send no events
            await trio.sleep(pause)
    return found


async def ended(process):
    """Wait for the exit status."""

    async def has_ended():
        return process.poll() is not None

    await until(has_ended)
    return process.returncode


async def get(address, path):
    """The response, or None if nothing listens.  Probes are frequent, and a new client of httpx is expensive."""

    def ask():
        with closing(HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as connection, suppress(ConnectionError):
            connection.request("GET", path)
            response = connection.getresponse()
            return httpx2.Response(response.status, content=response.read())
        return None

    return await trio.to_thread.run_sync(ask, abandon_on_cancel=True)


class Writer:
    """Writes one key after the other."""

    def __init__(self):
        self.acknowledged = {}

    async def wait_for_more(self, count=FEW_WRITES):
        goal = len(self.acknowledged) + count

        async def is_reached():
            return len(self.acknowledged) >= goal

        await until(is_reached)

    async def run(self, store):
        while True:
            number = len(self.acknowledged)
            await store.put(f"key/{number}", number)
            self.acknowledged[f"key/{number}"] = number
            await trio.sleep(WRITE_PAUSE_SECONDS)


@asynccontextmanager
async def writing(store):
    """Write during the block. No write may fail, and in the end the store must have them all."""
    writer = Writer()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(writer.run, store)
        await writer.wait_for_more()
        yield writer
        await writer.wait_for_more()
        nursery.cancel_scope.cancel()
    with trio.fail_after(TIMEOUT_SECONDS):
        async for batch in store.watch("key/"):
            assert {change.key: change.value for change in batch.changes}.items() >= writer.acknowledged.items()
            break
