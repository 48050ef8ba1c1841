"""Starts Python programs as forks of a template process, which has imported the package.

That import takes a second of CPU time, which is more than most programs of the tests need for their work.  A fork is
a real child of its caller, with its own arguments, variables, directory, descriptors and session.  It differs from a
new interpreter in two ways: the package is loaded already, and /proc shows the command line of the template.

Only ``python SCRIPT`` and ``python -m MODULE`` start in this way, only on Linux, and not under ``make soak``.
"""

import atexit
import ctypes
import gc
import importlib
import inspect
import io
import json
import os
import pkgutil
import runpy
import socket
import subprocess
import sys
import threading
import warnings
from contextlib import contextmanager, suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

APPLIED_BY_FORKS = ("PYTHONPATH", "PYTHONWARNINGS")
"""An interpreter reads its other variables only when it starts."""

PR_SET_CHILD_SUBREAPER = 36
MOST_BYTES, MOST_DESCRIPTORS = 1 << 18, 32

_execute_child = subprocess.Popen._execute_child


class Template:
    """The caller's side.  The process starts at its first use, imports these packages, and ends with the caller."""

    def __init__(self, *packages):
        self._packages = packages
        self._lock, self._process, self._connection = threading.Lock(), None, None
        self._settings = _interpreter_settings(os.environ)

    @contextmanager
    def in_use(self):
        """In this block, ``subprocess`` and Trio start the programs that they can as forks."""

        def execute_child(process, *arguments):
            call = inspect.signature(_execute_child).bind(process, *arguments).arguments
            if request := self._request_for(call):
                streams = zip((call["p2cread"], call["c2pwrite"], call["errwrite"]), range(3), strict=True)
                descriptors = [own if given == -1 else given for given, own in streams]
                process.pid = self._fork(request, [*descriptors, *call["pass_fds"]])
                process._child_created = True
                pipes = "p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite"
                process._close_pipe_fds(*(call[name] for name in pipes))
            else:
                _execute_child(process, *arguments)

        subprocess.Popen._execute_child = execute_child
        try:
            yield
        finally:
            subprocess.Popen._execute_child = _execute_child

    def _request_for(self, call):
        """None if the program needs a new interpreter."""
        if call["shell"] or not isinstance(call["args"], list | tuple) or call["args"][0] != sys.executable:
            return None
        words = [*map(os.fspath, call["args"][1:])]
        is_safe_path = words[:1] == ["-P"]
        words = words[is_safe_path:]
        variables = {name: os.fspath(text) for name, text in (call["env"] or os.environ).items()}
        directory = Path(call["cwd"] or ".").resolve()
        if not words or (words[0].startswith("-") and words[0] != "-m"):
            return None
        path = [] if is_safe_path else [directory if words[0] == "-m" else (directory / words[0]).resolve().parent]
        path += [directory / each for each in variables.get("PYTHONPATH", "").split(os.pathsep) if each]
        if (
            any(call[name] is not None for name in ("executable", "preexec_fn", "uid", "gid"))
            or _interpreter_settings(variables) != self._settings
            or variables.get("PYTHONWARNINGS", "") not in ("", "error")
            or any(each != ROOT and (each / "trio_raft").exists() for each in path)
        ):
            return None
        return {
            "words": words,
            "variables": variables,
            "directory": str(directory),
            "path": [*map(str, path)],
            "numbers": [0, 1, 2, *call["pass_fds"]],
            "has_session": call["start_new_session"],
            "group": call["process_group"],
        }

    def _fork(self, request, descriptors):
        """The template forks twice, and this process adopts the orphan.  So it can wait for it as for any child."""
        prctl = ctypes.CDLL(None).prctl
        with self._lock:
            if self._process is None:
                self._start()
            assert prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
            try:
                socket.send_fds(self._connection, [json.dumps(request).encode()], descriptors)
                # The fork sends its id once it has its session, and the template sends 0 once the fork is an orphan.
                return int(self._connection.recv(16)) + int(self._connection.recv(16))
            finally:
                prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)

    def _start(self):
        self._connection, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        variables = {name: text for name, text in os.environ.items() if not name.startswith("PYTHON")}
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", __file__, *self._packages],
                executable=sys.executable,  # With this argument, it is no fork itself.
                stdin=theirs,
                stdout=subprocess.DEVNULL,
                cwd=ROOT,
                env=variables | self._settings | {"PYTHONPATH": str(ROOT)},
            )
        atexit.register(self._stop)

    def _stop(self):
        self._connection.close()
        self._process.kill()
        self._process.wait()


def _interpreter_settings(variables):
    return {
        name: text for name, text in variables.items() if name.startswith("PYTHON") and name not in APPLIED_BY_FORKS
    }


TEMPLATE = Template("trio_raft._cli", "trio_raft.aio", "trio_raft.sync")


# ------------------------------------------------------------------------------------------- the template


def _serve(connection):
    """Returns only in a fork, with its request and its descriptors."""
    while True:
        data, descriptors, _, _ = socket.recv_fds(connection, MOST_BYTES, MOST_DESCRIPTORS)
        if not data:
            os._exit(0)
        if not (between := os.fork()):
            if os.fork():
                os._exit(0)
            return json.loads(data), descriptors
        for descriptor in descriptors:
            os.close(descriptor)
        os.waitpid(between, 0)
        connection.send(b"0")


def _take_over(request, descriptors):
    """Do what the system and a new interpreter would do."""
    import fcntl  # Windows has none.

    copies = [fcntl.fcntl(each, fcntl.F_DUPFD, max(request["numbers"]) + 1) for each in descriptors]
    for descriptor in descriptors:
        os.close(descriptor)
    for copy, number in zip(copies, request["numbers"], strict=True):
        os.dup2(copy, number)
        os.close(copy)
    sys.stdin = sys.__stdin__ = _reopened(sys.stdin, "rb")
    sys.stdout = sys.__stdout__ = _reopened(sys.stdout, "wb")
    sys.stderr = sys.__stderr__ = _reopened(sys.stderr, "wb")
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["variables"])
    sys.path[:1] = request["path"]
    if os.environ.get("PYTHONWARNINGS"):
        sys.warnoptions.append("error")
        warnings.simplefilter("error")


def _reopened(stream, mode):
    """A stream remembers whether its descriptor was a terminal, and whether it could seek."""
    number, is_unbuffered = stream.fileno(), mode == "wb" and stream.write_through
    file = open(number, mode, buffering=0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
    by_line = number == 2 or file.isatty()
    return io.TextIOWrapper(file, stream.encoding, stream.errors, "\n", by_line, is_unbuffered)


def _import_whole(name):
    for module in pkgutil.walk_packages(getattr(importlib.import_module(name), "__path__", []), f"{name}."):
        with suppress(ImportError):  # It needs an extra.
            importlib.import_module(module.name)


def _main():
    for name in sys.argv[1:]:
        _import_whole(name)
    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as connection:
        request, descriptors = _serve(connection)
        if request["has_session"]:
            os.setsid()
        elif request["group"] != -1:
            os.setpgid(0, request["group"])
        connection.send(b"%d" % os.getpid())
    _take_over(request, descriptors)
    sys.argv = request["words"]
    # The program may start programs, too.
    with Template("trio_raft.store").in_use():
        if sys.argv[0] == "-m":
            runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    _main()
