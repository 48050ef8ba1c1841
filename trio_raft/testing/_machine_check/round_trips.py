"""The part of ``check_machine`` that encodes and decodes commands, results and rejections."""

from contextlib import suppress
from typing import Any

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.method_results import for_caller
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft._errors import Rejected, error_text, fields_of
from trio_raft.testing._checks.value_comparison import compare, parts
from trio_raft.testing._machine_check.stops import SHOWN


def command_change(codec: CommandCodec[Any], command: object, data: bytes) -> str:
    """How the command that ``apply`` gets differs from the proposed one; empty if it does not."""
    try:
        return _change(command, codec.decode(data), "command")
    except Exception as error:
        return f"  decoding raised {error_text(error)[:SHOWN]}"


def results_travel(kind: Any) -> bool:
    """Whether the declared result type ``kind`` is specific and encodable, and so meant to be sent to clients."""
    try:
        codec = CommandCodec[Any](kind)
    except TypeError:
        return False
    return kind not in (Any, object) and not codec.is_loose


def outcome_change(codec: OutcomeCodec[Any], outcome: object) -> str:
    """How a result or a rejection differs when it reaches a session or a client; empty if it does not."""
    try:
        data = codec.encode_rejection(outcome) if isinstance(outcome, Rejected) else codec.encode(outcome)
        return _change(for_caller(outcome), for_caller(codec.decode(data)), "result")
    except Rejected as arrived:
        return _change(_described(outcome), _described(arrived), "rejection")
    except TypeError as error:
        return f"  {error_text(error)[:SHOWN]}"


def _described(rejection: Any) -> dict[str, Any]:
    return {"class": rejection.__class__, "args": rejection.args, **fields_of(rejection)}


def _change(sent: object, arrived: object, name: str) -> str:
    with suppress(Exception):  # arrays, for example, have no truth value
        if sent == arrived:
            return ""
    before, after = (parts(each, name, with_caches=True) for each in (sent, arrived))
    return compare(before, after, names=("when sent", "on arrival"))
