"""Encoding the answer to a client's query stops at the size limit, so that an oversized answer costs little.

The plain data of many small values takes twenty times as much memory as their bytes.  So an answer with very many
values is first measured, without keeping their plain data, and is encoded only if it fits.

House rule: this refuses only what is certainly too large, and changes no byte.  The sender checks the exact size.
"""

from contextvars import ContextVar
from typing import Any

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._values.plain import UNLIMITED, Budget, Exhausted

longest_answer = ContextVar[int]("longest_answer", default=UNLIMITED)
"""The most bytes that the answer may have, while a client's query runs.

It is a context variable because a replicated class encodes its answer inside ``query``, which has no parameter for a
limit.
"""

SLACK_BYTES = 64 << 10
"""An answer up to this many bytes over the size limit is still encoded, so that the error can give its exact size."""

UNMEASURED_STEPS = 250_000
"""The most work, in steps of about one value, for which an answer is encoded without first measuring its size.

The intermediate lists and dicts of such an answer take about 30 MB at most.
"""


class AnswerTooLarge(Exception):
    """Raised when the encoding of a query's answer is given up, because the answer exceeds the size limit."""


def require_room(size: int, longest: int) -> None:
    """Raise AnswerTooLarge if ``size`` exceeds the limit ``longest`` by more than ``SLACK_BYTES``."""
    if size > longest + SLACK_BYTES:
        raise AnswerTooLarge


def encode_limited(
    codec: CommandCodec[Any], answer: object, longest: int, *, steps: int = UNLIMITED, is_trial: bool = False
) -> tuple[bytes, Budget]:
    """Encode an answer within a size limit, and return its bytes with the ``Budget`` that tracked the encoding.

    Raises AnswerTooLarge well above ``longest`` bytes, and Exhausted above ``steps``.  ``is_trial``: see ``Budget``.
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
