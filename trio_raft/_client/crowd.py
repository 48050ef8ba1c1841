"""Taking turns with the other clients of a member.

Whatever makes one client move makes all of them move, and just when the members need their CPU time for an election.
So members say how many clients they have, and a client of a crowd waits for a random time that grows with that number.

A dial that times out at a slow member has cost it CPU time for nothing, and a crowd that repeats such dials keeps it
slow.  So a crowd backs off further from that member.  Dials that are refused or lost cost nothing, and go on as usual.

A lone node that has only gone silent is not avoided.  If it was frozen, its leases run out soon after it thaws, and no
other member can renew them.  A closed connection or a refused dial shows that it restarts instead.

An idle crowd costs its cluster two things: the work for each connection, and a round of replication for each renewal of
a lease.  So its clients stay with the members that they first reached, and renew at the same moments.
"""

from collections.abc import Callable

from trio_raft._runtime.environment import Environment
from trio_raft._settings.config import Config

FEW = 50
"""So many clients do not wait for each other."""

PLAIN_SHARE, TLS_SHARE, LONGEST_SPREAD = 0.003, 0.006, 3.0
"""In heartbeat timeouts.  A client's share is about the CPU time that its arrival costs a member."""

SPARE_SHARE = 0.5
"""Of the spread, for a client that has a spare connection (``spare.py``).  Its arrival needs no handshake."""

ELECTION = 0.4
"""Heartbeat timeouts that a crowd waits first when it has lost the leader.  Candidates dial, too, and would queue
behind it."""

FIRST_BACKOFF, LONGEST_BACKOFF = 6.0, 24.0
"""Heartbeat timeouts for which a crowd avoids a slow member.  With the wait for its turn, a client is back in 30."""

BALANCER_DIALS = 3
"""So many slow dials in a row do not count against a load balancer: the next one may lead to another member."""

SLOW_GREETING = 0.2
"""Of ``dial_timeout``, which is meant to be at least five round trips."""

RELIEF_GREETINGS, LONGEST_RELIEF = 20, 10.0
"""A crowd asks slow members for a leader once in so many greetings, or else in so many heartbeat timeouts."""

BUSY_CALLS, BUSY_WINDOW = 20, 2.0
"""A client that makes so many calls within so many heartbeat timeouts is worth a place at the leader."""

TICK = 0.2
"""Seconds between the moments at which a crowd renews."""


class Crowd:
    """How many clients are likely to do the same as this one, at the same moment."""

    def __init__(self, config: Config, environment: Environment) -> None:
        self._timeouts, self._environment = config.timeouts, environment
        self._uses_tls = config.tls is not None
        self._share = TLS_SHARE if self._uses_tls else PLAIN_SHARE
        self._size, self._counted_at = 0, environment.clock.now()
        self._backoff = FIRST_BACKOFF
        """The most heartbeat timeouts for which the next slow member is avoided."""
        self._slow_dials = 0
        """Since the last one that was answered."""
        self._greeting_seconds = 0.0
        self._greeted_at = 0.0
        self._avoided_until: dict[str, float] = {}
        """By address."""
        self._awaits_thaw = False
        """Has a lone node gone silent, with no sign of a restart?"""

    def note(self, clients: int) -> None:
        """A member has so many.  A smaller number counts only later: the others may still be on their way to it."""
        now = self._environment.clock.now()
        if clients >= self._size or now > self._counted_at + self._timeouts.replication_stall_timeout:
            self._size, self._counted_at = clients, now

    def note_lost_member(self, *, is_lone: bool, went_silent: bool) -> None:
        self._awaits_thaw = is_lone and went_silent

    def note_refused_dial(self) -> None:
        self._awaits_thaw = False

    def note_slow_dial(self, address: str, *, may_be_balancer: bool) -> None:
        """The member has accepted a connection, but has not answered in time."""
        if self._size <= FEW or self._awaits_thaw:
            return
        now = self._environment.clock.now()
        self._counted_at = now  # The others cannot get through either, so the members count too few.
        self._slow_dials += 1
        if may_be_balancer and self._slow_dials <= BALANCER_DIALS:
            return
        longest = self._backoff * self._timeouts.heartbeat_timeout
        self._avoided_until = {each: until for each, until in self._avoided_until.items() if until > now}
        self._avoided_until[address] = now + longest * self._environment.random.uniform(0.25, 1)
        self._backoff = min(2 * self._backoff, LONGEST_BACKOFF)

    def note_answered_dial(self, greeting_seconds: float) -> None:
        self._greeting_seconds = greeting_seconds
        self._greeted_at = self._environment.clock.now()
        self._backoff = FIRST_BACKOFF
        self._slow_dials = 0
        self._avoided_until.clear()

    def draw_relief(self) -> float:
        """Seconds between probes for a leader, if a member has just been slow.  More probes would keep it slow."""
        longest = LONGEST_RELIEF * self._timeouts.heartbeat_timeout
        is_recent = self._environment.clock.now() < self._greeted_at + longest
        is_slow = self._greeting_seconds > SLOW_GREETING * self._timeouts.dial_timeout
        if self._size > FEW and is_recent and is_slow:
            return min(RELIEF_GREETINGS * self._greeting_seconds, longest) * self._environment.random.uniform(0.5, 1.5)
        return 0.0

    def avoids(self, address: str) -> bool:
        """Is it too early to dial there again?"""
        return address in self._avoided_until and self._environment.clock.now() < self._avoided_until[address]

    @property
    def spread(self) -> float:
        """Seconds that a member needs to receive the crowd."""
        return min(max(self._size - FEW, 0) * self._share, LONGEST_SPREAD) * self._timeouts.heartbeat_timeout

    @property
    def keeps_spares(self) -> bool:
        """Without TLS, a handshake is only a small part of an arrival."""
        return self._uses_tls

    def draw_pause_for_spare(self, *, has_moved: bool) -> float:
        """Seconds until a client dials its spare.  After a move, those that no member serves yet go first.

        With the defaults, that is at most 3 s, or in the largest crowds 6 to 15 s after a move.
        """
        return 2 * self.spread + 3 * self.draw_pause() if has_moved else self.draw_pause()

    def since_tick(self, ahead: float) -> float:
        """Seconds since the last tick, at so many seconds from now.  Wall clocks that differ cost only more rounds."""
        return (self._environment.clock.wall_time() + ahead) % TICK

    async def wait_until_busy(self, calls: Callable[[], int]) -> None:
        """``calls``: how many the client has made so far."""
        while True:
            before = calls()
            await self._environment.clock.sleep(BUSY_WINDOW * self._timeouts.heartbeat_timeout)
            if calls() - before >= BUSY_CALLS:
                return

    @property
    def head_start(self) -> float:
        """Seconds that the members get for an election."""
        return min(ELECTION * self._timeouts.heartbeat_timeout, self.spread)

    def draw_pause(self, failed_for: float = 0.0) -> float:
        """A random part of the spread.  ``failed_for``: the seconds in which all members were just tried in vain.

        If no member has told a number yet, slow failures are the only sign of a crowd.  Without a random pause, those
        who have timed out together would come back together.
        """
        spread = self.spread if self._size else min(failed_for, self._timeouts.retry_backoff_cap)
        return spread * self._environment.random.random() if spread > self._timeouts.retry_backoff else 0.0
