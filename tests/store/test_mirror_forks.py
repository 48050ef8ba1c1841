"""Nothing updates a mirror in a forked child, so the child must not read it."""

import copy
import os
import subprocess
import sys
import threading

import pytest

from tests.store.styles import PATIENCE, place_for
from trio_raft.testing import MemoryStore

pytestmark = pytest.mark.real_clock

# On Trio, in one thread: after a fork in C, a child hangs if another thread has just asked for the GIL.
PROGRAM = """
import copy, ctypes, os, sys, trio, trio_raft.store

READS = [dict, list, len, lambda keys: keys["dark"], lambda keys: keys.get("dark"), lambda keys: "dark" in keys]
READS += [lambda keys: keys.items(), lambda keys: keys.values(), lambda keys: keys.revision]

def is_refused(read, keys):
    try:
        read(keys)
    except RuntimeError as error:
        return "before a fork" in str(error)

async def main():
    async with trio_raft.store.connect_store(sys.argv[1]) as store:
        await store.put("dark", True)
        async with store.mirror() as keys:
            copies = copy.copy(keys), copy.deepcopy(keys)
            if not (child := eval(sys.argv[2])):
                assert all(dict(each) == {"dark": True} and len(each) == 1 for each in copies)
                os._exit(7 if all(is_refused(read, keys) for read in READS) and not keys.is_current else 1)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
            assert dict(keys) == {"dark": True}

trio.run(main)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere each read asks for the process id")
def test_reading_a_key_makes_no_system_call(monkeypatch):
    calls = []
    process = os.getpid()
    monkeypatch.setattr(os, "getpid", lambda: calls.append(threading.get_ident()) or process)
    with MemoryStore() as store:
        store.put("dark", True)
        with store.mirror() as keys:
            calls.clear()
            assert (keys["dark"], keys.get("dark"), dict(keys)) == (True, True, {"dark": True})
            assert threading.get_ident() not in calls


@pytest.mark.parametrize("make_copy", [copy.copy, copy.deepcopy, dict, lambda keys: copy.copy(copy.deepcopy(keys))])
def test_a_copy_keeps_its_keys(make_copy):
    with MemoryStore() as store:
        store.put("dark", True)
        with store.mirror() as keys:
            copied = make_copy(keys)
            store.put("dark", False)
            store.put("wide", True)
            store.advance()
            assert (keys["dark"], copied["dark"]) == (False, True)
            assert list(copied.items()) == [("dark", True)]


def test_only_a_deep_copy_has_values_of_its_own():
    with MemoryStore() as store:
        store.put("ports", [80])
        with store.mirror() as keys:
            assert copy.copy(keys)["ports"] is keys["ports"]
            assert copy.deepcopy(keys)["ports"] is not keys["ports"]
            assert copy.copy(keys).revision == copy.deepcopy(keys).revision == keys.revision


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.parametrize(
    "fork",
    [pytest.param("os.fork()", marks=pytest.mark.soak), "ctypes.PyDLL(None).fork()"],
    ids=["with hooks", "as in uWSGI"],
)
def test_every_read_in_a_child_raises(tmp_path, fork):
    with place_for("client", tmp_path) as address:
        subprocess.run([sys.executable, "-c", PROGRAM, address, fork], check=True, timeout=PATIENCE)
