"""An error may quote a name that a user chose.  No name changes what a call does with the error."""

import argparse
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from trio_raft import Config, Limits, Rejected, StateMachine, StateMachineError, sync
from trio_raft._cli.store.advice import for_the_shell
from trio_raft._etcd.replies import Code, refusal_for
from trio_raft.store import Conflict, InvalidArgument, connect_store, open_store

pytestmark = pytest.mark.real_clock

UPGRADE = "this call needs format 2 of the store. Upgrade all members"
NO_MACHINE = "the command has the class 'OwnMachineCommand', but this node knows only StoreCommitV1"
LIMITS = Limits(max_command_bytes="64KiB", max_batch_bytes="128KiB", max_frame_body="128KiB")


@dataclass
class Say:
    text: str
    fails: bool = False


class Echo(StateMachine[Say, None]):
    def apply(self, entry):
        if entry.command.fails:
            raise ValueError(entry.command.text)
        raise Rejected(entry.command.text)

    def query(self, question: Say) -> None:
        raise ValueError(question.text)


@asynccontextmanager
async def client_of(name, directory, address, machine=None):
    members = {name: address}
    config = Config(
        node_id=name, cluster_id="store", members=members, data_directory=directory, max_clients=2, limits=LIMITS
    )
    async with open_store(config, machine=machine), connect_store(members, machine=machine and type(machine)) as store:
        yield store


@pytest.mark.parametrize("name", ["SRV2", "StoreCommitV2"])
async def test_a_members_name_does_not_turn_a_size_error_into_a_need_to_upgrade(tmp_path, held_address, name):
    async with client_of(name, tmp_path, held_address) as store:
        await store.push("mail", "small")
        with pytest.raises(ValueError, match=rf"\A\d+ bytes are too many: limits.max_frame_body of {name} is"):
            await store.push("mail", "x" * 500_000, delay=1)
        # Store format 1 would drop the job's error.
        with pytest.raises(KeyError):
            async with store.take("mail", backoff=0):
                raise KeyError("kept")
        async with store.take("mail") as job:
            assert job.error == "KeyError: 'kept'"


async def test_the_text_of_an_own_machines_error_does_not_mean_that_the_machine_is_missing(tmp_path, held_address):
    async with client_of("n1", tmp_path, held_address, Echo()) as store:
        with pytest.raises(ValueError, match=r"\An1 cannot answer the query: ValueError: the command has"):
            await store.query(Say(NO_MACHINE))
        with pytest.raises(Rejected, match=rf"\A{NO_MACHINE}\Z"):
            await store.propose(Say(NO_MACHINE))


async def test_the_text_of_an_own_machines_failure_adds_no_advice(tmp_path):
    with pytest.raises(StateMachineError, match="not a member of the union") as caught:
        async with open_store(tmp_path, machine=Echo()) as store:
            await store.propose(Say(f"{NO_MACHINE}; int is not a member of the union", fails=True))
    assert not hasattr(caught.value, "__notes__")


async def test_a_keys_name_does_not_blame_the_cluster_for_a_wrong_argument(tmp_path):
    async with open_store(tmp_path) as store:
        await store.put(UPGRADE, "text")
        with pytest.raises(InvalidArgument, match="is no counter") as caught:
            await store.add(UPGRADE)
    assert refusal_for(caught.value).code is Code.INVALID_ARGUMENT
    assert type(for_the_shell(caught.value, None, argparse.Namespace())) is InvalidArgument


def test_a_name_does_not_turn_a_held_lock_or_an_empty_queue_into_another_limit(tmp_path):
    with sync.open_store(tmp_path) as store:
        for name in ("a has the limit 1, not 2", "a' has the limit 1, not 2\n", json.dumps("it's")):
            with store.lock(name):
                with pytest.raises(TimeoutError), store.lock(name, timeout=0):
                    pass
                with pytest.raises(Conflict, match="has the limit 1, not 3"), store.lock(name, limit=3, timeout=0):
                    pass
            with pytest.raises(TimeoutError), store.take(name, timeout=0):
                pass
