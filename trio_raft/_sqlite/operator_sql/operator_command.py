"""This module defines the command of ``trio-raft sql --write``, which every database has beside those of its class.

Its parameter is a list of texts, and its result a text of JSON.  It exists from the second format on.

House rules:

* Logs hold its name and its parameter, so they must never change.
* Applying it never asks ``allows_operator_sql``, because members may disagree on that during a deploy.
"""

from typing import Any

from trio_raft._classes.methods import Method
from trio_raft._runtime.topics import EVERY_TOPIC, applying
from trio_raft._values.method_calls import Command, OperatorCommand

NAME = "trio-raft sql"
"""The name of the operator's write command in the log.  No method of a program can have this name."""


def _write(self: Any, statements: list[str]) -> str:
    from trio_raft._sqlite.operator_sql.operator_statements import Statements  # noqa: PLC0415  # It needs sqlite3.

    answer = Statements(statements).write(self.db, self.entry.index)
    applying.get()(EVERY_TOPIC)  # Only the program knows which queries wait for these rows.
    if self._raft_outbox is not None:
        self._raft_outbox.add_gap_for_all(self.entry.index)
    return answer


_write.__name__ = NAME
_write.__qualname__ = NAME

WRITE = Method(_write, Command, base=OperatorCommand)
