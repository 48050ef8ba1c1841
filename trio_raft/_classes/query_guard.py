"""Notices a query that changes the state.  It runs on one server only, so that replica would differ from the others.

    the query                                        is noticed        and the state
    assigns an attribute, or calls a command         always, at once   stays as it was
    changes anything in a small state                in checked calls  is put back
    changes the length of an attribute               always            stays changed
    makes another change                             by the digests    stays changed

A checked call encodes the state before and after.  Each call of a query earns credit for that, so the checks cost a few
microseconds on average.  After the two middle cases, the node refuses that query, so the harm does not grow.
"""

import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from trio_raft._classes.snapshots import Attribute, capture, read
from trio_raft._errors import Rejected
from trio_raft._values.plain import Budget, Exhausted

SMALL_STEPS = 20_000
"""Of a state that can be checked, as ``Budget`` counts them.  That takes some milliseconds."""

FREE_STEPS = 120
"""A state of so few steps is checked in every call."""

FIRST_CREDIT, CREDIT_PER_CALL = 100_000, 4
"""Steps, for each query."""

_STEPS_PER_ATTRIBUTE = 100

_SIZED = (dict, list, set, bytearray)


class QueryGuard:
    """Of one machine."""

    def __init__(self, owner: str, attributes: Mapping[str, Attribute]) -> None:
        self._owner = owner
        self._attributes = attributes
        self._credits: dict[str, int] = {}
        self._refusals: dict[str, str] = {}

    @contextmanager
    def watching(self, title: str, state: dict[str, Any]) -> Iterator[None]:
        """The block runs this query.  Raises Rejected if it changes the state, or has done so before."""
        if title in self._refusals:
            raise Rejected(self._refusals[title])
        lengths = self._lengths(state)
        encoded = self._encoded_if_due(title, state)
        saved = None if encoded is None else capture(self._attributes, state)
        try:
            yield
        finally:
            changed = _differing(lengths, self._lengths(state))
            if encoded is not None:
                changed = changed or _differing(encoded, self._encoded(state, Budget()))
            if changed:
                if saved is not None:
                    state.update(read(self._owner, self._attributes, saved))
                raise self._refuse(title, changed, is_undone=saved is not None)

    def _lengths(self, state: Mapping[str, Any]) -> dict[str, int]:
        return {name: len(state[name]) for name in self._attributes if state[name].__class__ in _SIZED}

    def _encoded_if_due(self, title: str, state: Mapping[str, Any]) -> dict[str, bytes | None] | None:
        credit = min(self._credits.get(title, FIRST_CREDIT) + CREDIT_PER_CALL, FIRST_CREDIT)
        self._credits[title] = credit
        if credit <= 0:
            return None
        budget = Budget(size=100 * SMALL_STEPS, steps=SMALL_STEPS)
        try:
            encoded = self._encoded(state, budget)
        except Exhausted:
            self._credits[title] -= SMALL_STEPS
            return None
        steps = SMALL_STEPS - budget.steps
        if steps > FREE_STEPS:
            self._credits[title] -= steps + _STEPS_PER_ATTRIBUTE * len(encoded)
        return None if None in encoded.values() else encoded

    def _encoded(self, state: Mapping[str, Any], budget: Budget) -> dict[str, bytes | None]:
        """None for a value that does not fit its type.  Raises Exhausted."""
        encoded: dict[str, bytes | None] = {}
        for name, attribute in self._attributes.items():
            budget.is_exact = False
            try:
                encoded[name] = attribute.encode(state[name], budget)
            except (TypeError, ValueError):
                encoded[name] = None
        return encoded

    def _refuse(self, title: str, name: str, *, is_undone: bool) -> Rejected:
        problem = f"{title} is a query, but has changed {self._owner}.{name}"
        effect = "That was undone" if is_undone else "This replica now differs from the others (see the runbook)"
        text = f"{problem}. {effect}, and this node refuses the query from now on. Make it a command"
        self._refusals[title] = text
        logging.getLogger("trio_raft").error("%s", text)
        return Rejected(text)


def _differing(before: Mapping[str, object], after: Mapping[str, object]) -> str:
    """The name of an attribute, or an empty text."""
    return "" if before == after else next(name for name in before if before[name] != after.get(name))
