"""Checks whether a history is linearizable (Herlihy & Wing 1990).

A history is linearizable if some order of its operations explains every result, and keeps the order of operations that
did not overlap.  The search follows Wing & Gong ("Testing and verifying concurrent objects", 1993): choose an operation
that may come next, ask the model for the state after it, and continue from there.  Two improvements are Lowe's
("Testing for linearizability", 2017): remember the configurations that were reached, and check each key separately.
The problem is NP-complete, so the search has a budget; if the budget is used up, the result is "unknown".

A *configuration*, or search state, consists of the set of operations that were chosen (linearized) so far, and the
state after them.  Operations with a known result are numbered in the order in which they began.  Nearly all of them
below some number have been chosen, and few above it.  So the set is stored as this number, ``low``, and a small bitset
of the operations from there on.

Operations without a known result make such searches slow, because each may take effect at any later time, or never.
Five rules, correct for every model, keep the search small:

1. The search ends when all known operations are chosen.  Unknown ones need not be chosen.
2. Choosing fewer unknown operations is better.  Take two configurations with the same known operations and the same
   state: the one that has used only a subset of the other's unknown operations can reach everything that the other can.
   So the other one is dropped.  For the same reason an unknown operation that does not change the state is never
   chosen.
3. Among unknown operations with the same action, the one that began first is chosen first.  It is possible wherever the
   others are.
4. If a known read may come next and its result fits, no alternative is tried.  Every order that works also works with
   this read moved to the front.  The model must say which actions only read.  That an action does not change one state
   is not enough, because at another place its effect may be needed.
5. Some results show the whole state (``Model.observed``).  A configuration from which that state cannot be reached is
   dropped.

The search continues with the best configuration: many chosen operations, with a penalty for each unknown one.  So it
first tries other orders, then assumes one lost write, then two.  This needs a heap of configurations; the linked list
of Wing & Gong can only go back from its end.  There is no recursion.

A configuration is *doomed* if it has overwritten a value that is written only once, before all operations that saw this
value were chosen.  Doomed configurations come last.  They are not dropped, because in a history that is not
linearizable, one of them may explain the most.

With ``seconds=math.inf`` only ``max_steps`` bounds the search, so the result is the same on every machine.
"""

import heapq
import itertools
import math
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Literal

import attrs

from trio_raft._runtime.environment import TrioClock
from trio_raft.testing._linearizability.history import UNKNOWN, Operation, shortened
from trio_raft.testing._linearizability.models import Model
from trio_raft.testing._linearizability.unique_values import readers_by_state

_STOPWATCH = TrioClock().stopwatch

# How many known operations an unknown one must explain to be worth a try. It affects only the speed: with 1, histories
# of lists without `Model.observed` could not be decided; between 8 and 16 there is hardly a difference.
_UNKNOWN_COSTS = 8

_LINES_SHOWN = 12


@attrs.frozen
class Verdict:
    """The result of ``check_linearizable``.  True only if the history is linearizable; "unknown" counts as False."""

    outcome: Literal["linearizable", "not_linearizable", "unknown"]
    steps: int
    """The number of search states that the check visited, over all keys."""
    explanation: str
    """Where the history fails, or what to do about an unknown result."""
    key: Hashable = None
    """The key that is not linearizable or could not be decided, as returned by the model's ``key``."""
    longest: tuple[Operation, ...] = ()
    """If not linearizable: an order of operations that explains as much of the history as possible."""
    blocked: tuple[Operation, ...] = ()
    """If not linearizable: the operations that could come after ``longest``, all without success."""

    def __bool__(self) -> bool:
        return self.outcome == "linearizable"


