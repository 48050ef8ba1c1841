"""A node leaves the garbage collector and the signal handlers of its process alone."""

import gc
import signal
import sys
import threading

import attrs
import pytest

import trio_raft
from tests.aio.support import PATIENCE, config_of
from tests.support.ports import held_ports
from tests.sync.support import plain_node
from tests.sync.test_reads_in_caller import Pair, PairInSQL, new
from trio_raft import sync
from trio_raft._runtime.frames import caller_of, innermost_frames


@attrs.define
class Record:
    number: int
    text: str


class Records(trio_raft.Replicated):
    records: dict[int, Record] = {}

    @trio_raft.command
    def fill(self, count: int) -> None:
        self.records = {number: Record(number, str(number)) for number in range(count)}


@pytest.mark.slow
def test_snapshot_digest_and_restore_force_no_collection(tmp_path):
    def note(phase, _):
        phases.append(phase)

    phases = []
    thresholds = gc.get_threshold()
    gc.set_threshold(0)
    gc.callbacks.append(note)
    try:
        with held_ports(1) as [port]:
            with sync.open_node(config_of(tmp_path, port), Records()) as node:
                node.propose(Records.fill(20_000), timeout=PATIENCE)
                node.snapshot(timeout=PATIENCE)
                node.verify(timeout=PATIENCE)
            with sync.open_node(config_of(tmp_path, port), Records()) as node:
                assert node.read(lambda machine: len(machine.records), timeout=PATIENCE) == 20_000
        assert gc.get_threshold()[0] == 0
    finally:
        gc.callbacks.remove(note)
        gc.set_threshold(*thresholds)
    assert phases == []


@pytest.mark.parametrize("is_enabled", [True, False])
def test_no_thread_sees_the_collector_changed_while_stacks_are_read(is_enabled):
    """A tracer runs wherever Python could switch threads."""

    def trace(frame, _event, _argument):
        frame.f_trace_opcodes = True
        seen.add(gc.isenabled())
        return trace

    seen = set()
    was_enabled = gc.isenabled()
    tracer = sys.gettrace()
    (gc.enable if is_enabled else gc.disable)()
    sys.settrace(trace)
    try:
        caller_of(innermost_frames()[threading.get_ident()])
    finally:
        sys.settrace(tracer)
        (gc.enable if was_enabled else gc.disable)()
    assert seen == {is_enabled}


@pytest.mark.parametrize("kind", [Pair, PairInSQL])
def test_reads_of_the_main_thread_replace_no_signal_handler(tmp_path, kind):
    """Python would install the same function again, but not a handler that is written in C."""

    def note(_frame, event, function):
        if event == "c_call" and function.__module__ == "_signal":
            called.add(function.__name__)

    called = set()
    profiler = sys.getprofile()
    handlers = {number: signal.getsignal(number) for number in signal.valid_signals() - {signal.SIGINT}}
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number, each in handlers.items() if callable(each)}
    sys.setprofile(note)
    try:
        with plain_node(tmp_path, new(kind, tmp_path)) as node:
            node.propose(kind.add(), timeout=PATIENCE)
            for consistency in ["stale", "lease"] * 10:
                assert node.query(kind.both(), consistency=consistency) == (1, 1)
    finally:
        sys.setprofile(profiler)
        for number, handler in handlers.items():
            signal.signal(number, handler)
    assert called <= {"getsignal"}
