"""Runs a program on nodes, which may be disturbed between its calls.

A run returns the lines of its ``Record``.  Trouble of a member is an observation too, so it makes a difference.
"""

import functools
import itertools
import logging
import math
from contextlib import contextmanager

import trio

import trio_raft
from tests.corpus import plain
from tests.corpus.members import open_members
from tests.corpus.program import Record, Script, follow, note_updates
from trio_raft import testing

RUN_SECONDS = 300
"""Virtual, like the next."""

RECORDING_SECONDS = 3
"""By then, a node has stored what it needs to check a replay."""

TROUBLE = ("the run ", "a node logs ")
"""How the lines begin that ``recorded`` adds."""


def recorded(scenario):
    """Makes a run of ``async def scenario(program, record, *arguments)``."""

    async def bounded(program, record, *arguments):
        with trio.move_on_after(RUN_SECONDS) as timeout:
            await scenario(program, record, *arguments)
        if timeout.cancelled_caught:
            record.add("the run does not end")

    @functools.wraps(scenario)
    def run(program, *arguments):
        record = Record()
        log = ErrorLog()
        try:
            with log.listening():
                testing.run(bounded, program, record, *arguments, seed=0)
        except* Exception as errors:
            error = errors
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            record.add(f"the run ends with {type(error).__name__}: {error}")
        if log.messages:
            record.add(f"a node logs the error: {log.messages[0]}")
        return record.lines

    return run


class ErrorLog(logging.Handler):
    """A cluster hides some trouble from the program: a member whose replay is refused takes the leader's state."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.messages = []

    def emit(self, record):
        self.messages.append(record.getMessage())

    @contextmanager
    def listening(self):
        logger = logging.getLogger("trio_raft")
        logger.addHandler(self)
        try:
            yield
        finally:
            logger.removeHandler(self)


@functools.cache
@recorded
async def undisturbed(program, record):
    async with open_members(program.MACHINE, "n1") as members:
        await play(program, program.use, members, record)


@recorded
async def with_closes(program, record):
    """The node is closed after each command, so every state passes through a snapshot."""
    async with open_members(program.MACHINE, "n1") as members:

        async def disturb(_, call):
            if isinstance(call, trio_raft.Command):
                await members.restart("n1", members.close)

        await play(program, program.use, members, record, after_each=disturb)


@recorded
async def with_kills(program, record):
    """The node replays its whole log halfway and at the end, and checks the replay against what it had stored."""
    [half] = dividing_calls(program, parts=2)
    async with open_members(program.MACHINE, "n1") as members:

        async def kill():
            await trio.sleep(RECORDING_SECONDS)
            await members.restart("n1", members.kill)

        async def disturb(number, _):
            if number == half:
                await kill()

        await play(program, program.use, members, record, after_each=disturb)
        await kill()
        await verify(members, record)


@recorded
async def with_a_snapshot(program, record):
    """The node restores a snapshot and replays the calls after it, which a close never leaves."""
    snapshot, kill = dividing_calls(program, parts=3)
    async with open_members(program.MACHINE, "n1") as members:

        async def disturb(number, _):
            if number == snapshot:
                await members.nodes["n1"].snapshot()
            if number == kill:
                await trio.sleep(RECORDING_SECONDS)
                await members.restart("n1", members.kill)

        await play(program, program.use, members, record, after_each=disturb)


@recorded
async def on_new_members(program, record):
    """The cluster grows from one member to three.  Each new one gets a snapshot, and then the calls."""
    joins = dividing_calls(program, parts=3)
    async with open_members(program.MACHINE, "n1") as members:

        async def disturb(number, _):
            if number in joins:
                name = f"n{len(members.nodes) + 1}"
                await members.nodes["n1"].snapshot()
                await members.start(name)
                await members.nodes["n1"].add_member(name, f"{name}:1")

        await play(program, program.use, members, record, after_each=disturb)
        await verify(members, record)


@recorded
async def through_a_rolling_deploy(program, record):
    """What a deploy and ``use_next`` observe.  One new member replays its log, and two restore a snapshot."""
    async with open_members(program.MACHINE, "n1", "n2", "n3") as members:
        await play(program, program.use, members, Record())
        await trio.sleep(RECORDING_SECONDS)
        members.machine_class = program.NEXT
        await members.restart("n1", members.kill)
        await play_in_turns(program, members, ["n1", "n2"], record)
        await members.restart("n2", members.close)
        await play_in_turns(program, members, ["n3", "n2"], record)
        await verify(members, record)
        await members.restart("n3", members.close)
        await play(program, program.use_next, members, record)
        await verify(members, record)


@functools.cache
@recorded
async def in_both_versions(program, record):
    """The run that each release makes: on one node, which is closed only for the second version."""
    async with open_members(program.MACHINE, "n1") as members:
        await play(program, program.use, members, record)
        if hasattr(program, "NEXT"):
            members.machine_class = program.NEXT
            await members.restart("n1", members.close)
            await play(program, program.use_next, members, record)


def dividing_calls(program, *, parts):
    """The numbers of the calls that divide ``use`` into so many parts."""
    calls = plain.count_calls(program)
    return [math.ceil(calls * part / parts) for part in range(1, parts)]


async def play(program, use, members, record, after_each=None):
    """The member that has started last gets each call.  ``after_each`` gets the call's number, and the call."""
    node = await wait_ready(members)
    followed = node.last_applied
    script = Script(use, record)
    for number, call in enumerate(script, 1):
        name = members.newest
        await make_call(program, script, call, members.nodes[name], record)
        if after_each is not None:
            await after_each(number, call)
            await wait_ready(members)
        if hasattr(program, "follow"):
            followed = await read_feed(program, members.nodes[name], followed, record)


