"""The mistakes and the defaults of ``trio-raft serve --machine``.  ``test_web_applications.py`` runs its members."""

import os
import sys
from pathlib import Path

import pytest

from trio_raft import Snapshots
from trio_raft.__main__ import main
from trio_raft._cli.serve import run
from trio_raft._cli.serve.machine import new_machine
from trio_raft._cli.serve.settings import read_settings

MODULES = {
    "has_typo": "class Blog(:",
    "needs_more": "import not_installed",
    "exits": "raise SystemExit(0)",
    "machines": """
import socket, trio_raft

class Blog(trio_raft.ReplicatedSQLite):
    pass

class OwnPath(Blog):
    def __init__(self):
        super().__init__("own.db")

class Stock(trio_raft.Replicated):
    count: int = 0

class Plain(trio_raft.StateMachine[int, int]):
    def apply(self, entry):
        return 0

class Sized(Plain):
    def __init__(self, size):
        pass

class Broken(Plain):
    def __init__(self):
        raise KeyError("SECRET_KEY")

class Unsendable(Plain):
    command_type = socket.socket

stock = Stock()
""",
}


@pytest.fixture
def directory(tmp_path, monkeypatch):
    for name, text in MODULES.items():
        (tmp_path / f"{name}.py").write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setattr(run, "queue_standard_streams", lambda: None)
    monkeypatch.setattr(run, "start_logging", lambda *_: None)  # It would replace pytest's handlers.
    yield tmp_path
    sys.modules.pop("machines", None)


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("--machine machines", "MODULE:CLASS"),
        ("--machine=", "MODULE:CLASS"),
        ("--machine .machines:Blog", "MODULE:CLASS"),
        ("--machine machines.py:Blog", "no file's path"),
        ("--machine nowhere:Blog", "no module nowhere is in"),
        ("--machine has_typo:Blog", "has_typo.py, line 1: SyntaxError"),
        ("--machine needs_more:Blog", "needs_more.py, line 1: ModuleNotFoundError"),
        ("--machine exits:Blog", "SystemExit"),
        ("--machine machines:Blgo", "did you mean Blog?"),
        ("--machine machines:stock", "not an instance"),
        ("--machine trio_raft:StateMachine", "is abstract"),
        ("--machine machines:Sized", "'size'"),
        ("--machine machines:Broken", "KeyError: 'SECRET_KEY'"),
        ("--machine machines:Unsendable", "socket"),
        ("--machine machines:Blog --etcd 127.0.0.1:0", "etcd: works only for a store"),
        ("--machine machines:Blog --etcd-hosts a", "etcd_hosts: works only for a store"),
        ("--machine machines:Blog --database missing/blog.db", "missing does not exist"),
        ("--machine machines:Blog --database .", "is a directory"),
        ("--machine machines:Stock --database blog.db", "no ReplicatedSQLite that takes a path"),
        ("--machine machines:OwnPath --database blog.db", "no ReplicatedSQLite that takes a path"),
        ("--database blog.db", "is set without machine"),
    ],
)
@pytest.mark.usefixtures("shared_parser")
def test_mistake_names_its_cause_and_leaves_nothing(directory, capsys, flags, cause):
    assert main(["serve", *flags.split()]) == 2
    assert cause in capsys.readouterr().err
    assert {path.stem for path in directory.iterdir()} == MODULES.keys()


def test_machine_does_not_get_the_thresholds_of_a_store():
    flags = {"machine": "blog:Blog", "snapshots.keep": "3"}
    settings = read_settings(None, {}, flags, snapshots=Snapshots(threshold_entries=7))
    assert settings.config.snapshots == Snapshots(keep=3)


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ('log_levle = "debug"', "log_levle: no such key; did you mean log_level?"),
        ('machin = "machines:Blog"\ndatabase = "blog.db"', "machin: no such key; did you mean machine?"),
        ('node_di = "n1"\n[limits]\nzzz = 1', "limits.zzz: no such key"),
        ("zzz = 1", "zzz: no such key; the keys are"),
    ],
)
@pytest.mark.usefixtures("shared_parser")
def test_misspelt_key_gets_a_suggestion_and_all_keys(directory, capsys, text, advice):
    (directory / "serve.toml").write_text(text)
    assert main(["serve", "--config", "serve.toml"]) == 2
    error = capsys.readouterr().err
    assert advice in error
    assert all(f" {key}" in error for key in ("cluster_id", "timeouts", "log_format", "etcd_hosts"))


def test_database_in_memory_needs_no_writable_directory(directory, monkeypatch):
    monkeypatch.setattr(os, "access", lambda *_, **__: False)
    assert type(new_machine("machines:Blog", Path(":memory:"), directory / "data")).__name__ == "Blog"
