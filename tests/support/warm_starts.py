"""Starts Python programs as forks of a template process, which has imported the package.

That import takes a second of CPU time, which is more than most programs of the tests need for their work.  A fork is
a real child of its caller, with its own arguments, variables, directory, descriptors and session.  It differs from a
new interpreter in these ways:

- The package is loaded already, and the store's codecs are compiled.
- /proc shows the command line and the variables of the template.
- Its nodes allocate their segments (``disk.py``), unless it has the variable ``FILLS_SEGMENTS``.
- Its exit waits for threads and runs ``atexit``, but frees no objects.

Only ``python SCRIPT``, ``python -m MODULE`` and the children of ``trio-raft worker`` start in this way, and only on
Linux.  The command may begin with ``env NAME=VALUE``.  Under ``make soak``, ``warmly`` starts new interpreters.
"""

import argparse
import atexit
import ctypes
import functools
import gc
import importlib
import inspect
import io
import json
import os
import pkgutil
import runpy
import signal
import socket
import subprocess
import sys
import threading
import types
import warnings
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

from tests.support.extent import SOAK

ROOT = Path(__file__).resolve().parents[2]

APPLIED_BY_FORKS = ("PYTHONPATH", "PYTHONWARNINGS")
"""An interpreter reads its other variables only when it starts."""

STARTERS = {"cluster.py", "losing_cluster.py", "short_tour.py", "sqlite_deploy.py", "store_start.py", "--processes"}
"""A program with such an argument starts many others.  It gets a copy of the template, which needs no import."""

FILLS_SEGMENTS = "WARM_STARTS_FILL_SEGMENTS"

PR_SET_CHILD_SUBREAPER = 36
MOST_BYTES, MOST_DESCRIPTORS = 1 << 18, 32

_execute_child = subprocess.Popen._execute_child
_SIGNATURE = inspect.signature(_execute_child)


class Template:
    """The caller's side.  The process starts at its first use, imports these packages, and ends with the caller."""

    def __init__(self, *packages, connection=None):
        """``connection``: to a template that runs already."""
        self._packages = packages
        self._lock = threading.RLock()
        self._started = set()
        self._process = None
        self._connection = connection
        self._settings = _interpreter_settings(os.environ)

    @contextmanager
    def in_use(self):
        """In this block, ``subprocess`` and Trio start the programs that they can as forks."""

        def execute_child(process, *arguments):
            call = _named(process, arguments)
            with self._lock:
                if request := self._request_for(call):
                    streams = zip((call["p2cread"], call["c2pwrite"], call["errwrite"]), range(3), strict=True)
                    descriptors = [own if given == -1 else given for given, own in streams]
                    process.pid = self._fork(request, [*descriptors, *call["pass_fds"]])
                    _note_start(process, call)
                else:
                    _execute_child(process, *arguments)
                self._started.add(process.pid)

        subprocess.Popen._execute_child = execute_child
        try:
            yield
        finally:
            subprocess.Popen._execute_child = _execute_child

    def _request_for(self, call):
        """None if the program needs a new interpreter."""
        if call["shell"] or not isinstance(call["args"], list | tuple):
            return None
        assigned, (program, *words) = _split_env([*map(os.fspath, call["args"])])
        if program != sys.executable:
            return None
        is_keeper = words[:2] == ["-I", "-S"] and Path(words[2]).name == "keeper.py"
        is_safe_path = is_keeper or words[:1] == ["-P"]
        if is_safe_path:
            words = words[2:] if is_keeper else words[1:]
        variables = {name: os.fspath(text) for name, text in (call["env"] or os.environ).items()} | assigned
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
            "blocked": [*signal.pthread_sigmask(signal.SIG_BLOCK, [])],
            "is_keeper": is_keeper,
        }

    def _fork(self, request, descriptors):
        """The template forks twice, and this process adopts the orphan.  So it can wait for it as for any child."""
        prctl = ctypes.CDLL(None).prctl
        if self._connection is None:
            self._start()
        before = _children()
        assert prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
        try:
            socket.send_fds(self._connection, [json.dumps(request).encode()], descriptors)
            # The fork sends its id once it has its session, and the template sends 0 once the fork is an orphan.
            fork = int(self._connection.recv(16)) + int(self._connection.recv(16))
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        # It has also adopted any other orphan of that moment, such as a daemon.  Patroni waits forever for a zombie.
        for stray in _children() - before - self._started - {fork}:
            threading.Thread(target=_reap, args=[stray], daemon=True).start()
        return fork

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


def _split_env(words):
    """The variable that ``env NAME=VALUE`` sets before a command, if any, and the command."""
    match words:
        case ["env", assignment, *command] if command and "=" in assignment:
            return dict([assignment.split("=", 1)]), command
    return {}, words


def _children():
    found = set()
    for thread in os.listdir("/proc/self/task"):
        with suppress(OSError):  # The thread has ended.
            found.update(map(int, Path(f"/proc/self/task/{thread}/children").read_text().split()))
    return found


def _reap(child):
    with suppress(ChildProcessError):
        os.waitpid(child, 0)


def _named(process, arguments):
    return _SIGNATURE.bind(process, *arguments).arguments


def _note_start(process, call):
    process._child_created = True
    pipes = "p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite"
    process._close_pipe_fds(*(call[name] for name in pipes))


