"""How a caller sends the commands and queries of the program's own machine."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

import trio_raft
from trio_raft import Client, NotDeployed
from trio_raft._guest import Answers, GuestCalls
from trio_raft.store._client.calls import Calls
from trio_raft.store._client.refusals import is_unknown_class
from trio_raft.store._format.own import LocalQuery, OwnMachineCommand, OwnMachineQuery

__all__ = ["AnswerT", "Answers", "CommandT", "QuestionT", "ResultT"]

CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")
QuestionT = TypeVar("QuestionT")
AnswerT = TypeVar("AnswerT")


@contextmanager
def _name_missing_machine() -> Iterator[None]:
    """Turn a member's "unknown class" error into one that says that it runs without the program's state machine.

    The member itself knows only that it cannot decode the class that wraps the call.
    """
    try:
        yield
    except ValueError as error:
        if any(is_unknown_class(error, kind) for kind in (OwnMachineCommand, OwnMachineQuery)):
            reason = error.reason if isinstance(error, NotDeployed) else str(error)
            raise NotDeployed(
                "a member runs the store without your state machine, as trio-raft serve does. Start every member with "
                f"open_store(config, machine=...) ({reason.partition(';')[0]:.200})"
            ) from None
        raise


class OwnCalls:
    """Sends commands and queries to the program's own state machine, which runs beside the store.

    Each method captures its argument at once, in any thread, and returns an async function that completes the call.
    """

    def __init__(self, calls: Calls, source: "trio_raft.Node[Any] | Client[Any]") -> None:
        self._calls = calls
        self._guest_calls = GuestCalls.of(source)

    @property
    def _guest(self) -> GuestCalls:
        if self._guest_calls is None:
            raise TypeError("this store has no state machine of yours. Pass machine= to open_store or connect_store")
        return self._guest_calls

    def proposal(self, command: object, holding: str) -> Callable[[], Awaitable[Any]]:
        guest = self._guest
        guest.results.check_type()
        lease = self._calls.prefix + holding if holding else ""
        taken = guest.take_command(OwnMachineCommand(command, lease))

        async def propose() -> Any:
            with _name_missing_machine():
                [outcome] = await self._calls.propose_as_is(taken)
            return await guest.for_caller(guest.results.decode(outcome))

        return propose

    def inquiry(self, question: object) -> Callable[[], Awaitable[Any]]:
        guest = self._guest
        is_local = self._calls.is_member  # Then neither the query nor its answer is encoded.
        taken = guest.take_question(LocalQuery(question) if is_local else OwnMachineQuery(question))

        async def ask() -> Any:
            with _name_missing_machine():
                answer = await self._calls.query_as_is(taken)
            return await guest.for_caller(answer if is_local else guest.answers.decode(answer[0]))

        return ask
