"""The watchdog reads the stacks of threads that keep running."""

import gc
import sys

import pytest

from trio_raft._server.machine import call_frames


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="later versions collect only between instructions")
def test_no_garbage_is_collected_while_a_frame_is_read():
    """A finalizer would let the other thread return from that frame, and Python would crash."""
    was_enabled = []

    class Frame:
        f_code = call_frames.stacks.__code__

        @property
        def f_back(self):
            was_enabled.append(gc.isenabled())

        @property
        def f_locals(self):
            was_enabled.append(gc.isenabled())
            raise MemoryError

    call_frames._stack_of(Frame())
    with pytest.raises(MemoryError):
        call_frames._arguments_of(Frame())
    assert was_enabled == [False, False]
    assert gc.isenabled()
