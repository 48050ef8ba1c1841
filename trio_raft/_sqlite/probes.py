"""``next_expiry`` and ``status_figures``: the hooks that use the connection of the commands outside an entry."""

import inspect
from functools import wraps
from typing import Any


def guard_probes(cls: type, base: type) -> None:
    """Wrap those that a subclass of ``base`` defines."""
    _wait_for_tables(cls, base, "next_expiry", meanwhile=None)
    _wait_for_tables(cls, base, "status_figures", meanwhile=())


def _wait_for_tables(cls: type, base: type, hook: str, *, meanwhile: object) -> None:
    """A node calls these hooks from its start on, but a new database gets its tables at an entry."""
    method = getattr(cls, hook)
    if method is getattr(base, hook) or not inspect.isfunction(method):
        return

    @wraps(method)
    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        database = self._raft_database
        return method(self, *arguments, **named) if database is None or database.has_tables() else meanwhile

    setattr(cls, hook, call)
