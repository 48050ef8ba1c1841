"""A cluster of processes that run a program of these tests in place of the example's node."""

from pathlib import Path
from typing import Any

import trio

from cluster_demo.child import Child, Condition, NoAnswer
from cluster_demo.cluster import Cluster, Feed
from cluster_demo.processes import Message
from tests.processes.programs import POLL_SECONDS
from tests.torture.subject import NODES, TIMEOUT_SECONDS


class Members(Cluster):
    process: type[Child]

    def __init__(self, nursery: trio.Nursery, feed: Feed, directory: Path) -> None:
        super().__init__(nursery, feed, directory, size=len(NODES), node_options=[], timeout_seconds=TIMEOUT_SECONDS)

    def _make_child(self, name: str, membership: list[str]) -> Child:
        arguments = [name, *membership, f"--directory={self.directory_of(name)}"]
        log = self._directory / f"{name}.log"
        return self.process(name, arguments, log=log, on_change=self._note_change, on_event=self.feed.say)

    async def compare_states(self) -> list[str]:
        """The digests also cover what a dump lacks."""
        for member in self.running():
            if found := await self.ask(member, "verify"):
                diverged, missing = found[0]["diverged"], found[0]["missing"]
                problems = [f"the state of {name} differs from that of the others" for name in diverged]
                return problems + [f"the state of {name} could not be compared" for name in missing]
        return []

    async def ask(self, member: Child, what: str) -> tuple[Message, list[Any]] | None:
        """Ask until the member answers without an error. None if it has ended. Raises TimedOut."""
        problem = "no answer"
        with trio.move_on_after(TIMEOUT_SECONDS):
            while member.condition is Condition.RUNNING:
                try:
                    answer, parts = await member.ask({"do": what}, timeout_seconds=TIMEOUT_SECONDS)
                except NoAnswer as error:
                    answer, parts = {"error": str(error)}, []
                if not (problem := answer.get("error")):
                    return answer, parts
                await trio.sleep(POLL_SECONDS)
            return None
        raise self.timed_out(f"{what} on {member.name}: {problem}")
