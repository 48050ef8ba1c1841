"""Mistakes in the choice of a database's build: ``python -m tests.simulation.careless_deploys --mutant``.

``test_rollout.py`` and ``test_careless_deploys.py`` name the test that catches each.
"""

from tests.swarm.mutants.mutant import Mutant, replaces, wraps
from trio_raft._server.rollout.last_start import LastStartFile
from trio_raft._server.rollout.rollout import Rollout
from trio_raft._sqlite import database
from trio_raft._sqlite.migrations.additions import Obstacle
from trio_raft._types.messages import ChangedStart


@wraps("missed-member-deploys", "D1", LastStartFile, "load")
async def take_for_changed(load, file, last_index):
    """each start counts as a deploy, also one with unchanged code"""
    await load(file, last_index)
    return ChangedStart("another", last_index, file._environment.clock.wall_time())


@wraps("stand-in-keeps-lead", "D2", Rollout, "successors")
def hand_over_only_to_deploys(successors, rollout, leadership):
    """a leader with other code does not give the leadership back to the build in force"""
    return [each for each in successors(rollout, leadership) if leadership.followers[each].build_offer.start]


@replaces("edit-before-conversion", "D3", Rollout, "withholds")
def withhold_nothing(_rollout, _method):
    """a leader runs its edited commands although its conversion has yet to run"""
    return False


@replaces("conversion-taken-for-addition", "D4", database, "obstacle_in")
def find_no_obstacle(_empty, _scripts, _numbers):
    """a script that converts rows runs at once, beside the earlier code"""
    return Obstacle()


ROLLOUT_MUTANTS = {each.name: each for each in globals().values() if isinstance(each, Mutant)}