async def play_in_turns(program, members, names, record):
    """``use`` during a deploy.  These members take turns, and each makes its call with its own class."""
    for node in members.nodes.values():
        await node.wait_leader()
        await node.read_index()
    script = Script(program.use, record, is_in_deploy=True)
    for call, name in zip(script, itertools.cycle(names)):
        node = members.nodes[name]
        await make_call(program, script, in_class_of(node, call), node, record)


def in_class_of(node, call):
    return getattr(type(node.machine), type(call).__name__)(**vars(call))


async def make_call(program, script, call, node, record):
    if not hasattr(program, "SUBSCRIPTION") or isinstance(call, trio_raft.Query):
        script.answer(await outcome_of(call, node))
        return
    query, *topics = program.SUBSCRIPTION
    async with node.subscribe(in_class_of(node, query), *topics) as updates:
        await anext(updates)  # The state before the call.
        script.answer(await outcome_of(call, node))
        with trio.move_on_after(0.01):
            async for update in updates:
                note_updates([update], record)


async def wait_ready(members):
    """Wait until the member that has started last serves, in the version of its class."""
    node = members.nodes[members.newest]
    await node.wait_leader()
    await node.wait_for(lambda _: node.machine.state_version == members.machine_class.state_version)
    return node


async def outcome_of(call, node):
    send = node.propose if isinstance(call, trio_raft.Command) else node.query
    try:
        return await send(call)
    except Exception as error:
        return error


async def read_feed(program, node, after, record):
    """Returns the index after which the next change comes."""
    with trio.move_on_after(0.01):
        async for change in node.changes(after=after):
            follow(program, change, record)
    return node.last_applied


async def verify(members, record):
    """Note members whose states differ, or cannot be hashed or saved."""
    for node in members.nodes.values():
        await node.wait_leader()
        await node.read_index()
    verification = await node.verify()
    if verification.diverged:
        record.add(f"these members differ: {', '.join(verification.diverged)}")
    if not verification.digests:
        record.add("no member has a digest")
    for problem in verification.problems:
        record.add(f"a member has the problem {problem}")