def _interpreter_settings(variables):
    return {
        name: text for name, text in variables.items() if name.startswith("PYTHON") and name not in APPLIED_BY_FORKS
    }


TEMPLATE = Template("trio_raft._cli", "trio_raft.aio", "trio_raft.sync", "trio_raft.monitoring")


def warmly():
    """A block in which programs start as forks, where that is possible and wanted."""
    return nullcontext() if SOAK or sys.platform != "linux" else TEMPLATE.in_use()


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
    copies = [_moved_away(each, request) for each in descriptors]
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


def _moved_away(descriptor, request):
    """A copy whose number the program does not expect to have."""
    import fcntl  # Windows has none.

    return fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, max(request["numbers"]) + 1)


def _reopened(stream, mode):
    """A stream remembers whether its descriptor was a terminal, and whether it could seek."""
    number, is_unbuffered = stream.fileno(), mode == "wb" and stream.write_through
    file = open(number, mode, buffering=0 if is_unbuffered else -1, closefd=False)  # noqa: SIM115
    by_line = number == 2 or file.isatty()
    return io.TextIOWrapper(file, stream.encoding, stream.errors, "\n", by_line, is_unbuffered)


def _import_whole(name):
    for module in pkgutil.walk_packages(getattr(importlib.import_module(name), "__path__", []), f"{name}."):
        if module.name.endswith(".__main__"):
            continue  # runpy warns of a program that is imported already.
        with suppress(ImportError):  # It needs an extra.
            importlib.import_module(module.name)


def _prepare(packages):
    """Do once what each fork would do."""
    for name in packages:
        _import_whole(name)
    from tests.support.codecs import share_store_codecs
    from trio_raft._calls.machine_types import CallCodecs, declared_command_type
    from trio_raft._values.vocabulary import Vocabulary
    from trio_raft.store import StoreMachine

    share_store_codecs()
    codecs = CallCodecs.of(StoreMachine)
    codecs.commands.prepare_decoding()
    codecs.questions.prepare_decoding()
    Vocabulary.of(declared_command_type(StoreMachine))
    argparse._ = functools.cache(argparse._)  # It looks for a file with translations at each of its texts.
    gc.freeze()


def _wait_for_request(connection):
    """Returns only in a fork: its request, its descriptors, and the connection to its copy of the template, or None."""
    with connection:
        request, descriptors = _serve(connection)
        signal.pthread_sigmask(signal.SIG_SETMASK, request["blocked"])
        if request["has_session"]:
            os.setsid()
        elif request["group"] != -1:
            os.setpgid(0, request["group"])
        connection.send(b"%d" % os.getpid())
    if STARTERS.isdisjoint(map(os.path.basename, request["words"])):
        return request, descriptors, None
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork():
        with ours, theirs:
            return request, descriptors, socket.socket(fileno=_moved_away(ours.fileno(), request))
    ours.close()
    for descriptor in descriptors:
        os.close(descriptor)
    # A signal to the program's group is not meant for the copy, which ends with the program.
    signal.pthread_sigmask(signal.SIG_SETMASK, signal.valid_signals())
    return _wait_for_request(theirs)


def _fork_keepers_child(process, *arguments):
    """A worker's keeper runs no code of a user and has no thread yet, so it is as good as a template."""
    subprocess.Popen._execute_child = _execute_child
    call = _named(process, arguments)
    process.pid = os.fork()
    if process.pid:
        with suppress(ProcessLookupError):
            os.setpgid(process.pid, process.pid)  # The child may not have come so far.
        _note_start(process, call)
        return
    os.setpgid(0, 0)
    os.dup2(call["p2cread"], 0)
    call["preexec_fn"]()
    code, *words = call["args"][call["args"].index("-c") + 1 :]
    sys.argv = ["-c", *words]
    _exit_after(functools.partial(_run_as_main, code))


def _run_as_main(code, **names):
    """Unlike ``runpy``, this keeps the program's objects until the exit."""
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    vars(main).update(names)
    exec(code, vars(main))


def _exit_after(program):
    """End as Python does, but free no objects.  That would copy most pages of the template."""
    status = 0
    try:
        program()
    except SystemExit as ending:
        status = ending.code or 0
        if not isinstance(status, int):
            sys.stderr.write(f"{status}\n")
            status = 1
    except BaseException as error:
        sys.excepthook(*sys.exc_info())
        status = -signal.SIGINT if isinstance(error, KeyboardInterrupt) else 1
    try:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        if status == -signal.SIGINT:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            signal.raise_signal(signal.SIGINT)
        os._exit(status)


def _run_program():
    if sys.argv[0] == "-m":
        runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
    else:
        script = Path(sys.argv[0]).absolute()
        _run_as_main(compile(script.read_bytes(), script, "exec"), __file__=str(script))


def _main():
    from tests.support.disk import allocate_segments

    _prepare(sys.argv[1:])
    request, descriptors, connection = _wait_for_request(socket.socket(fileno=os.dup(0)))
    _take_over(request, descriptors)
    sys.argv = request["words"]
    if FILLS_SEGMENTS not in os.environ:
        allocate_segments()
    # The program may start programs, too.
    with Template("trio_raft.store", connection=connection).in_use():
        if request["is_keeper"]:
            subprocess.Popen._execute_child = _fork_keepers_child
        _exit_after(_run_program)


if __name__ == "__main__":
    _main()
