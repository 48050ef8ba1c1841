"""Measures a client's slowest calls during rolling deploys with migrations, beside each script's time in plain sqlite3.

Three members have a shop with foreign keys. A deploy lasts from the first restart until each member has its snapshot of
the new version.
"""

import argparse
import json
import shutil
import sqlite3
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path

import attrs
import trio
from comparison.children import BenchmarkFailed, Child, deadline, progress, run_child
from comparison.machine import description, held_ports
from comparison.program import count, work_until_signal, writable_directory
from comparison.systems import EXTRA_SECONDS, PROGRAMS, SUBJECT, System, baseline
from comparison.tables import Row, print_table, yes_or_no

from sqlite_deploy_node import DATABASE, SCRIPTS

MEMBERS = ("n1", "n2", "n3")
MIN_MEGABYTES_PER_SECOND = 1
"""The slowest progress that the deadlines allow for."""
GOAL_SECONDS = 2
GOAL_TIMES_PLAIN = {"add column": 0, "create index": 4, "backfill": 4, "rename column": 4}
"""A write may take ``GOAL_SECONDS``, plus this multiple of the script's time in plain sqlite3."""
KEY_CHECKS = {"rename column": "pragma foreign_key_check(orders)"}
"""What plain sqlite3 runs after a script, if a member checks foreign keys after it."""
COLUMNS = {
    "system": "{}",
    "migration": "{}",
    "plain_s": "{:.2f}",
    "write_s": "{:.2f}",
    "read_s": "{:.2f}",
    "calls": "{:,d}",
    "failed": "{:,d}",
    "goal_s": "≤ {:.2f}",
    "met": "{}",
}


@attrs.frozen(kw_only=True)
class Deployment:
    """The processes of one checkout, whose members can be restarted with more migrations."""

    system: System
    directory: Path
    addresses: list[str]
    """Each member as ``ID=HOST:PORT``."""
    timeout: float
    processes: AsyncExitStack
    members: dict[str, Child] = attrs.field(factory=dict)

    async def start(self, name: str, program: str, *options: str) -> Child:
        """Start a program, which gets the addresses after its options."""
        command = [*self.system.python, str(PROGRAMS / program), *options, *self.addresses]
        return await self.processes.enter_async_context(run_child(name, command, self.directory / f"{name}.log"))

    async def start_member(self, name: str, *, deploys: int) -> None:
        """Start a member whose class has the first ``deploys`` of the scripts."""
        options = [f"--directory={self.directory / name}", f"--deploys={deploys}", name]
        self.members[name] = await self.start(name, "sqlite_deploy_node.py", *options)

    async def stop_member(self, name: str) -> None:
        """Let a member close its node, and wait for the end of its process."""
        member = self.members[name]
        assert member.process.stdin is not None
        await member.process.stdin.aclose()
        with deadline(self.timeout, f"the end of {name}"):
            if await member.process.wait():
                raise BenchmarkFailed(member.last_words())

    async def ask_all(self, do: str) -> None:
        """Send a request to one member after the other."""
        for member in self.members.values():
            await member.ask(do=do, within=self.timeout)

    async def deploy(self, number: int) -> None:
        """Restart one member after the other with the script of this number, and wait for the switch."""
        for name in MEMBERS:
            await self.stop_member(name)
            await self.start_member(name, deploys=number)
            await self.members[name].ask(do="catch up", within=self.timeout)
        await self.ask_all("finish switch")


@asynccontextmanager
async def open_shop(system: System, directory: Path, megabytes: int) -> AsyncIterator[Deployment]:
    """Run members with a filled shop and a snapshot of it, in a new directory that is removed after the block."""
    async with AsyncExitStack() as processes:
        await trio.Path(directory).mkdir()
        processes.callback(shutil.rmtree, directory)
        ports = processes.enter_context(held_ports(len(MEMBERS)))
        shop = Deployment(
            system=system,
            directory=directory,
            addresses=[f"{name}=127.0.0.1:{port}" for name, port in zip(MEMBERS, ports, strict=True)],
            timeout=EXTRA_SECONDS + megabytes / MIN_MEGABYTES_PER_SECOND,
            processes=processes,
        )
        for name in MEMBERS:
            await shop.start_member(name, deploys=0)
        await shop.ask_all("catch up")
        await shop.members["n1"].ask(do="fill", megabytes=megabytes, within=shop.timeout)
        await shop.ask_all("catch up")
        await shop.ask_all("snapshot")
        yield shop


