"""The watchdog reads the stacks of threads that keep running."""

import gc
import sys
import threading
import traceback

import pytest

from trio_raft._server.machine import call_frames


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="later versions collect only between instructions")
def test_no_garbage_is_collected_while_a_frame_is_read():
    """A finalizer would let the other thread return from that frame, and Python would crash."""
    has_arrived = threading.Event()
    may_return = threading.Event()
    collected_in = set()

    def descend(depth):
        if depth:
            return descend(depth - 1)
        has_arrived.set()
        return may_return.wait()

    def note(_phase, _info):
        collected_in.update(frame.f_code.co_name for frame, _ in traceback.walk_stack(sys._getframe()))

    thread = threading.Thread(target=descend, args=(50,))
    thread.start()
    has_arrived.wait()
    thresholds = gc.get_threshold()
    gc.callbacks.append(note)
    gc.set_threshold(1)
    try:
        stack = call_frames.stacks()[thread.ident]
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(note)
        may_return.set()
        thread.join()
    assert len(stack) > 50
    assert "_stack_of" not in collected_in
    assert gc.isenabled()
