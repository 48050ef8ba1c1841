"""The election timer decides when a follower that hears no leader becomes a candidate (paper 5.2, E9).

Three things follow from when a leader was last heard:

* the *election timeout*: after a random time of silence, a follower campaigns;
* *leader stickiness*: for ``heartbeat_timeout`` after a message from the leader, a server votes for no other.  A
  restarted server has forgotten whom it heard, so for the same time after its start it votes for no other server (E12);
* *fast failover*: once the failure detector has proved that the leader is gone, the follower does not wait for the full
  timeout, and may vote at once.  It waits only a short random delay, so that not all followers start together.

In a fast failover, these delays must differ by more than a vote request takes, or the followers split the votes.  The
failure detector has just measured a round trip, so the first delay is drawn from a few times as much, or from
``failover_delay`` if that is more.  After each split vote the range doubles.  A server that sees another candidate one
term ahead waits one heartbeat interval, so that the other candidate can win.

A fast failover ends when a leader is heard, and after ``heartbeat_timeout`` in any case.  A cluster without a leader by
then has another problem, and elections in quick succession would make it worse.

A leader that serves lease reads asks for a *promise* with its heartbeats (Q2, ``reads/lease.py``).  For
``heartbeat_timeout``, this server then votes for nobody, not even for itself, and not even if the leader is proved to
be gone.

A leader sends no heartbeats while a call blocks its event loop.  So the shortest timeout is longer than
``heartbeat_timeout`` by ``LATE_HEARTBEATS``: a leader that was blocked for all of ``heartbeat_timeout`` is still heard
before any follower campaigns (K1).

House rule: only this module sets the deadline.  Callers report events: leader heard, leader lost, vote granted.
"""

import math

from trio_raft._runtime.environment import Environment, draw_below, draw_interval
from trio_raft._settings.config import Timeouts
from trio_raft._types.entry import Term

ROUND_TRIPS = 4
"""Round trips of a vote request: connect, handshake, pre-vote, vote."""

LATE_HEARTBEATS = 2
"""The longest expected gap between two heartbeats, in heartbeat intervals."""