def check_linearizable(
    history: Iterable[Operation],
    model: Model[Any, Any],
    *,
    seconds: float = 30.0,
    max_steps: int = 500_000,
    stopwatch: Callable[[], float] = _STOPWATCH,
) -> Verdict:
    """Decide whether the operations could have happened one at a time, each between its start and its end.

    ``history`` is a ``History`` or a selection of its operations.  ``seconds``, measured by ``stopwatch``, and
    ``max_steps`` limit the work for all keys together.  A step needs about 500 bytes of memory and a state.  If one key
    is not linearizable, the history is not.  Otherwise the result is unknown if a key is undecided when all of the time
    or all steps are used up.

    ValueError: a limit is not positive.  TypeError: ``model`` is not an instance of ``Model``.  Exceptions of the model
    pass through, with a note about the operation.

    Source: Wing & Gong 1993; Lowe 2017.  This function has no checkpoint, and blocks the event loop while it runs.
    """
    if not isinstance(model, Model):
        raise TypeError(f"model must be an instance of Model, not {model!r}")
    if not seconds > 0 or max_steps < 1:
        raise ValueError(f"seconds and max_steps must be positive, not {seconds} and {max_steps}")
    by_key: dict[Hashable, list[Operation]] = {}
    for operation in history:
        by_key.setdefault(model.key(operation), []).append(operation)
    end = stopwatch() + seconds
    steps = 0
    searches: dict[Hashable, _Search] = {}
    undecided = list(by_key)
    while undecided:
        # Each key gets an equal share.  What the easy keys leave goes to the others in the next round.
        keys, undecided = undecided, list[Hashable]()
        for done, key in enumerate(keys):
            now, keys_left = stopwatch(), len(keys) - done
            try:
                search = searches[key] = searches.get(key) or _Search(by_key[key], model)
                before = search.steps
                outcome = search.run(
                    stopwatch, deadline=now + (end - now) / keys_left, max_steps=(max_steps - steps) // keys_left
                )
            except Exception as error:
                error.add_note(f"{type(model).__name__} was checking the operations on key {key!r}")
                raise
            steps += search.steps - before
            if outcome == "not_linearizable":
                return _no_pass(key, outcome, search, steps=steps)
            if outcome == "unknown":
                undecided.append(key)
            else:
                # A search keeps a lot of memory.
                del searches[key]
        if undecided and (steps >= max_steps or stopwatch() >= end):
            return _no_pass(undecided[0], "unknown", searches[undecided[0]], steps=steps)
    return Verdict("linearizable", steps, f"linearizable: {len(by_key)} keys, {steps} steps")


@attrs.define(eq=False)
class _Configuration:
    """An immutable search state: the operations that are linearized so far, and the model's state after them."""

    low: int
    """The position of the first completed operation that is not linearized yet; all earlier ones are."""
    ahead: int
    """A bitset of the linearized operations with a known result, from position ``low`` on.  Bit 0 is never set."""
    used: int
    """A bitset of the linearized operations whose result is unknown."""
    state: Any
    operation: Operation | None
    """The operation that was linearized last; None at the start of the search."""
    previous: "_Configuration | None"
    is_doomed: bool = False

    @property
    def score(self) -> int:
        return self.low + self.ahead.bit_count() - _UNKNOWN_COSTS * self.used.bit_count()

    def path(self) -> tuple[Operation, ...]:
        """All operations that are linearized so far, in order."""
        backward: list[Operation] = []
        place: _Configuration | None = self
        while place is not None and place.operation is not None:
            backward.append(place.operation)
            place = place.previous
        return tuple(reversed(backward))


