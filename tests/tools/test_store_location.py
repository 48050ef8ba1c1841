"""The store's commands find a running ``trio-raft serve`` by its data directory, or by its file of settings."""

import json
import os
import shlex
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.processes.programs import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

COMMAND = [sys.executable, "-m", "trio_raft"]
ENVIRONMENT = {"PYTHONPATH": str(ROOT), "TRIO_RAFT_TIMEOUT": "60"}


def run(directory, line, **variables):
    environment = os.environ | ENVIRONMENT | {f"TRIO_RAFT_{name}": value for name, value in variables.items()}
    command = [*COMMAND, *shlex.split(line)]
    ended = subprocess.run(command, cwd=directory, env=environment, capture_output=True, timeout=90, check=False)
    return ended.returncode, (ended.stdout or ended.stderr).decode().strip()


@contextmanager
def serving(directory, settings):
    text = f'cluster_id = "shop"\ndata_directory = "data"\n{settings}'
    (directory / "n1.toml").write_text(text)
    command = [*COMMAND, "serve", "--config", "n1.toml"]
    with subprocess.Popen(command, cwd=directory, env=os.environ | ENVIRONMENT, stderr=subprocess.PIPE) as server:
        try:
            assert any(b"is serving on" in line for line in server.stderr)
            yield
        finally:
            server.kill()


def test_directory_and_file_name_the_store(tmp_path, held_address):
    with serving(tmp_path, f'listen = "{held_address}"'):
        assert run(tmp_path, "put --config n1.toml flags -- '-d -v'")[0] == 0
        assert run(tmp_path, "get flags -d data", CLUSTER_ID="other") == (0, "-d -v")
        assert run(tmp_path, "lock a -- echo held", CONFIG="n1.toml") == (0, "held")
        assert run(tmp_path, f"get flags --address {held_address} --cluster-id shop", CONFIG="missing.toml") == (
            0,
            "-d -v",
        )
    status, output = run(tmp_path, "get flags -d data --json")
    assert (status, json.loads(output)["error"]["type"]) == (5, "Unavailable")


def test_the_certificate_of_clients_is_next_to_that_of_the_member(tmp_path, held_address):
    assert run(tmp_path, "certificates tls n1=127.0.0.1 client")[0] == 0
    with serving(tmp_path, f'node_id = "n1"\ntls = "tls/n1"\nmembers = {{n1 = "{held_address}"}}'):
        assert run(tmp_path, "put a b --config n1.toml")[0] == 0
        (tmp_path / "tls/client").rename(tmp_path / "moved")
        status, output = run(tmp_path, "get a --config n1.toml")
        assert (status, output.endswith("pass a client's certificate with --tls")) == (2, True)
        assert run(tmp_path, "get a --config n1.toml", TLS="moved") == (0, "b")
