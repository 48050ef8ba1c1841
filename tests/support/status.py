"""What the tests of ``Node.status`` share."""

import trio

import trio_raft
from trio_raft._values.digest import digest_of


class Total(trio_raft.StateMachine[int, int]):
    """Adds numbers.  ``error`` is added to its digest, and ``broken`` names the methods that fail."""

    def __init__(self):
        self.total, self.error, self.broken, self.applied = 0, 0, set(), []

    def __eq__(self, other):
        return self.total == other.total

    __hash__ = None

    def apply(self, entry):
        self.total += entry.command
        return self.total

    def snapshot(self):
        if "snapshot" in self.broken:
            raise RuntimeError("no snapshot today")
        return [b"%d" % self.total]

    def restore(self, state):
        self.total = int(b"".join(state))


class Compared(Total):
    """A member that differs is reported, and goes on serving."""

    guards_state = False

    def state_digest(self):
        if "state_digest" in self.broken:
            raise StopIteration("no digest today")
        return self.total + self.error


def problems(status):
    return {(each.code, each.member) for each in status.problems}


def problem(status, code):
    [found] = [each for each in status.problems if each.code == code]
    return found


def is_complete(status):
    """Has every running member answered in time?  A status waits under a second, which a busy computer may exceed."""
    return not any("no answer within" in each.text for each in status.problems)


async def complete_status(node):
    with trio.fail_after(60):
        while not is_complete(status := await node.status()):
            pass
    return status


async def until_status(node, health, *expected, within=30):
    """Wait for this health with exactly these (code, member), and return the status."""
    status = None
    with trio.move_on_after(within):
        while True:
            status = await node.status()
            if (status.health, problems(status)) == (health, set(expected)):
                return status
            await trio.sleep(0.1)
    raise AssertionError(f"expected {health} with {expected}, but the status is {status}")


async def begin(cluster):
    """The leader's node, and the ids of the others, of a simulated cluster that is healthy."""
    leader = await cluster.wait_leader()
    await leader.propose(1)
    await until_status(leader, "healthy")
    return leader, [name for name in cluster.ids if name != leader.node_id]


async def fill_disk(cluster, leader, name):
    """Leave no free space on this member's disk, and write more than its prepared files can take."""
    cluster.disks[name].capacity = cluster.disks[name].used
    size = cluster.settings.limits.max_command_bytes // 2
    for number in range(cluster.disks[name].used // size):
        await cluster.write(leader, (b"%d" % number).ljust(size))


def hashed(value):
    steps = digest_of(value)
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return done.value
