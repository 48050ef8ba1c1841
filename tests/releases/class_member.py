"""``member.py`` with the replicated class or the database of ``tests/golden/habits.py`` or ``tokens.py``."""

import re
import sys
from functools import partial
from pathlib import Path

from tests.golden.habit_programs import call_all
from tests.golden.habits import EVERYDAY_VALUES, Daybook, Notebook, outcome_of
from tests.golden.tokens import Vault, Wallet
from tests.releases import member
from trio_raft import MembershipRefused


class Member(member.Member):
    def command_for(self, text):
        return type(self.node.machine).write(text)

    async def lines(self):
        return await self.node.read(type(self.node.machine).contents)

    async def commands(self):
        return [text for text, *_ in await self.lines()]

    async def restores(self):
        return self.node.statistics().snapshots.installed

    async def wait_format(self, number):
        await member.until(lambda: self.node._server.versions.format == number)

    async def guard_events(self):
        """What would show that this member was ever taken for a diverged one."""
        problems = [each.code for each in (await self.node.status()).problems]
        events = [type(event).__name__ for _, event in self.node.recent_events()]
        return [each for each in (*problems, *events) if re.search("fence|diverge|differ", each, re.IGNORECASE)]

    async def outcomes(self):
        return (await call_all(self.node))["outcomes"]

    async def facts(self, keys=None):
        return await call_all(self.node, keys)

    async def refusal_of(self, name, address):
        try:
            return await self.node.add_member(name, address)
        except MembershipRefused as error:
            return str(error)

    async def secret_of_snapshot(self):
        return (await self.node.snapshot()).meta.secret.split()[1]

    async def taken_values(self):
        """The names of those that pass as an argument."""
        take = type(self.node.machine).take
        async with self.node.session() as session:
            outcomes = {name: await outcome_of(session.propose(take(each))) for name, each in EVERYDAY_VALUES.items()}
        return [name for name, outcome in outcomes.items() if outcome == "None"]


if __name__ == "__main__":
    path = Path(sys.argv[1], f"{sys.argv[2]}.db")
    databases = {each.__name__: partial(each, path) for each in (Daybook, Vault)}
    member.run(Member, {"Notebook": Notebook, "Wallet": Wallet, **databases})
