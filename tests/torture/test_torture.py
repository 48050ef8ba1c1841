"""The torture program: its table, its order of faults, and what it says where something is not possible."""

import os
import random
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.torture import file_systems
from tests.torture.tally import CONTROL_RUN, Row, Tally, shuffled


def test_shuffled_has_each_fault_as_often_as_wanted() -> None:
    """The order is random, the number of each fault is not."""
    deck = {"power cut": 3, "full disk": 1}
    orders = [shuffled(deck, random.Random(seed)) for seed in range(20)]
    assert {tuple(sorted(order)) for order in orders} == {("full disk", "power cut", "power cut", "power cut")}
    assert len(set(map(tuple, orders))) == 4


def test_table_adds_up() -> None:
    """Each kind of fault has one row; the control run is shown apart and does not count as a loss."""
    tally = Tally(control=Row(times=1, acknowledged=500, lost=490))
    tally.add("power cut", Row(times=1, acknowledged=1200, lost=0))
    tally.add("full disk", Row(times=1, acknowledged=30, lost=2))
    tally.add("power cut", Row(times=1, acknowledged=800, lost=0))
    assert tally.table().splitlines() == [
        "| fault                                           | times | acknowledged writes | lost |",
        "|-------------------------------------------------|------:|--------------------:|-----:|",
        "| power cut                                       |     2 |               2,000 |    0 |",
        "| full disk                                       |     1 |                  30 |    2 |",
        "| all together                                    |     3 |               2,030 |    2 |",
        "| control run: disks that forget what they synced |     1 |                 500 |  490 |",
    ]
    assert tally.summary()["total"] == {"times": 3, "acknowledged": 2030, "lost": 2}


def test_table_names_what_was_skipped() -> None:
    """A fault that was not possible is not shown as one that did no harm, and the reason is given."""
    tally = Tally({"slow disk": Row()}, skipped={"slow disk": "strace is missing", CONTROL_RUN: "this needs root"})
    _, _, slow, _, control, *reasons = tally.table().splitlines()
    assert [cell.strip() for cell in slow.split("|")[1:-1]] == ["slow disk", "skipped", "", ""]
    assert "skipped" in control
    assert reasons == ["skipped: slow disk: strace is missing", f"skipped: {CONTROL_RUN}: this needs root"]


@pytest.mark.parametrize(("control", "detected"), [(Row(), False), (Row(1, 9, 0), False), (Row(1, 9, 1), True)])
def test_control_run_must_lose_writes(control: Row, detected: bool) -> None:
    """Without a loss in the control run, the other rows prove nothing."""
    assert Tally(control=control).control_detected is detected


def test_load_must_have_done_everything() -> None:
    """A run without writes, or without one of the counted things, proves too little. The table shows the counts."""
    tally = Tally(counts=Counter({"batches": 0, "lock handovers": 0}))
    assert tally.never_happened() == ["acknowledged writes", "batches", "lock handovers"]
    tally.add("power cut", Row(times=1, acknowledged=9000))
    tally.counts.update({"batches": 1200})
    assert tally.never_happened() == ["lock handovers"]
    assert tally.table().splitlines()[-1] == "batches: 1,200, lock handovers: 0"


@pytest.mark.real_clock
def test_missing_things_are_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """What prevents power cuts is named, with what to do about it."""
    monkeypatch.setattr(sys, "platform", "linux")
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert file_systems.why_no_power_cuts(tmp_path) == "this needs root, for mounting: sudo make torture"
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(file_systems, "_enter_own_mount_namespace", lambda: None)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(file_systems, "SYSTEM_PATHS", ())
    assert "mkfs.ext4 is missing: apt install e2fsprogs" in file_systems.why_no_power_cuts(tmp_path)
    monkeypatch.setattr(sys, "platform", "darwin")
    assert "needs Linux" in file_systems.why_no_power_cuts(tmp_path)
