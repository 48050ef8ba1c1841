"""Mistakes of a leader that runs commands before it logs them: ``python -m tests.sqlite.ledger --mutant``.

``test_evaluation.py`` names the test that catches each.
"""

from tests.swarm.mutants.mutant import Mutant, patches, replaced, replaces, returning, wraps
from trio_raft._calls.session_table import SessionForecast
from trio_raft._server import leader_jobs, services
from trio_raft._server.applying import fetching
from trio_raft._server.evaluation.batch import BatchRun
from trio_raft._server.evaluation.stalls import StallWatch
from trio_raft._server.evaluation.suspects import Suspects
from trio_raft._server.evaluation.task import EvaluationTask
from trio_raft._server.raft.core.leadership import Leadership
from trio_raft._server.raft.elections import transfer
from trio_raft._server.raft.membership import pause_mark
from trio_raft._sqlite.evaluator import DatabaseEvaluator
from trio_raft._sqlite.writer import Writer


async def wait_for_nothing(*_, **__):
    pass


@replaces("batch-on-unapplied-log", "L1", EvaluationTask, "_is_log_applied")
def take_for_applied(_task):
    """a batch runs although the one before it is not applied yet"""
    return True


@wraps("void-batch-adopted", "L2", DatabaseEvaluator, "adopt")
def keep_any_writes(adopt, evaluator, first, count, term):
    """a deposed leader keeps the writes of its batch, although another leader's entries have replaced it"""
    writer = evaluator._writer
    if evaluator._appended is not None and evaluator._appended[2] != term:
        writer.adopt_dry_run()
    return adopt(evaluator, first, count, term)


@patches("entry-voids-batch", "L3")
def append_at_once():
    """a job's entry is appended while a batch runs"""

    async def append(server, leadership):
        server.append_no_op(leadership)
        await server.change_lot.park()

    async def go_on(_server, _leadership):
        pass

    return [replaced(leader_jobs, "wait_for_batch", append), replaced(leader_jobs, "wait_for_earlier_commands", go_on)]


@replaces("lost-batch-not-mended", "L3", Writer, "mend_dry_run")
def go_on_without_earlier_writes(_writer):
    """after ``or rollback``, the batch's next command misses what the earlier ones have written"""


@wraps("copy-runs-again", "L4", SessionForecast, "is_new")
def take_for_new(is_new, forecast, command_id, time):
    """the leader runs each copy of a session's command"""
    return is_new(forecast, command_id, time) or command_id.sequence > 0


@patches("group-applied-in-pieces", "L5")
def ignore_groups():
    """a member applies the entries of a group as they are committed"""
    return [replaced(fetching, "is_continued", returning(False))]


@patches("accepted-commands-dropped", "L6")
def drain_nothing():
    """a close, a pause and a transfer do not wait for the accepted commands"""
    return [replaced(module, "log_accepted", wait_for_nothing) for module in (services, pause_mark, transfer)]


@replaces("running-command-not-noted", "L7", Suspects, "note_running")
def note_nothing(_suspects, _command_id):
    """a member runs a command again during which it has died"""


@replaces("reads-before-expiry", "L8", Leadership, "serves_reads")
def serve_at_once(leadership, commit_index):
    """a new leader answers reads before it has run an expiry that is due"""
    return commit_index >= leadership.no_op_index


@wraps("expiry-apart-from-command", "L8", BatchRun, "_add")
def continue_nothing(add, batch, command, data, name, effects, *, checksum=0, is_continued=False):
    """a command may be applied without the expiry that it has made due"""
    add(batch, command, data, name, effects, checksum=checksum)


@replaces("stalled-batch-excused", "E13", StallWatch, "_is_only_slow")
async def excuse(_watch, *, within):
    """a leader whose disk hangs takes its batch for slow"""
    return True


EVALUATION_MUTANTS = {each.name: each for each in globals().values() if isinstance(each, Mutant)}
