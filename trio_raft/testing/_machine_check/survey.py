"""After the first exception that would stop a node, ``check_machine`` looks for the others.

House rule: a command that has failed is left out, as if the operator had rejected it.  A new machine gets the commands
before it, because it may have left half of its changes.  So no finding is a consequence of an earlier one.
"""

from trio_raft.testing._machine_check.replica import Replicas
from trio_raft.testing._machine_check.stops import APPLY, SWITCH, Stop
from trio_raft.testing._machine_check.timelines import Step

MAX_STOPS = 10
"""The most node-stopping failures that one check reports.  Finding each costs a run of the commands."""


def find_further_stops(replicas: Replicas, stops: list[Stop]) -> None:
    """Rerun the log, and append each further failure that would stop a node to ``stops``.

    Ends once there are more than a report shows.  Raises Interrupted.
    """
    expires = True
    while len(stops) <= MAX_STOPS:
        left_out = {each.call.step for each in stops if each.call.method == APPLY}
        stop = _first_stop(replicas, left_out, expires=expires)
        if stop is None:
            return
        if stop.call.method == APPLY:
            stops.append(stop)
            continue
        # One mistake in a hook is one finding, whatever command it follows.
        if not any((each.call.method, each.place) == (stop.call.method, stop.place) for each in stops):
            stops.append(stop)
        if stop.call.method == SWITCH or not expires:
            return
        expires = False  # The expiry hook would fail again at each command.


def _first_stop(replicas: Replicas, left_out: set[Step], *, expires: bool) -> Stop | None:
    replica = replicas.new()
    replica.expires = expires
    steps = replicas.timeline.steps
    for index, step in enumerate(steps, start=1):
        if step not in left_out and (stop := replica.apply(index, step).stop):
            return stop
    return replica.let_all_expire(len(steps)) if expires else None
