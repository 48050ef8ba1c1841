"""This module tells a call that lacks its migration from one that has a bug, so that its caller may try again."""

import re
import sqlite3
from collections.abc import Callable
from typing import Any, TypeVar

from trio_raft._calls.versions import FIRST_VERSION
from trio_raft._errors import MethodFailed, NotMigrated
from trio_raft._values.classes import type_of

T = TypeVar("T")

_MISSING = re.compile(r"""no such (table|column|index): [\w."']+|table [\w."']+ has no column named [\w"']+""")


def lacked_by(error: Exception, machine: Any) -> NotMigrated | None:
    """The error to raise in place of a method's ``error``, if the tables of ``machine`` may be too old for it."""
    is_of_sql = isinstance(error, MethodFailed | sqlite3.OperationalError)
    may_lack = is_of_sql and FIRST_VERSION < machine.state_version < type_of(machine).state_version
    missing = _MISSING.search(str(error)) if may_lack else None
    return None if missing is None else NotMigrated(f"the call has failed with '{missing[0]}'")


def telling_lack(read: Callable[[Any], T], machine: object) -> T:
    """Call ``read`` with a read-only machine.  Raises NotMigrated for a table or column that may be yet to come."""
    try:
        return read(machine)
    except (MethodFailed, sqlite3.OperationalError) as error:
        if lack := lacked_by(error, machine):
            raise lack from error
        raise
