"""``class_member.py`` with the programs of ``tests/golden/habits.py``."""

import sys
from pathlib import Path

from tests.golden.habit_programs import call_all
from tests.golden.habits import EVERYDAY_VALUES, Daybook, Notebook, outcome_of
from tests.releases import class_member, member


class Member(class_member.Member):
    async def outcomes(self):
        return (await call_all(self.node))["outcomes"]

    async def taken_values(self):
        """The names of those that pass as an argument."""
        take = type(self.node.machine).take
        async with self.node.session() as session:
            outcomes = {name: await outcome_of(session.propose(take(each))) for name, each in EVERYDAY_VALUES.items()}
        return [name for name, outcome in outcomes.items() if outcome == "None"]


if __name__ == "__main__":
    member.run(Member, {"Notebook": Notebook, "Daybook": lambda: Daybook(Path(sys.argv[1], f"{sys.argv[2]}.db"))})