class _Search:
    """The search for a valid order of the operations on one key."""

    def __init__(self, operations: list[Operation], model: Model[Any, Any]) -> None:
        in_order = sorted(operations, key=lambda operation: operation.invoked)
        self.steps = 0
        self.furthest = _Configuration(0, 0, 0, model.initial(), None, None)
        """The search state that got furthest in time, measured by the earliest return of its remaining operations."""
        self._furthest_return = -math.inf
        self._model = model
        self._known = [operation for operation in in_order if operation.returned is not None]
        self._unknown = [operation for operation in in_order if operation.returned is None]
        self._invoked = [operation.invoked for operation in self._known]
        self._returned = [operation.returned or 0 for operation in self._known]
        self._twins = _twins(self._unknown)
        self._observed = [model.observed(operation.action, operation.result) for operation in self._known]
        self._next_observed = _next_places(self._observed)
        self._only_read = [model.only_read(operation.action, operation.result) for operation in self._known]
        self._readers = readers_by_state(model, known=self._known, unknown=self._unknown)
        self._reached: dict[tuple[int, int, Any], list[int]] = {}
        """The visited search states: for each (low, ahead, state), the sets of unanswered operations that led there."""
        self._heap: list[tuple[bool, int, int, bool, _Configuration]] = []
        """The search states to explore: best score first, then newest; those that cannot succeed come last.

        The second bool says whether the operations with an unknown result are to be tried now.
        """
        self._serial = itertools.count()

    def run(
        self, stopwatch: Callable[[], float], *, deadline: float, max_steps: int
    ) -> Literal["linearizable", "not_linearizable", "unknown"]:
        """Search until the deadline, or for ``max_steps`` more steps.  After "unknown", another call continues."""
        last_step = self.steps + max_steps
        if not self._reached:
            self._push(self.furthest)
        while self._heap:
            if self.steps > last_step or stopwatch() >= deadline:
                return "unknown"
            _, _, _, known_are_done, here = heapq.heappop(self._heap)
            candidates, first_return = self._candidates(here)
            if not candidates:
                return "linearizable"
            if known_are_done:
                self._take_unknown(here, first_return)
                continue
            if first_return > self._furthest_return:
                self.furthest, self._furthest_return = here, first_return
            self._take_known(here, candidates)
        return "not_linearizable"

    # ------------------------------------------------------------------------------------ choosing operations

    def _candidates(self, here: _Configuration) -> tuple[list[int], float]:
        """The completed operations that may come next, and the earliest return among the remaining ones.

        An operation that began after this return must come after the operation that returned.
        """
        found: list[int] = []
        first_return = math.inf
        ahead = here.ahead
        for number in range(here.low, len(self._known)):
            if self._invoked[number] > first_return:
                break
            if not ahead & 1:
                found.append(number)
                first_return = min(first_return, self._returned[number])
            ahead >>= 1
        return found, first_return

    def _unknown_candidates(self, here: _Configuration, first_return: float) -> Iterator[int]:
        for number, operation in enumerate(self._unknown):
            if operation.invoked > first_return:
                return
            twin = self._twins[number]
            if not here.used >> number & 1 and here.used & twin == twin:  # rule 3
                yield number

    def _take_known(self, here: _Configuration, candidates: list[int]) -> None:
        followers: list[_Configuration] = []
        for number in sorted(candidates, key=self._returned.__getitem__):
            follower = self._after_known(here, number)
            if follower is None:
                continue
            if self._only_read[number]:  # rule 4
                self._push(follower)
                return
            followers.append(follower)
        if self._unknown:  # try the unknown operations only when nothing better is left
            self._enqueue(here, score=here.score - _UNKNOWN_COSTS, known_are_done=True)
        # The heap returns the newest of equal ones first. So push the operation that returned first as the last one.
        for follower in reversed(followers):
            self._push(follower)

    def _take_unknown(self, here: _Configuration, first_return: float) -> None:
        for number in self._unknown_candidates(here, first_return):
            follower = self._after_unknown(here, number)
            if follower is not None:
                self._push(follower)

    def _after_known(self, here: _Configuration, number: int) -> _Configuration | None:
        operation = self._known[number]
        state = self._step(here.state, operation, operation.result)
        if state is None:
            return None
        low, ahead = here.low, here.ahead | 1 << (number - here.low)
        ones = (ahead ^ (ahead + 1)).bit_length() - 1  # number of ones at the low end
        is_doomed = self._is_doomed(here, state, ahead)
        return _Configuration(low + ones, ahead >> ones, here.used, state, operation, here, is_doomed)

    def _after_unknown(self, here: _Configuration, number: int) -> _Configuration | None:
        operation = self._unknown[number]
        state = self._step(here.state, operation, UNKNOWN)
        if state is None:
            return None
        is_doomed = self._is_doomed(here, state, here.ahead)
        return _Configuration(here.low, here.ahead, here.used | 1 << number, state, operation, here, is_doomed)

    def _is_doomed(self, here: _Configuration, state: Any, ahead: int) -> bool:
        """Whether this step or an earlier one overwrites a value that is written only once and must still be read.

        The step leads from ``here`` to ``state``.  ``ahead`` is the bitset of linearized operations after this step,
        and still starts at ``here.low``.
        """
        if here.is_doomed or not self._readers or state == here.state:
            return here.is_doomed
        readers = reversed(self._readers.get(here.state, []))
        return any(number >= here.low and not ahead >> (number - here.low) & 1 for number in readers)

    def _step(self, state: Any, operation: Operation, result: Any) -> Any:
        try:
            return self._model.step(state, operation.action, result)
        except Exception as error:
            error.add_note(f"the state was {shortened(state)}, and the operation {operation}")
            raise

    # ------------------------------------------------------------------------------------ remembered configurations

    def _push(self, place: _Configuration) -> None:
        """Queue the search state ``place`` to be explored.

        It is dropped if it cannot lead to the next model state that a result shows, or if a better search state was
        reached before.
        """
        if self._out_of_reach(place) is not None:  # rule 5
            return
        others = self._reached.setdefault((place.low, place.ahead, place.state), [])
        if any(other & ~place.used == 0 for other in others):  # rule 2
            return
        others.append(place.used)
        self.steps += 1
        self._enqueue(place, score=place.score, known_are_done=False)

    def _enqueue(self, place: _Configuration, *, score: int, known_are_done: bool) -> None:
        heapq.heappush(self._heap, (place.is_doomed, -score, -next(self._serial), known_are_done, place))

    def _out_of_reach(self, place: _Configuration) -> Operation | None:
        """The next operation whose result shows the whole state, if ``place`` cannot lead to that state; else None."""
        number = self._next_observed[place.low]
        while number < len(self._known) and place.ahead >> (number - place.low) & 1:
            number = self._next_observed[number + 1]
        if number == len(self._known) or self._model.can_reach(place.state, self._observed[number]):
            return None
        return self._known[number]

    # ------------------------------------------------------------------------------------ the explanation

    def blocked(self) -> list[tuple[Operation, str]]:
        """The operations that could come next where the search got furthest, and why each fails."""
        here = self.furthest
        candidates, first_return = self._candidates(here)
        known = [(self._known[number], self._after_known(here, number)) for number in candidates]
        unknown = [
            (self._unknown[number], self._after_unknown(here, number))
            for number in self._unknown_candidates(here, first_return)
        ]
        return [(operation, self._objection(follower)) for operation, follower in known + unknown]

    def _objection(self, follower: _Configuration | None) -> str:
        if follower is None:
            return "impossible in this state"
        observer = self._out_of_reach(follower)
        if observer is not None:
            return f"the state becomes {shortened(follower.state)}, which does not fit {observer}"
        return f"the state becomes {shortened(follower.state)}, and no further operation fits"


