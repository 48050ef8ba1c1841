"""The watchdog reads the stacks of threads that keep running."""

import gc
import sys
import threading

import pytest

import trio_raft
from trio_raft._runtime import frames
from trio_raft._server.machine import call_frames

pytestmark = pytest.mark.real_clock


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="later versions collect only between instructions")
def test_no_garbage_is_collected_while_a_frame_is_read(monkeypatch):
    """A finalizer would let the other thread return from that frame, and Python would crash."""
    was_enabled = []

    class Frame:
        f_code = call_frames.call_in.__code__
        f_lasti = 0
        f_globals = {}

        @property
        def f_back(self):
            was_enabled.append(gc.isenabled())

        @property
        def f_locals(self):
            was_enabled.append(gc.isenabled())
            raise MemoryError

    monkeypatch.setattr(frames, "_current_frames", lambda: {1: Frame()})
    call_frames.task_stack_of(1)
    with pytest.raises(MemoryError):
        call_frames._arguments_of(Frame())
    assert was_enabled == [False, False]
    assert gc.isenabled()


def test_no_frame_of_the_program_is_held_where_python_could_switch_threads():
    """If the call returned then, its generators would end in the watchdog's thread.  A tracer runs at those places."""
    has_begun = threading.Event()
    may_end = threading.Event()

    class Slow(trio_raft.StateMachine[str, None]):
        def apply(self, entry):
            self.frame = sys._getframe()
            has_begun.set()
            may_end.wait()

    def trace(frame, _event, _argument):
        frame.f_trace_opcodes = True
        counts.add(sys.getrefcount(machine.frame))
        return trace

    machine = Slow()
    counts = set()
    thread = threading.Thread(target=call_frames.apply_of(machine), args=[trio_raft.Committed(7, 2, "slow")])
    thread.start()
    has_begun.wait()
    before = sys.getrefcount(machine.frame)
    tracer = sys.gettrace()
    sys.settrace(trace)
    try:
        assert thread.ident in frames.other_threads()
        seen = call_frames.call_in(thread.ident, call_frames.task_stack_of(thread.ident), [machine])
    finally:
        sys.settrace(tracer)
        may_end.set()
        thread.join()
    assert counts == {before}
    assert (seen.hook, seen.index, seen.term) == ("apply", 7, 2)
