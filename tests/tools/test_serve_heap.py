"""``serve`` uses one heap of glibc's ``malloc``, unless the environment chooses."""

import os
import platform
import subprocess
import sys
from types import SimpleNamespace

import pytest

from trio_raft._runtime import platform as system

PROGRAM = """
import ctypes, sys, threading, trio_raft.store
from trio_raft.__main__ import main
if sys.argv[1:]:
    main(sys.argv[1:])
thread = threading.Thread(target=bytearray, args=[10_000])
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""
SERVE = ["serve", "--log-level", "wrong"]


@pytest.mark.real_clock
@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has a heap for each thread")
@pytest.mark.parametrize(
    ("arguments", "variables", "has_one"),
    [
        (SERVE, {}, True),
        (SERVE, {"GLIBC_TUNABLES": "glibc.malloc.tcache_count=7", "MALLOC_ARENA_MAX": ""}, True),
        (SERVE, {"GLIBC_TUNABLES": "glibc.malloc.tcache_count=7:glibc.malloc.arena_max=4"}, False),
        (SERVE, {"MALLOC_ARENA_MAX": "4"}, False),
        ([], {}, False),
    ],
)
def test_number_of_heaps(arguments, variables, has_one):
    others = {name: text for name, text in os.environ.items() if not name.startswith(("MALLOC_", "GLIBC_"))}
    command = [sys.executable, "-c", PROGRAM, *arguments]
    done = subprocess.run(command, env=others | variables, capture_output=True, text=True, timeout=60, check=True)
    assert (done.stderr.count("Arena ") == 1) == has_one


def test_another_c_library_is_left_alone(monkeypatch):
    calls = []

    class Musl:
        def mallopt(self, *arguments):
            calls.append(arguments)

    monkeypatch.setattr(system, "_C_LIBRARY", Musl())
    system.use_one_heap()
    assert calls == []


@pytest.mark.parametrize("has_mallopt", [True, False])
def test_mallopt_is_called_only_where_it_exists(monkeypatch, has_mallopt):
    """Alpine's gcompat has ``gnu_get_libc_version``, but no ``mallopt``."""
    calls = []
    library = SimpleNamespace(gnu_get_libc_version=None)
    if has_mallopt:
        library.mallopt = lambda *arguments: calls.append(arguments)
    monkeypatch.setattr(system, "_C_LIBRARY", library)
    monkeypatch.delenv("GLIBC_TUNABLES", raising=False)
    monkeypatch.delenv("MALLOC_ARENA_MAX", raising=False)
    system.use_one_heap()
    assert calls == ([(-8, 1)] if has_mallopt else [])
