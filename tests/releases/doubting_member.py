"""``member.py`` with a class whose result depends on the member, and which writes only when it is told to."""

import sys

import trio

from tests.releases import member
from trio_raft import NoLeader, Replicated, command


class Till(Replicated):
    income: int = 0

    @command
    def take(self, amounts: dict[str, int]) -> None:
        self.income += amounts[sys.argv[2]]


class Member(member.Member):
    async def write(self, _file, **_):
        await self.node.wait_leader()

    async def differ(self, amounts):
        """Returns the members that have diverged."""
        await self.node.propose(Till.take(amounts))
        return (await self.node.verify()).diverged

    async def wait_leader(self):
        await self.node.wait_leader()

    async def income(self):
        """Also whether this member serves."""
        try:
            await self.node.read(repr, consistency="stale")
        except NoLeader:
            return [self.node.machine.income, "fenced"]
        return [await self.node.read(lambda till: till.income), "serves"]

    async def catch_up(self, index):
        await self.node.wait_applied(index)

    async def last_applied(self):
        return self.node.last_applied

    async def unfence(self):
        await self.node.unfence()

    async def repair(self, keep):
        """Returns the replaced members, or the text of the refusal."""
        try:
            return await self.node.repair(keep)
        except ValueError as error:
            return str(error)

    async def wait_problem(self, name, words):
        """Until the status says this about that member."""
        while not any(  # noqa: ASYNC110
            each.member == name and words in f"{each.text} {each.remedy}"
            for each in (await self.node.status()).problems
        ):
            await trio.sleep(0.05)


if __name__ == "__main__":
    member.run(Member, {"Till": Till})
