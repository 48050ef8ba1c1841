"""Three members of a bank in ``ReplicatedSQLite``, under a steady load of transfers and queries."""

import itertools
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from cluster_demo.child import Child, NoAnswer
from cluster_demo.cluster import Feed
from cluster_demo.processes import Message
from tests.processes.programs import POLL_SECONDS
from tests.sqlite.bank import TOTAL, draw_transfer
from tests.torture.members import Members
from tests.torture.subject import TIMEOUT_SECONDS, Comparison, Subject

CUSTOMERS = 12

PAUSE_SECONDS = 0.03
"""Between two calls of a customer."""

SHARE_OF_QUERIES = 0.2

ANSWER_SECONDS = 3.0


class BankProcess(Child):
    module = "tests.torture.bank_member"


class BankMembers(Members):
    process = BankProcess


class BankCluster(Subject):
    """Each transfer has a new receipt. Every member must have it once, with the id that its customer was told."""

    COUNTED = ("rejected transfers", "totals", "integrity checks", "snapshots")

    def __init__(self, nursery: trio.Nursery, feed: Feed, directory: Path) -> None:
        self.cluster = BankMembers(nursery, feed, directory)
        self._chance = random.Random()
        self._receipts = itertools.count(1)
        self._told: dict[int, list[str]] = {}
        """For each receipt with a known outcome, the ids that it must have in the ledger."""
        self._wrong_answers: list[str] = []
        self._snapshots = 0
        """Up to the last comparison."""
        self._acknowledged = 0
        self._counts = Counter[str]()
        """These two are since then."""

    @asynccontextmanager
    async def under_load(self) -> AsyncIterator[None]:
        done = trio.Event()
        async with trio.open_nursery() as nursery:
            for _ in range(CUSTOMERS):
                nursery.start_soon(self._call_until, done)
            yield
            done.set()

    async def _call_until(self, done: trio.Event) -> None:
        while not done.is_set():
            member = self._chance.choice(list(self.cluster.children.values()))
            call = self._query if self._chance.random() < SHARE_OF_QUERIES else self._transfer
            await call(member)
            await trio.sleep(PAUSE_SECONDS)

    async def _transfer(self, member: Child) -> None:
        receipt = next(self._receipts)
        answer = await self._ask_once(member, {"do": "transfer", "arguments": [receipt, *draw_transfer(self._chance)]})
        if "ids" not in answer:
            return
        self._told[receipt] = answer["ids"]
        if answer["ids"]:
            self._acknowledged += 1
        else:
            self._counts["rejected transfers"] += 1

    async def _query(self, member: Child) -> bool:
        """Returns whether the member has answered."""
        answer = await self._ask_once(member, {"do": "total"})
        if "total" not in answer:
            return False
        self._counts["totals"] += 1
        if answer["total"] != TOTAL:
            self._wrong_answers.append(f"a query on {member.name} found a total of {answer['total']}, not {TOTAL}")
        return True

    async def _ask_once(self, member: Child, request: Message) -> Message:
        """Empty without an answer."""
        answer: Message = {}
        with suppress(NoAnswer):
            answer, _ = await member.ask(request, timeout_seconds=ANSWER_SECONDS)
        if "is_wrong" in answer:
            self._wrong_answers.append(f"a caller of {member.name} got: {answer['error']}")
        return answer

    async def restart_after_full_disk(self) -> int:
        """A member may still be stopping. Only its answer to a query shows that it goes on."""
        stops = 0
        with trio.move_on_after(TIMEOUT_SECONDS):
            while not all([await self._query(member) for member in self.cluster.children.values()]):
                stops += len([each for each in self.cluster.stopped() if ": StorageError: " in each.last_log_line()])
                await self.cluster.start()
                await trio.sleep(POLL_SECONDS)
            if stops:  # A count of 0 would fail the run, but the files may have had room.
                self._counts["stops on a full disk"] += stops
            return stops
        raise self.cluster.timed_out("the members did not answer after a full disk")

    async def compare(self) -> Comparison:
        lost, problems = set[int](), self._wrong_answers[:1]
        for member in self.cluster.running():
            if found := await self.cluster.ask(member, "dump"):
                answer, rows = found
                ids = dict(rows)
                lost |= lost_receipts(self._told, ids)
                problems += [f"{member.name}: {each}" for each in [*answer["problems"], *faults_of(self._told, ids)]]
                self._counts["integrity checks"] += 1
        problems = problems or await self.cluster.compare_states()
        snapshots = sum(member.snapshots()[0] for member in self.cluster.children.values())
        self._counts["snapshots"] = snapshots - self._snapshots
        comparison = Comparison(self._acknowledged, len(lost), problems, self._counts)
        self._snapshots = snapshots
        self._acknowledged = 0
        self._counts = Counter()
        return comparison


def lost_receipts(told: dict[int, list[str]], ledger: dict[int, list[str]]) -> set[int]:
    """Both have the ids of the rows of each receipt."""
    return {receipt for receipt, ids in told.items() if not set(ids) <= set(ledger.get(receipt, []))}


def faults_of(told: dict[int, list[str]], ledger: dict[int, list[str]]) -> list[str]:
    """Each kind of broken promise, with an example."""
    receipts = {
        "acknowledged, but lost": lost_receipts(told, ledger),
        "applied twice": {receipt for receipt, ids in ledger.items() if len(ids) > 1},
        "rejected, but applied": {receipt for receipt in ledger if told.get(receipt) == []},
    }
    return [f"{len(found)} transfers were {fault}, such as {min(found)}" for fault, found in receipts.items() if found]
