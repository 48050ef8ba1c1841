"""The subprocesses of ``check_machine`` import only what the check and the user's module need."""

import importlib

import pytest

from trio_raft.testing import check_machine

SOURCE = """
import sys
from pathlib import Path

import trio_raft
from trio_raft.testing import {name}


class Counter(trio_raft.Replicated):
    @trio_raft.command
    def add(self) -> None:
        Path(__file__).with_name("modules").write_text(" ".join(sys.modules))  # The subprocess writes last.
"""

NODE = {"trio_raft.store", "trio_raft._node", "trio_raft._server.raft.core.server"}


def modules_of_subprocess(directory, monkeypatch, name):
    monkeypatch.setattr("trio_raft.testing._machine_check.other_processes.HASH_SEEDS", ("1",))
    monkeypatch.syspath_prepend(directory)
    (directory / f"with_{name}.py").write_text(SOURCE.format(name=name))
    counter = importlib.import_module(f"with_{name}").Counter
    check_machine(counter, [counter.add()])
    return set((directory / "modules").read_text().split())


@pytest.mark.real_clock
def test_a_check_imports_no_node_and_no_pytest(tmp_path, monkeypatch):
    assert modules_of_subprocess(tmp_path, monkeypatch, "check_machine") & {*NODE, "pytest"} == set()


@pytest.mark.real_clock
def test_a_module_that_names_the_simulator_gets_it(tmp_path, monkeypatch):
    assert modules_of_subprocess(tmp_path, monkeypatch, "running_cluster") >= NODE
