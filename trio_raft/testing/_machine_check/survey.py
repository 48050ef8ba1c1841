"""After the first exception that would stop a node, ``check_machine`` looks for the others.

House rule: a command that has failed is left out, as if the operator had rejected it.  A new machine gets the commands
before it, because it may have left half of its changes.  So no finding is a consequence of an earlier one.
"""

from collections.abc import Iterator

from trio_raft.testing._machine_check.replica import Replicas
from trio_raft.testing._machine_check.stops import APPLY, SWITCH, Stop

MOST_STOPS = 10
"""So many are reported.  Each costs a run of the commands."""


def stops_in(replicas: Replicas) -> Iterator[Stop]:
    """Those of one timeline, in the order of the log.  Raises Interrupted."""
    left_out: set[int] = set()
    expires = True
    while stop := _first_stop(replicas, left_out, expires=expires):
        yield stop
        if stop.call.method == APPLY:
            left_out.add(stop.call.index)
        elif stop.call.method != SWITCH and expires:
            expires = False  # It would fail again at each command.
        else:
            return


def _first_stop(replicas: Replicas, left_out: set[int], *, expires: bool) -> Stop | None:
    replica = replicas.new()
    replica.expires = expires
    steps = replicas.timeline.steps
    for index, step in enumerate(steps, start=1):
        if index not in left_out and (stop := replica.apply(index, step).stop):
            return stop
    return replica.let_all_expire(len(steps)) if expires else None


def is_same(one: Stop, other: Stop) -> bool:
    """Each timeline finds it again.  One mistake in a hook is one finding, whatever command it follows."""
    is_same_step = one.call.method != APPLY or one.call.step == other.call.step
    return is_same_step and (one.call.method, one.place) == (other.call.method, other.place)