class ElectionTimer:
    """The timer turns what this server hears of leaders into two times: when it may vote, and when it campaigns."""

    def __init__(self, environment: Environment, timeouts: Timeouts, *, restarted: bool = False) -> None:
        """Start the timer.  If ``restarted``, assume that the previous process heard a leader that is still alive."""
        self._environment = environment
        self._timeouts = timeouts
        self._shortest = timeouts.heartbeat_timeout + LATE_HEARTBEATS * timeouts.heartbeat_interval
        """The shortest time of silence before an election.  The longest is 2 × ``heartbeat_timeout`` (E9)."""
        self._range = 2 * timeouts.heartbeat_timeout - self._shortest
        self.last_contact = -math.inf
        """When a leader was last heard.  Minus infinity if none was heard since the start, or since this server led."""
        self.gone = ""
        """Why the last leader is known to be gone, in words.  Empty if it is not known to be gone."""
        self.election_deadline = 0.0
        """When a follower that hears no leader becomes a candidate.  ``follow`` sleeps until then and looks again, so
        nobody has to wake it when the deadline changes."""
        self.silent_until = self._now() + timeouts.heartbeat_timeout if restarted else -math.inf
        """The time until which a restarted server refuses votes, unless it learns more about the leader (E12)."""
        self._promised_until = self.silent_until
        """The time until which this server has promised not to vote, so that a leader may serve lease reads.

        After a restart, the server assumes that its previous process had just made such a promise.
        """
        self._promised_in = Term(0)
        """The term in which this server last promised a leader not to vote, for the sake of lease reads."""
        self._failover_ends = -math.inf
        self._spread = timeouts.failover_delay
        """The longest random delay before campaigning, in seconds, once the leader is proved to be gone."""
        self.head_start = 0.0
        """Seconds that a founder has already listened for a leader.  They count towards the next timeout."""
        self.restart()

    def leader_heard(self) -> None:
        """Restart the timer, because a message from the leader arrived.  Called for every message, so it is cheap."""
        self.last_contact = now = self._environment.clock.now()
        self.gone = ""
        self.election_deadline = now + self._shortest + draw_below(self._environment, self._range)

    def promise(self, term: Term, *, wanted: bool) -> float:
        """If ``wanted``, promise the leader of ``term`` not to vote.  Returns for how many seconds; 0 if unwanted."""
        if wanted:
            self._promised_in, self._promised_until = term, self._now() + self._timeouts.heartbeat_timeout
            return float(self._timeouts.heartbeat_timeout)  # The leader refuses an integer.
        if term != self._promised_in:
            # This leader has never asked for a promise.  Those to earlier leaders ended before it was elected.
            self._promised_until = -math.inf
        return 0.0

    def leader_lost(self, reason: str, *, took: float) -> None:
        """Shorten the election timeout, because the leader is proved to be gone.

        ``took`` is how many seconds the proof took: one dial and its answer.
        """
        self.gone = reason
        # Whoever led before the start has been replaced by this leader, or is the same.
        self.silent_until = -math.inf
        self._spread = self._timeouts.failover_delay
        self._widen(ROUND_TRIPS * took)
        self._failover_ends = self._now() + self._timeouts.heartbeat_timeout
        self.restart()

    def vote_granted(self) -> None:
        """Restart the timer after granting a vote, to give the candidate time to win."""
        self._wait_full_timeout()

    def may_not_campaign(self) -> None:
        """The timer has expired, but this server may not campaign: look again after a full timeout.

        With the short delays of a fast failover, a learner would do nothing else until a leader is elected.
        """
        self._wait_full_timeout()

    def newer_term_seen(self) -> None:
        """Postpone the next campaign, because another candidate is one term ahead and may be about to win."""
        if self.in_fast_failover():
            self.election_deadline = self._now() + draw_interval(self._environment, self._timeouts.heartbeat_interval)
        else:
            self._wait_full_timeout()

    def votes_split(self) -> None:
        """Double the range of the random election delay, after a split vote in a fast failover."""
        self._widen(2 * self._spread)

    def elected(self) -> None:
        """Forget the previous leader now that this server leads, so that it may vote at once if it steps down."""
        self.gone = ""
        self.last_contact = self.silent_until = self._promised_until = -math.inf

    def leader_resigned(self) -> None:
        """Stop refusing votes for the last leader's sake, because it has asked another server to take over."""
        self.last_contact = self.silent_until = self._promised_until = -math.inf

    def let_others_go_first(self) -> None:
        """After giving up the leadership, delay this server's next campaign until all other timers have expired."""
        self._wait_full_timeout()
        self.election_deadline += 2 * self._timeouts.heartbeat_timeout

    def restart(self) -> None:
        """Restart the timer with a new random election timeout."""
        if self.in_fast_failover():
            self.election_deadline = max(self._now(), self._promised_until) + self.draw_delay()
        else:
            self._wait_full_timeout()
        self.election_deadline -= self.head_start
        self.head_start = 0.0

    def draw_delay(self) -> float:
        """Random seconds between two steps of a fast failover, so that followers do not act at the same moment."""
        return draw_below(self._environment, self._spread)

    def in_fast_failover(self) -> bool:
        """Was the leader proved to be gone within the last ``heartbeat_timeout``?"""
        return bool(self.gone) and self._now() < self._failover_ends

    def leader_is_fresh(self) -> bool:
        """Was a leader heard within ``heartbeat_timeout``, perhaps before a restart, that may still lead?"""
        now = self._now()
        heard = not self.leader_is_silent()
        return now < self._promised_until or (not self.gone and (heard or now < self.silent_until))

    def leader_is_silent(self) -> bool:
        """Was no leader heard for ``heartbeat_timeout``?"""
        return self._now() - self.last_contact >= self._timeouts.heartbeat_timeout

    def _wait_full_timeout(self) -> None:
        self.election_deadline = self._now() + self._shortest + draw_below(self._environment, self._range)

    def _widen(self, spread: float) -> None:
        self._spread = min(max(self._spread, spread), self._timeouts.heartbeat_timeout)

    def _now(self) -> float:
        return self._environment.clock.now()