def _twins(unknown: list[Operation]) -> list[int]:
    """For each operation, a bit mask with the position of the previous operation with the same action; 0 if none."""
    latest: dict[Hashable, int] = {}
    twins: list[int] = []
    for number, operation in enumerate(unknown):
        twins.append(latest.get(operation.action, 0))
        latest[operation.action] = 1 << number
    return twins


def _next_places(observed: list[Any]) -> list[int]:
    """For each position in ``observed``, the first position from there on whose item is not None.

    ``len(observed)`` stands for none, and has an entry of its own at the end.
    """
    places = [len(observed)]
    for number in reversed(range(len(observed))):
        places.append(places[-1] if observed[number] is None else number)
    places.reverse()
    return places


def _no_pass(key: Hashable, outcome: Literal["not_linearizable", "unknown"], search: _Search, *, steps: int) -> Verdict:
    """The verdict for a key that is not linearizable or undecided."""
    longest = search.furthest.path()
    state = shortened(search.furthest.state)
    blocked = search.blocked()
    if outcome == "unknown":
        head = f"undecided: key {key!r}, after {steps} steps. Allow more seconds or steps, or check a shorter history."
    else:
        head = f"not linearizable: key {key!r}. No order of its operations explains every result."
    lines = [
        head,
        f"The best order explains {len(longest)} operations and ends in the state {state}:",
    ]
    lines += [f"  ... {len(longest) - _LINES_SHOWN} more"] if len(longest) > _LINES_SHOWN else []
    lines += [f"  {operation}" for operation in longest[-_LINES_SHOWN:]]
    lines += ["One of these operations would have to be next:"]
    lines += [f"  {operation}: {objection}" for operation, objection in blocked[:_LINES_SHOWN]]
    lines += [f"  ... {len(blocked) - _LINES_SHOWN} more"] if len(blocked) > _LINES_SHOWN else []
    return Verdict(outcome, steps, "\n".join(lines), key, longest, tuple(operation for operation, _ in blocked))
