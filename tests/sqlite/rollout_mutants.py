"""Mistakes in the choice of a database's build: ``python -m tests.simulation.careless_deploys --mutant``."""

from tests.swarm.mutants.mutant import Mutant, replaces, wraps
from trio_raft._server.rollout.last_start import LastStartFile
from trio_raft._server.rollout.rollout import Rollout
from trio_raft._types.messages import ChangedStart


@wraps("missed-member-deploys", "D1", LastStartFile, "load")
async def take_for_changed(load, file, last_index):
    """each start counts as a deploy, also one with unchanged code"""
    await load(file, last_index)
    return ChangedStart("another", last_index, file._environment.clock.wall_time())


@replaces("edit-before-conversion", "D3", Rollout, "withholds")
def withhold_nothing(_rollout, _method):
    """a leader runs its edited commands although its conversion has yet to run"""
    return False


ROLLOUT_MUTANTS = {each.name: each for each in globals().values() if isinstance(each, Mutant)}
