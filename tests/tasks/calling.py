"""Calls that go on beside a test, and the states in which a server must end them."""

import trio

from tests.tasks.parts import settle
from trio_raft._rules.trust import ApplyCondition

WAITING = "waiting"


class Call:
    """Its ``outcome`` is WAITING, the function's result, or the class of its ``error``."""

    def __init__(self, nursery, function, *arguments):
        self.outcome = WAITING
        self.error = None
        self.scope = trio.CancelScope()
        nursery.start_soon(self._run, function, arguments)

    async def _run(self, function, arguments):
        with self.scope:
            try:
                self.outcome = await function(*arguments)
            except Exception as error:
                self.outcome = type(error)
                self.error = error

    async def settled(self):
        await settle(6)
        return self.outcome


def fence(server):
    """It serves no call any more, but still applies entries."""
    server.trust.condition = ApplyCondition.HALTED
    server.trust.may = server.trust.may._replace(serve=False, answer=False)
    server.note_trust_changed()
