"""``serve`` begins a cluster of one only if that is what its settings mean."""

import os
import subprocess
import sys

import pytest

from tests.support.ports import held_ports
from trio_raft import Snapshots
from trio_raft._cli.serve.settings import read_settings
from trio_raft._errors import ConfigurationError


@pytest.mark.parametrize(
    ("environment", "flags", "may_begin"),
    [
        ({}, {}, True),
        ({}, {"listen": "127.0.0.1:9"}, True),
        ({}, {"listen": "0.0.0.0:9"}, True),
        ({}, {"listen": "0.0.0.0:9", "address": "127.0.0.1:9"}, True),
        ({}, {"listen": "0.0.0.0:9", "members": "n1=127.0.0.1:9", "node_id": "n1"}, True),
        ({"TRIO_RAFT_MEMBERS": "", "TRIO_RAFT_LISTEN": "0.0.0.0:9"}, {}, False),
        ({"TRIO_RAFT_MEMBERS": "", "TRIO_RAFT_ADDRESS": "127.0.0.1:9"}, {"listen": "[::]:9"}, False),
        ({"TRIO_RAFT_MEMBERS": ""}, {"listen": "0x0:9", "join": ""}, False),
        ({"TRIO_RAFT_MEMBERS": ""}, {"listen": "0.0.0.0:9", "members": "n1=127.0.0.1:9", "node_id": "n1"}, True),
        ({"TRIO_RAFT_MEMBERS": ""}, {}, True),
    ],
)
def test_settings_of_a_lone_server(environment, flags, may_begin):
    assert read_settings(None, environment, flags, snapshots=Snapshots()).may_begin_cluster == may_begin


@pytest.mark.parametrize("members", ["", " , "])
def test_empty_list_of_members(members):
    with pytest.raises(ConfigurationError, match=r"is empty.*join.*lone node"):
        read_settings(None, {}, {"members": members}, snapshots=Snapshots())


@pytest.mark.real_clock
@pytest.mark.slow
def test_wildcard_begins_no_cluster_by_mistake(tmp_path, warm_starts):
    """A log alone is no cluster, but the directory of a deliberate lone server is one (O3)."""
    with held_ports(2) as (port, other):
        serve = [sys.executable, "-m", "trio_raft", "serve", "--data-directory", tmp_path / "d"]
        # The test's port is never open to other machines: with insecure unset, the node refuses to listen there.
        wildcard = [*serve, "--listen", f"0.0.0.0:{port}"]

        def refusal():
            variables = os.environ | {"TRIO_RAFT_MEMBERS": ""}
            result = subprocess.run(wildcard, env=variables, capture_output=True, text=True, timeout=60, check=False)
            assert result.returncode == 2
            return result.stderr

        def run_until(words, *flags):
            with subprocess.Popen([*serve, *flags], stderr=subprocess.PIPE, text=True) as server:
                try:
                    assert any(words in line for line in server.stderr)
                finally:
                    server.kill()

        assert "TRIO_RAFT_MEMBERS is empty" in refusal()
        assert not (tmp_path / "d").exists()
        run_until("is serving", "--node-id", "n1", "--members", f"n1=127.0.0.1:{port},n2=127.0.0.1:{other}")
        assert "holds no cluster" in refusal()
        run_until("is now leader", "--address", f"127.0.0.1:{port}")
        assert "tls: missing" in refusal()
