"""This module applies the effects that a leader has logged (``effects.py``).

House rule: that needs no command of the program's class, and none of its types.  Results and messages stay bytes until
they reach a caller or a subscriber.
"""

import sqlite3

from trio_raft._calls.method_results import RecordedResult
from trio_raft._calls.outcome_codec import is_rejection, rejection_in
from trio_raft._calls.published import Published
from trio_raft._errors import EffectsDiffer, MethodFailed
from trio_raft._runtime.topics import EVERY_TOPIC, applying
from trio_raft._server.applying.outbox import COMMAND, MessageOutbox
from trio_raft._sqlite.connections.player import RecordDiffers
from trio_raft._sqlite.connections.transactions import Raised
from trio_raft._sqlite.effects import Effects
from trio_raft._sqlite.other_builds import OtherBuilds
from trio_raft._sqlite.writer import Writer
from trio_raft._types.entry import Recorded
from trio_raft.abc import Committed


def apply_effects(
    writer: Writer, entry: Committed[Recorded], builds: OtherBuilds, outbox: MessageOutbox | None
) -> object:
    """Write, publish and notify as the leader has recorded.  Returns the recorded result, or raises the rejection.

    Raises EffectsDiffer if a statement goes otherwise here, and MethodFailed for a violated deferred foreign key.
    """
    outcome, record, messages, topics, outline = Effects.decode(entry.command.effects)
    result = _result_in(outcome, entry.command.name, builds)
    if record is not None and entry.index > writer.applied:  # A leader may still have the writes of its dry run.
        write_record(writer, entry, record, result)
    if messages and outbox is not None:
        step = entry.index, COMMAND
        outbox.steps[step] = [
            Published(topic, data, (*step, number), outline=outline) for topic, data, number in messages
        ]
    for topic in (EVERY_TOPIC,) if topics is None else topics:
        applying.get()(topic)
    if isinstance(result, Raised):
        try:
            raise result.error
        finally:
            del result  # Its traceback has this frame: no cycle.
    return result


def _result_in(outcome: bytes, name: str, builds: OtherBuilds) -> RecordedResult | Raised | None:
    own = builds.results.get(name)
    if not outcome or (outcome == builds.outcomes.of_none and (own is None or own.takes_none)):
        return None
    if is_rejection(outcome):
        return Raised(rejection_in(outcome))
    return RecordedResult(name, outcome, codec=builds.outcomes, fit=None if own is None else own.fit)


def write_record(writer: Writer, entry: Committed[Recorded], record: bytes, result: object = None) -> None:
    """Repeat the SQL of a record.  Raises EffectsDiffer, and MethodFailed for a violated deferred foreign key."""
    try:
        writer.replay(entry, record, result)
    except sqlite3.IntegrityError as error:  # From the commit, and so alike on all members.
        raise MethodFailed(entry.command.name, type(error).__name__, str(error)) from None
    except (RecordDiffers, sqlite3.Error) as error:
        what = f"the SQL of {entry.command.name} in entry {entry.index} of term {entry.term}"
        problem = f"{what} goes otherwise here than on its leader: {error.args[0]}"
        raise EffectsDiffer(problem, "Use the SQLite, SQL functions and collations which that leader had") from None
