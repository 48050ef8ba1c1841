"""An asyncio application with a mirror, a singleton and a worker runs on while an operator follows the runbook."""

import asyncio
import shutil
from contextlib import ExitStack

import pytest

import trio_raft.aio
from tests.processes.test_command_line import PATIENCE
from tests.processes.test_operating import Operator
from tests.support.ports import held_ports

pytestmark = pytest.mark.usefixtures("warm_starts")

NAMES = ("n1", "n2", "n3")


async def until(condition):
    async with asyncio.timeout(PATIENCE):
        while not condition():  # noqa: ASYNC110  # a mirror has no event
            await asyncio.sleep(0.05)


class Site:
    """The operator's steps, each of which blocks."""

    def __init__(self, shell, *, tls):
        self.shell, self.tls, self.servers = shell, tls, {}
        self.members = [f"{name}={shell.address(name)}" for name in NAMES]
        if tls:
            shell.run("certificates", "tls", *self.members, "client")

    def start(self, names, *settings):
        for name in names:
            self.servers[name] = self.shell.member(name, *settings, *(("--tls", f"tls/{name}") if self.tls else ()))

    def lose(self, *names):
        for name in names:
            self.servers[name].kill()
            self.servers.pop(name).wait()
            shutil.move(self.shell.directory / name, self.shell.directory / f"{name}.old")

    def rebuild(self, *command):
        self.shell.succeed(*command, "--to", "n1", "--node-id", "n1", "--cluster-id", "store-2")
        self.start(NAMES, "--cluster-id", "store-2", "--members", ",".join(self.members))


@pytest.mark.parametrize(
    ("command", "tls"),
    [
        pytest.param(("snapshot", "restore", "saved"), True, id="restore"),
        pytest.param(("recover", "n3.old", "--accept-data-loss"), False, id="recover", marks=pytest.mark.soak),
    ],
)
def test_application_resumes(tmp_path, command, tls):
    """(O5)"""
    tokens, mails = [], []

    async def report(lock):
        tokens.append(lock.token)

    async def send(job):
        mails.append(job.value)

    async def application(site):
        shell = site.shell
        async with (
            trio_raft.aio.connect_store(shell.addresses, tls=tmp_path / "tls/client" if tls else None) as store,
            store.mirror("flags/") as flags,
            store.singleton("report", report, every=1),
        ):
            await store.put("flags/kept", 1)
            await store.push("mail", "saved")
            # This also waits until n3 has both writes.
            await asyncio.to_thread(shell.succeed, "backup", "saved", "-d", "n3")
            await asyncio.to_thread(site.lose, "n3")
            async with store.worker("mail", send):
                await store.put("flags/lost", 2)
                await until(lambda: "lost" in flags and mails and tokens)
                await asyncio.to_thread(site.lose, "n1", "n2")
                await until(lambda: not flags.is_current)
                old_token, sent = tokens[-1], len(mails)
                await asyncio.to_thread(site.rebuild, *command)
                await until(lambda: dict(flags) == {"kept": 1} and tokens[-1] > old_token and "saved" in mails[sent:])
                await asyncio.to_thread(shell.wait_status, "n1", 0)
                site.servers["n1"].terminate()
                await asyncio.to_thread(site.servers["n1"].wait)
                await store.put("flags/new", 3)
                await store.push("mail", "new")
                await until(lambda: dict(flags) == {"kept": 1, "new": 3} and "new" in mails)

    with held_ports(3) as ports, ExitStack() as stack:
        site = Site(Operator(tmp_path, ports, stack), tls=tls)
        site.start(NAMES, "--members", ",".join(site.members))
        site.shell.wait_status("n1", 0)
        asyncio.run(application(site))