def time_plain_scripts(database: Path, copy: Path) -> dict[str, float]:
    """Return the seconds of each script on a copy of a member's database, with a member's journal settings."""
    with closing(sqlite3.connect(f"{database.resolve().as_uri()}?mode=ro", uri=True)) as db:
        db.execute("vacuum into ?", [str(copy)])
    progress(f"the shop has {copy.stat().st_size / 1e6:,.0f} MB")
    seconds = {}
    with closing(sqlite3.connect(copy, isolation_level=None)) as db:
        db.executescript("pragma journal_mode = wal; pragma synchronous = normal")
        for migration, script in SCRIPTS.items():
            began = time.perf_counter()
            db.executescript(f"begin; {script}; {KEY_CHECKS.get(migration, '')}; commit")
            seconds[migration] = time.perf_counter() - began
    copy.unlink()
    return seconds


async def measure(shop: Deployment, deploys: int) -> list[Row]:
    """Deploy the first ``deploys`` of the scripts, and return one row for each."""
    plain = time_plain_scripts(shop.directory / "n1" / DATABASE, shop.directory / "plain.db")
    client = await shop.start("client", "sqlite_deploy_client.py")
    await client.ask(do="report", within=shop.timeout)  # The first calls also connect.
    rows: list[Row] = []
    for number, migration in enumerate(list(SCRIPTS)[:deploys], start=1):
        await shop.deploy(number)
        figures = await client.ask(do="report", within=shop.timeout)
        errors = figures.pop("errors")
        times = f"the slowest write took {figures['write_s']:.2f} s, and plain sqlite3 {plain[migration]:.2f} s"
        for text in [times, *dict.fromkeys(errors)]:
            progress(f"{shop.system.name}, {migration}: {text}")
        goal = GOAL_SECONDS + GOAL_TIMES_PLAIN[migration] * plain[migration]
        met = yes_or_no(figures["write_s"] <= goal and not errors)
        labels = {"system": shop.system.name, "migration": migration}
        rows.append(
            {**labels, "plain_s": plain[migration], **figures, "failed": len(errors), "goal_s": goal, "met": met}
        )
    return rows


async def run(arguments: argparse.Namespace, directory: Path) -> None:
    """Measure this checkout and then the baseline, and print the table."""
    progress(description(directory))
    systems = [SUBJECT, baseline(arguments.baseline)] if arguments.baseline else [SUBJECT]
    rows: list[Row] = []
    for system in systems:
        async with open_shop(system, directory / system.name, arguments.megabytes) as shop:
            rows += await measure(shop, arguments.deploys)
    if arguments.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)


def main() -> int:
    """Read the arguments and measure. Returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=count, default=500, metavar="N", help="of the shop (default: %(default)s)")
    parser.add_argument("--deploys", type=count, default=len(SCRIPTS), metavar="N", help="only the first N migrations")
    parser.add_argument("--baseline", type=Path, metavar="CHECKOUT", help="also measure this one, such as 0.13.0")
    parser.add_argument("--directory", type=writable_directory, help="needs room for 15 times the shop")
    parser.add_argument("--json", action="store_true", help="print the rows as one line of JSON")
    arguments = parser.parse_args()
    if arguments.baseline and not (arguments.baseline / "trio_raft").is_dir():
        parser.error(f"{arguments.baseline} is no checkout of trio_raft")
    return trio.run(lambda: work_until_signal(partial(run, arguments), prefix="deploy-", inside=arguments.directory))


if __name__ == "__main__":
    sys.exit(main())
