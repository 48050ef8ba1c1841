"""Encoding the answer to a client's query stops at the limit, so that an answer which cannot be sent costs little.

The plain data of many small values takes twenty times as much memory as their bytes.  So an answer with very many is
first measured, without keeping any, and is encoded only if it fits.

House rule: this refuses only what is certainly too large, and changes no byte.  The sender checks the exact size.
"""

from contextvars import ContextVar
from typing import Any

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._values.plain import UNLIMITED, Budget, Exhausted

longest_answer = ContextVar[int]("longest_answer", default=UNLIMITED)
"""Bytes, while a client's query runs.  A class encodes its answer inside ``query``, which has no parameter for it."""

SLACK_BYTES = 64 << 10
"""An answer that exceeds the limit by less is encoded, so that its error has the exact size."""

UNMEASURED_STEPS = 250_000
"""The plain data of so many takes about 30 MB at most."""


class AnswerTooLarge(Exception):
    """Its encoding was given up."""


def require_room(size: int, longest: int) -> None:
    """Raises AnswerTooLarge."""
    if size > longest + SLACK_BYTES:
        raise AnswerTooLarge


def encode_limited(
    codec: CommandCodec[Any], answer: object, longest: int, *, steps: int = UNLIMITED, is_trial: bool = False
) -> tuple[bytes, Budget]:
    """``codec.encode_within``, and what it has found.  Raises AnswerTooLarge, and Exhausted only for the steps.

    ``is_trial``: see ``Budget``.
    """
    size = longest + SLACK_BYTES
    budget = Budget(size, min(steps, UNMEASURED_STEPS), is_lenient=True, is_answer=True, is_trial=is_trial)
    try:
        try:
            return codec.encode_within(answer, budget), budget
        except Exhausted:
            if budget.size < 0:
                raise
        budget = Budget(size, steps, is_lenient=True, is_answer=True, is_trial=is_trial, only_measures=True)
        codec.measure(answer, budget)
        budget = Budget(size, steps, is_lenient=True, is_answer=True, is_trial=is_trial)
        return codec.encode_within(answer, budget), budget
    except Exhausted:
        if budget.size < 0:
            raise AnswerTooLarge from None
        raise
