"""Hooks that the release abc1bd2 called are called, however they are wrapped."""

import functools

import pytest
import trio

import trio_raft


def refuse(self, command):
    raise trio_raft.Rejected("checked")


def with_tenant(method):
    @functools.wraps(method)
    def wrapper(self, value):
        return method(self, "tenant", value)

    return wrapper


@with_tenant
def refuse_for_tenant(self, tenant: str, command: int):
    refuse(self, command)


@pytest.mark.parametrize(
    "hook",
    [refuse_for_tenant, functools.cache(refuse), functools.singledispatchmethod(refuse)],
    ids=["supplied", "cached", "dispatched"],
)
async def test_wrapped_check(raft_cluster, hook):
    """A decorator may supply the first argument, or have no signature."""

    class Machine(trio_raft.StateMachine[int, None]):
        check = hook

        def apply(self, entry):
            return None

    async with raft_cluster(Machine, size=1) as cluster:
        with pytest.raises(trio_raft.Rejected, match="checked"):
            await (await cluster.wait_leader()).propose(1)


async def test_expire_without_a_signature(raft_cluster):
    """A wrapper that is written in C has none."""
    expired = trio.Event()

    class Machine(trio_raft.StateMachine[int, None]):
        ends = None

        def apply(self, entry):
            self.ends = entry.time + entry.command

        def next_expiry(self):
            return self.ends

        @functools.lru_cache(maxsize=0)  # noqa: B019
        def expire(self, _time):
            self.ends = None
            expired.set()

    async with raft_cluster(Machine, size=1) as cluster:
        await (await cluster.wait_leader()).propose(1)
        await trio.sleep(3)
        assert expired.is_set()
