"""``member.py`` as a client of the database of ``tests/golden/tokens.py``."""

import json
import sys
from contextlib import nullcontext
from pathlib import Path

import trio

import trio_raft
from tests.golden.habits import outcome_of
from tests.golden.tokens import Vault
from tests.releases import member


class Caller(member.Member):
    async def open_session(self):
        return nullcontext(self.node)

    def command_for(self, text):
        return Vault.write(text)

    async def facts(self, keys=None):
        """With the keys of an earlier run, this gets its outcomes."""
        client, calls = self.node, Vault.calls()
        keys = keys or {name: str(await client.new_key()) for name in calls}
        outcomes = {
            name: await outcome_of(client.propose(calls[name], key=trio_raft.CommandKey.parse(key)))
            for name, key in keys.items()
        }
        return {"keys": keys, "outcomes": outcomes}


async def main(members, file):
    async with trio_raft.open_client(members, "sample", Vault, timeouts=member.SETTINGS["timeouts"]) as client:
        await member.obey(Caller, client, file, outages=True)


if __name__ == "__main__":
    with Path(sys.argv[1], "acknowledged").open("a") as acknowledged:
        trio.run(main, json.loads(sys.argv[3])["members"], acknowledged)
