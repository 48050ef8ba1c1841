"""Faults that could end a lease early, because they disturb log time."""

from trio_raft.testing._faults.nemesis import FaultFunction, Nemesis

LONGEST_SECONDS = 2.5
"""How long one of these faults lasts, at most."""

DATE_ERRORS = (-600.0, -20.0, -3.0, 3.0, 20.0, 600.0)
"""Seconds by which a wandering date is ahead, at most."""


async def wandering_dates(nemesis: Nemesis) -> None:
    """The dates of some members, perhaps of all, go wrong in one step or in several, and are corrected."""
    cluster, random = nemesis.cluster, nemesis.random
    victims = nemesis.sample(cluster.ids, random.randint(1, len(cluster.ids)))
    error, steps, seconds = random.choice(DATE_ERRORS), random.choice((1, 10)), random.uniform(0.1, LONGEST_SECONDS)
    nemesis.record("wandering dates", f"{', '.join(victims)} get {error} s ahead in {steps} steps")
    for step in range(1, steps + 1):
        for victim in victims:
            cluster.set_date(victim, error * step / steps)
        await nemesis.wait(seconds / steps)
    for victim in victims:
        cluster.set_date(victim, 0.0)


async def pause_all(nemesis: Nemesis) -> None:
    """All processes are stopped together, as on one frozen host.  So the leader may still lead afterwards."""
    victims, seconds = nemesis.free(), nemesis.random.uniform(1.0, LONGEST_SECONDS)
    if victims:
        with nemesis.reserve(*victims):
            nemesis.record("pause all", f"{', '.join(victims)} for {seconds:.2f} s")
            nemesis.cluster.pause(*victims)
            await nemesis.wait(seconds)
            nemesis.cluster.resume(*victims)


CLOCK_FAULTS: dict[str, FaultFunction] = {"wandering dates": wandering_dates, "pause all": pause_all}
