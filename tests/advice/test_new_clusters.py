"""An operator changes the members' settings exactly as ``recover`` and ``snapshot restore`` say, and no further."""

import re
import tomllib

import pytest

from tests.advice.test_volumes import IDS, Ledger, Shop, listed, open_site, require_steps
from trio_raft.__main__ import main
from trio_raft._types import lost_indexes

__all__ = ["open_site"]


@pytest.mark.parametrize("kind", [Shop, Ledger])
@pytest.mark.parametrize("how", ["recover", "go back", "restore"])
async def test_the_printed_steps_give_a_cluster_of_three(open_site, autojump_clock, capsys, monkeypatch, kind, how):
    monkeypatch.setattr(lost_indexes, "PLACEHOLDERS", 1)  # Writing all of them takes seconds.
    async with open_site(kind) as site:
        last = site.nodes["n1"].last_applied
        await site.nodes["n1"].snapshot()
        await site.stop(*IDS)
        survivor = (site.directory / "n1").rename(site.directory / "survivor")
        command = {
            "recover": ["recover", survivor, "--accept-data-loss"],
            "go back": ["recover", survivor, "--accept-data-loss", "--as-of", last],
            "restore": ["snapshot", "restore", max(survivor.glob("*.snapshot"))],
        }[how]
        command += ["--to", site.directory / "n1", "--node-id", "n1", "--cluster-id", "shop-2", "--address", "n1:1"]
        assert main([*map(str, command)]) == 0
        output = capsys.readouterr().out

        printed = tomllib.loads("\n".join(re.findall(r"^  (\w+ = .*)$", output, re.MULTILINE)))
        assert (printed.pop("node_id"), printed.pop("data_directory")) == ("n1", str(site.directory / "n1"))
        require_steps(output, "Remove the setting members", "move away any old database", "Start the new node")
        for name in IDS:
            await site.move_away(name, ".db*")
        await site.start("n1", **printed, members={})

        require_steps(
            output,
            "Give the others the new cluster_id, and the settings address and join in place of members",
            "its own node_id and address, and join lists the addresses of all nodes",
            "Start the others with empty data directories",
            "member add ID HOST:PORT",
        )
        addresses = listed(*IDS)
        await site.nodes["n1"].wait_leader()
        for name in "n2", "n3":
            await site.move_away(name)
            joining = {"address": addresses[name], "join": [*addresses.values()], "members": {}}
            await site.start(name, cluster_id=printed["cluster_id"], **joining)
            await site.nodes["n1"].add_member(name, addresses[name])
        await site.require_whole(5)
