"""Facts about the machine: processor time, memory, ports, the disk. Linux only: it reads ``/proc``."""

import os
import platform
import resource
import socket
import statistics
import sysconfig
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import attrs

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
PROCESSORS = os.cpu_count() or 1

BLOCK_BYTES = 4096
MOST_SYNCS = 200
MOST_SYNC_SECONDS = 0.1
"""A slow disk gets fewer syncs."""


@contextmanager
def held_ports(count: int) -> Iterator[list[int]]:
    """Free ports on the loopback interface, which no other program is given while the block runs.

    A bound socket holds each port without listening. It shares the port with a server that sets SO_REUSEADDR.
    """
    with ExitStack() as sockets:
        holders = [sockets.enter_context(socket.socket()) for _ in range(count)]
        for holder in holders:
            holder.bind(("127.0.0.1", 0))
            # After the bind, which could otherwise choose a port that another program holds in the same way.
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        yield [holder.getsockname()[1] for holder in holders]


def allow_open_files(count: int) -> None:
    """Raise the limit of this process and of its later children, as far as the system permits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < count:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(count, hard), hard))


def file_system(directory: Path) -> str:
    """The type of the directory's file system. On a tmpfs a sync costs nothing, and the figures mean nothing."""
    mounts = Path("/proc/self/mounts")
    if not mounts.exists():
        return "file system unknown"
    found = {Path(words[1]): words[2] for words in map(str.split, mounts.read_text().splitlines())}
    here = directory.resolve()
    return next((found[parent] for parent in [here, *here.parents] if parent in found), "file system unknown")


def sync_seconds(directory: Path) -> float:
    """The median time to overwrite a block and sync it. Ratios to systems that use less CPU time depend on this."""
    times: list[float] = []
    with tempfile.TemporaryFile(dir=directory) as file:
        # The first sync also allocates the block, which a log does in advance.
        _write_and_sync(file.fileno())
        while len(times) < MOST_SYNCS and sum(times) < MOST_SYNC_SECONDS:
            began = time.perf_counter()
            _write_and_sync(file.fileno())
            times.append(time.perf_counter() - began)
    return statistics.median(times)


def _write_and_sync(descriptor: int) -> None:
    os.pwrite(descriptor, b"v" * BLOCK_BYTES, 0)
    os.fdatasync(descriptor)


def description(directory: Path) -> str:
    """The machine in one line. It measures the directory's disk, which takes a moment."""
    models = [
        line.split(":", 1)[1].strip()
        for line in Path("/proc/cpuinfo").read_text().splitlines()
        if line.startswith("model name")
    ]
    model = models[0] if models else platform.machine()
    disk = f"{file_system(directory)}, a sync takes {1e6 * sync_seconds(directory):,.0f} µs"
    return f"{PROCESSORS} × {model}, Linux {platform.release()}, {python_build()}, {disk}"


def python_build() -> str:
    """The version of this Python, and whether it was built with profile-guided optimization, which makes it faster."""
    name = f"Python {platform.python_version()}"
    flags = " ".join(str(sysconfig.get_config_var(each)) for each in ("CONFIG_ARGS", "PY_CORE_CFLAGS"))
    if any(flag in flags for flag in ("--enable-optimizations", "-fprofile-use", "-fprofile-instr-use")):
        return f"{name} with PGO"
    # Debian builds its statically linked interpreter with PGO, but ships the flags of the shared library.
    if "deb_system" in sysconfig.get_scheme_names() and "libpython" not in Path("/proc/self/maps").read_text():
        return f"{name} with PGO (Debian's build)"
    return f"{name} without PGO"


def processor_seconds(process: int) -> float:
    """The processor time of all threads of a process so far; 0 after it ended."""
    try:
        # The clock that clock_getcpuclockid(3) returns. The ticks in /proc are too coarse for a short turn.
        return time.clock_gettime(~process << 3 | 2)
    except OSError:
        return 0.0


def with_descendants(processes: Iterable[int]) -> set[int]:
    """These processes, their children, and so on."""
    parents = {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # It has ended.
            parents[int(path.name)] = int((path / "stat").read_bytes().rpartition(b")")[2].split()[1])
    found = set(processes)
    while children := {child for child, parent in parents.items() if parent in found} - found:
        found |= children
    return found


def resident_bytes(process: int) -> int:
    """The resident memory of a process."""
    return int(Path(f"/proc/{process}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def peak_resident_bytes(process: int) -> int:
    """The most resident memory that a process has had."""
    return int(Path(f"/proc/{process}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024


def reset_peak_resident_bytes(process: int) -> None:
    """Let ``peak_resident_bytes`` begin again at the resident memory of now."""
    Path(f"/proc/{process}/clear_refs").write_text("5")


def written_bytes(process: int) -> int:
    """The bytes that a process has written for a disk so far, also to files that were deleted since. 0 on a tmpfs."""
    return int(Path(f"/proc/{process}/io").read_text().split("\nwrite_bytes:")[1].split()[0])


def _busy_seconds() -> float:
    """The time that all processors together have worked so far, without waiting for disks."""
    user, nice, system, _idle, _waiting, interrupt, soft_interrupt, stolen = (
        int(word) for word in Path("/proc/stat").read_text().split(maxsplit=9)[1:9]
    )
    return (user + nice + system + interrupt + soft_interrupt + stolen) / TICKS_PER_SECOND


@attrs.frozen
class Spent:
    """The use of the processors in a period of time."""

    seconds: float
    by_process: dict[int, float]
    others_share: float
    """The part of the machine that other programs used, from 0 to 1: all but the measured processes and this one."""


class Meter:
    """Measures the use of the processors from its creation until ``read``."""

    def __init__(self, processes: Iterable[int]) -> None:
        self._processes = tuple(processes)
        self._before = self._sample()
        self._busy_before = _busy_seconds()
        self._own_before = processor_seconds(os.getpid())
        self._began = time.monotonic()

    def read(self) -> Spent:
        """The use of the processors since the creation."""
        seconds = time.monotonic() - self._began
        used = {process: after - self._before[process] for process, after in self._sample().items()}
        ours = sum(used.values()) + processor_seconds(os.getpid()) - self._own_before
        others = (_busy_seconds() - self._busy_before - ours) / (seconds * PROCESSORS)
        return Spent(seconds=seconds, by_process=used, others_share=min(1.0, max(0.0, others)))

    def _sample(self) -> dict[int, float]:
        return {process: processor_seconds(process) for process in self._processes}
