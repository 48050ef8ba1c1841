"""A command with a directory reaches that directory's store, whoever listens at the addresses that it records."""

import os
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.processes.programs import ROOT, TIMEOUT_SECONDS
from tests.processes.terminals import until
from tests.support.ports import held_ports
from trio_raft import Config, HandshakeRefused, recovery
from trio_raft.__main__ import main
from trio_raft._cli.store import connection
from trio_raft._control.requests import Request
from trio_raft._settings import variables
from trio_raft.sync import connect_store, open_store

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.real_clock]


@pytest.fixture
def addresses(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(connection, "prepare_signals", lambda: None)
    with held_ports(3) as ports:
        monkeypatch.setattr(variables, "DEFAULT_ADDRESS", f"127.0.0.1:{ports[0]}")
        yield [f"127.0.0.1:{port}" for port in ports]


def config(path, address, **settings):
    defaults = {"node_id": "n1", "cluster_id": "store", "members": {"n1": address}, "max_clients": 10}
    return Config(data_directory=path, **defaults | settings)


@contextmanager
def running(config):
    with open_store(config) as store:
        store.put("mode", "old")
        until(lambda: main(["member", "list", "-d", str(config.data_directory)]) == 0)
        yield store


@contextmanager
def displaced(addresses, stranger="unrelated"):
    """The store in "own" listens at the second address.  Its recorded one, the first, leads to a stranger."""
    own = config("own", addresses[0], listen=addresses[1])
    with running(own):
        assert main(["backup", "saved", "-d", "own"]) == 0
    if stranger == "copy":
        shutil.copytree("own", "other")
    elif stranger == "restored":
        recovery.restore_snapshot("saved", to="other", node_id="n1", cluster_id="restored")
    other = config("other", addresses[0], cluster_id="restored" if stranger == "restored" else "store")
    with running(own) as store, running(other) as other_store:
        yield store, other_store


def modes(stores):
    return [store.get("mode").value for store in stores]


def run(*words):
    command = [sys.executable, "-m", "trio_raft", *words]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run(command, env=environment, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)


@pytest.mark.soak
@pytest.mark.parametrize("stranger", ["unrelated", "copy", "restored"])
def test_stranger_at_the_recorded_address_is_refused(addresses, stranger, capsys):
    with displaced(addresses, stranger) as stores:
        assert main(["put", "-d", "own", "mode", "new"]) == 5
        assert "another cluster than that of the data directory" in capsys.readouterr().err
        assert main(["put", "-d", "own", "--address", addresses[0], "mode", "new"]) == 5
        assert modes(stores) == ["old", "old"]
        assert main(["put", "-d", "own", f"--address={addresses[0]},{addresses[1]}", "mode", "new"]) == 0
        assert modes(stores) == ["new", "old"]


@pytest.mark.soak
def test_log_tells_the_cluster_of_an_earlier_release(addresses, monkeypatch):
    monkeypatch.setattr(Request, "VERBS", tuple(verb for verb in Request.VERBS if verb != "identity"))
    with displaced(addresses) as stores:
        assert main(["put", "-d", "own", "mode", "new"]) == 5
        assert modes(stores) == ["old", "old"]
        assert main(["put", "-d", "other", "mode", "new"]) == 0
        assert modes(stores) == ["old", "new"]


def test_lock_and_worker_refuse_a_stranger(addresses, warm_starts):
    with displaced(addresses, "copy"):
        assert run("lock", "-d", "own", "name", "--", "true").returncode == 125
        assert run("worker", "-d", "own", "--queue", "q", "builtins:print").returncode == 5


def test_store_without_clients_is_refused(addresses, capsys):
    with running(config("own", addresses[0], max_clients=0)):
        assert main(["put", "-d", "own", "mode", "new"]) == 5
    assert "serves only its own program" in capsys.readouterr().err


def test_stopped_directory_leads_nowhere(addresses):
    with running(config("own", addresses[0])):
        pass
    with running(config("other", addresses[0])) as other:
        assert main(["put", "-d", "own", "mode", "new"]) == 5
        assert modes([other]) == ["old"]


@pytest.mark.soak
def test_jobs_of_a_worker_stay_with_its_store_and_follow_its_restore(addresses, tmp_path, monkeypatch, warm_starts):
    (tmp_path / "show.py").write_text("import os\nprint(os.environ['TRIO_RAFT_EXPECTED_CLUSTER'])")
    with running(config("own", addresses[0])):
        assert main(["backup", "saved", "-d", "own"]) == 0
        exported = run("worker", "-d", "own", "--queue", "q", "show:missing").stdout.decode()
    monkeypatch.setenv("TRIO_RAFT_EXPECTED_CLUSTER", exported)

    with running(config("other", addresses[0])), connect_store() as store, pytest.raises(HandshakeRefused):
        store.put("mode", "new")
    with running(config("other", addresses[1])), connect_store([addresses[1]]) as store:
        store.put("mode", "new")
    recovery.restore_snapshot("saved", to="restored", node_id="n1", cluster_id="restored")
    with running(config("restored", addresses[0], cluster_id="restored")), connect_store() as store:
        store.put("mode", "new")
