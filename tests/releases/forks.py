"""Starts each program as a fork of a template that has imported the version in the program's directory.

``tests/support/warm_starts.py`` has the mechanism, and says how a fork differs from a new interpreter.
"""

import argparse
import atexit
import functools
import gc
import importlib
import os
import socket
import subprocess
import sys
import zoneinfo

from tests.support import warm_starts
from tests.support.codecs import share_store_codecs
from tests.support.disk import allocate_segments
from tests.support.releases import ROOT
from trio_raft._calls.machine_types import CallCodecs
from trio_raft.store import StoreMachine

VARIABLES = {"PYTHONPATH": str(ROOT), "PYTHONDONTWRITEBYTECODE": ""}


class AllVersions(warm_starts.Template):
    """Hands each request to the template of its version."""

    def _request_for(self, call):
        # The base class would refuse another version, and other settings of the interpreter.
        request = super()._request_for(call | {"cwd": ROOT, "env": self._settings | {"PYTHONPATH": ""}})
        directory = str(call["cwd"] or ROOT)
        variables = dict(call["env"] or os.environ)
        return request and request | {"directory": directory, "path": [directory, str(ROOT)], "variables": variables}

    def _fork(self, request, descriptors):
        template = template_in(request["directory"])
        template._started = self._started
        return template._fork(request, descriptors)


class OneVersion(warm_starts.Template):
    def __init__(self, directory):
        super().__init__()
        self._directory = directory

    def _start(self):
        self._connection, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-m", __name__],
                executable=sys.executable,  # With this argument, it is no fork itself.
                stdin=theirs,
                stdout=subprocess.DEVNULL,
                cwd=self._directory,
                env=os.environ | VARIABLES,
            )
        atexit.register(self._stop)


template_in = functools.cache(OneVersion)


# ------------------------------------------------------------------------------------------- the template


def prepare():
    """Do once what each fork would do."""
    for name in "_cli", "_sqlite", "store", "sync":
        warm_starts._import_whole(f"trio_raft.{name}")
    allocate_segments()
    compile_store_codecs()
    for name in "tarfile", "unittest.mock":
        importlib.import_module(name)
    argparse._ = functools.cache(argparse._)  # It looks for a file with translations at each of its texts.
    gc.freeze()


def compile_store_codecs():
    """They take half of a store's start."""
    share_store_codecs()
    codecs = CallCodecs.of(StoreMachine)
    codecs.commands.prepare_decoding()
    codecs.questions.prepare_decoding()


def main():
    prepare()
    request, descriptors, _ = warm_starts._wait_for_request(socket.socket(fileno=os.dup(0)))
    warm_starts._take_over(request, descriptors)
    zoneinfo.reset_tzpath()
    sys.argv = request["words"]
    warm_starts._exit_after(warm_starts._run_program)


if __name__ == "__main__":
    main()
