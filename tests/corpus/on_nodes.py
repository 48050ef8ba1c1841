"""Runs a program on nodes, which may be disturbed between its calls.

A run returns the lines of its ``Record``.  Trouble of a member is an observation too, so it makes a difference.
"""

import functools

import trio

import trio_raft
from tests.corpus.members import open_members
from tests.corpus.program import Record, Script, follow
from trio_raft import testing

RUN_SECONDS = 120
"""Virtual, like the next."""

RECORDING_SECONDS = 3
"""By then, a node has stored what it needs to check a replay."""


def recorded(scenario):
    """Makes a run of ``async def scenario(program, record)``."""

    async def bounded(program, record):
        with trio.move_on_after(RUN_SECONDS) as timeout:
            await scenario(program, record)
        if timeout.cancelled_caught:
            record.add("the run does not end")

    @functools.wraps(scenario)
    def run(program):
        record = Record()
        try:
            testing.run(bounded, program, record, seed=0)
        except* Exception as errors:
            error = errors
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            record.add(f"the run ends with {type(error).__name__}: {error}")
        return record.lines

    return run


@recorded
async def undisturbed(program, record):
    async with open_members(program.MACHINE, "n1") as members:
        await play(program, program.use, members, record)


@recorded
async def with_closes(program, record):
    async with open_members(program.MACHINE, "n1") as members:

        async def restart(_):
            await members.close("n1")
            await members.start("n1")

        await play(program, program.use, members, record, after_each=restart)


@recorded
async def with_kills(program, record):
    async with open_members(program.MACHINE, "n1") as members:

        async def restart(_):
            await members.kill("n1")
            await members.start("n1")

        await play(program, program.use, members, record, after_each=restart)
        await trio.sleep(RECORDING_SECONDS)
        await restart(None)
        await members.nodes["n1"].read_index()


@recorded
async def with_snapshots(program, record):
    """Every other restart has a call to replay after its snapshot, which a close never leaves."""
    async with open_members(program.MACHINE, "n1") as members:

        async def restart(calls):
            if calls % 2:
                await members.nodes["n1"].snapshot()
            await members.kill("n1")
            await members.start("n1")

        await play(program, program.use, members, record, after_each=restart)


@recorded
async def on_new_members(program, record):
    """The cluster grows from one member to three, and the newest gets the calls."""
    joins = {2: "n2", 6: "n3"}
    async with open_members(program.MACHINE, "n1") as members:

        async def add(name):
            await members.nodes["n1"].snapshot()
            await members.start(name)
            await members.nodes["n1"].add_member(name, f"{name}:1")

        async def grow(calls):
            if calls in joins:
                await add(joins[calls])

        await play(program, program.use, members, record, after_each=grow)
        await add(f"n{len(members.nodes) + 1}")
        await verify(members, record)


@recorded
async def through_deploy(program, record):
    """What ``use_next`` observes after a rolling deploy.  One member is killed for it, and the others are closed."""
    async with open_members(program.MACHINE, "n1", "n2", "n3") as members:
        await play(program, program.use, members, Record())
        await trio.sleep(RECORDING_SECONDS)
        members.machine_class = program.NEXT
        for name, stop in ("n1", members.close), ("n2", members.kill), ("n3", members.close):
            await stop(name)
            await members.start(name)
            await verify(members, record)
        await play(program, program.use_next, members, record)
        await verify(members, record)


async def play(program, use, members, record, after_each=None):
    """The member that has started last gets each call.  ``after_each`` gets the number of calls so far."""
    node = await wait_ready(members)
    followed = node.last_applied
    script = Script(use, record)
    for calls, call in enumerate(script, 1):
        name = list(members.nodes)[-1]
        script.answer(await outcome_of(call, members.nodes[name]))
        if after_each is not None:
            await after_each(calls)
            await wait_ready(members)
        if hasattr(program, "follow"):
            followed = await read_feed(program, members.nodes[name], followed, record)


async def wait_ready(members):
    """Wait until the member that has started last serves, in the version of its class."""
    node = list(members.nodes.values())[-1]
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
    """Note members whose states differ, and each problem that says so."""
    for node in members.nodes.values():
        await node.wait_leader()
        await node.read_index()
    verification = await node.verify()
    if verification.diverged:
        record.add(f"these members differ: {', '.join(verification.diverged)}")
    if not verification.digests:
        record.add("no member has a digest")
    for problem in getattr(verification, "problems", ()):  # Release 0.6.0 has none.
        record.add(f"a member has the problem {problem}")
