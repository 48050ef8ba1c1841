"""macOS and Windows, emulated in a child process that lacks what Python lacks there."""

import subprocess
import sys
import textwrap

import pytest

pytestmark = pytest.mark.real_clock

MACOS = """
import fcntl, os, sys, time, trio, zoneinfo
for name in ("fdatasync", "posix_fadvise", "posix_fallocate", "O_DIRECT", "RWF_DSYNC"):
    vars(os).pop(name, None)  # Not every build of Python has all of them.
del time.CLOCK_BOOTTIME
full_syncs, real_fcntl, real_fsync = [], fcntl.fcntl, os.fsync
del os.fsync

def with_full_sync(descriptor, call, *rest):
    if call != 51:
        return real_fcntl(descriptor, call, *rest)
    full_syncs.append(descriptor)
    real_fsync(descriptor)

sys.platform, fcntl.F_FULLFSYNC, fcntl.fcntl = "darwin", 51, with_full_sync
"""

WINDOWS = """
import asyncio, os, sys, time, trio, trio.testing
sys.modules["fcntl"] = sys.modules["resource"] = None
for name in ("O_DIRECTORY", "O_CLOEXEC", "O_DIRECT", "fdatasync", "pread", "pwrite", "pwritev", "register_at_fork"):
    delattr(os, name)
for name in ("CLOCK_MONOTONIC", "CLOCK_MONOTONIC_RAW", "CLOCK_BOOTTIME", "clock_gettime"):
    delattr(time, name)
"""

WINDOWS_PATHS = """
import os, pathlib, types, trio
pathlib.os = types.SimpleNamespace(**vars(os) | {"name": "nt"})

def refuse(cls, *parts):
    raise NotImplementedError(f"cannot instantiate {cls.__name__!r} on your system")

pathlib.PosixPath.__new__ = refuse
if "__new__" in vars(pathlib.WindowsPath):
    del pathlib.WindowsPath.__new__
else:  # Python 3.11
    pathlib.WindowsPath._flavour.is_supported = True
"""

SHARE = """
import errno
def refuse(*_):
    raise OSError(errno.ENOTSUP, "Operation not supported")

def on_share(descriptor):
    return "/share" in os.readlink(f"/proc/self/fd/{descriptor}")

def fcntl_of_share(descriptor, call, *rest):
    return refuse() if call == 51 and on_share(descriptor) else with_full_sync(descriptor, call, *rest)

def fsync_of_share(descriptor):
    assert on_share(descriptor)
    if os.path.isdir(descriptor):
        refuse()
    weak_syncs.append(descriptor)

weak_syncs, fcntl.fcntl, os.fsync, os.link, os.chmod, os.fchmod = [], fcntl_of_share, fsync_of_share, *[refuse] * 3
os.mkdir("share")
"""

ECHO = """
import trio_raft

class Echo(trio_raft.StateMachine[int, int]):
    def apply(self, entry):
        return entry.command

config = trio_raft.Config(
    node_id="n1", cluster_id="c", members={"n1": "127.0.0.1:1"}, listen="127.0.0.1:0", data_directory="data"
)
"""

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="the emulation starts from Linux")


def output_of(system, program, directory):
    source = system + ECHO + textwrap.dedent(program)
    done = subprocess.run(
        [sys.executable, "-c", source], cwd=directory, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@on_linux
def test_macos_syncs_each_write_fully(tmp_path):
    """On macOS a write returns only after F_FULLFSYNC, and a plain fsync is never called (S1)."""
    program = """
        async def main():
            async with trio_raft.open_node(config, Echo()) as node:
                for number in range(3):
                    before = len(full_syncs)
                    print(await node.propose(number), len(full_syncs) > before)
        trio.run(main)
    """
    assert output_of(MACOS, program, tmp_path) == ["0 True", "1 True", "2 True"]


@on_linux
def test_macos_lease_clock_counts_sleep(tmp_path):
    """On macOS the clock of leases follows CLOCK_MONOTONIC_RAW, which goes on while the machine sleeps."""
    program = """
        from trio_raft._runtime.environment import TrioClock

        async def main():
            before, awake = TrioClock().now_for_leases(), time.clock_gettime
            time.clock_gettime = lambda clock: awake(clock) + 3600 * (clock == time.CLOCK_MONOTONIC_RAW)
            print(round((TrioClock().now_for_leases() - before) / 3600))
        trio.run(main)
    """
    assert output_of(MACOS, program, tmp_path) == ["1"]


@on_linux
def test_windows_simulates_and_refuses_nodes(tmp_path):
    """On Windows the simulator runs, a client opens, and a node is refused before it creates anything."""
    program = """
        import trio_raft.testing

        async def simulated():
            async with trio_raft.testing.running_cluster(Echo, seed=1) as cluster:
                leader = await cluster.wait_leader()
                print(await leader.propose(7))

        async def real():
            async with trio_raft.open_client(config.members, "c", Echo):
                print("client")
            try:
                async with trio_raft.open_node(config, Echo()):
                    pass
            except trio_raft.ConfigurationError as error:
                print("need Linux or macOS" in str(error), os.path.exists("data"))

        trio_raft.testing.run(simulated, seed=1)
        trio.run(real)
    """
    assert output_of(WINDOWS, program, tmp_path) == ["7", "client", "True False"]


@on_linux
def test_macos_share_takes_backups_but_no_data_directory(tmp_path):
    """An SMB share has no F_FULLFSYNC, no sync of directories, no hard links and no modes."""
    program = """
        import attrs, pathlib, trio_raft.recovery, trio_raft.store
        from trio_raft._cli.cluster.backup import write_backup

        async def main():
            async with trio_raft.store.open_store(config) as store:
                await store.put("key", 1)
                await store.node.snapshot()
            data, share = pathlib.Path("data"), pathlib.Path("share")
            write_backup(data, 1, share / "backup", replace=False, progress=lambda *_: None)
            trio_raft.recovery.save_snapshot(data, share / "saved")
            print(sorted(os.listdir(share)), len(weak_syncs))
            try:
                async with trio_raft.open_node(attrs.evolve(config, data_directory=share / "data"), Echo()):
                    pass
            except trio_raft.ConfigurationError as error:
                print("on a local disk" in str(error))
        trio.run(main)
    """
    assert output_of(MACOS + SHARE, program, tmp_path) == ["['backup', 'saved'] 2", "True"]


@on_linux
def test_windows_sends_paths_as_linux_does(tmp_path):
    """Commands and the store's values have the same bytes on both systems, and each reads its own class."""
    program = """
        import dataclasses
        from pathlib import Path, PurePath
        from trio_raft._calls.command_codec import CommandCodec
        from trio_raft.store._typed import converter

        @dataclasses.dataclass
        class Copy:
            source: Path
            target: Path | None
            sizes: dict[Path, int]

        path = Path("a") / "b"
        command = Copy(path, path, {path: 1})
        command.added = path
        codec = CommandCodec(Copy)
        data = codec.encode(command)
        print(data, vars(codec.decode(data)) == vars(command))
        for kind in (Path, PurePath):
            plain = converter.write(kind(path))
            print(plain, converter.read(plain, kind) == path)
        print(type(path).__name__)
    """
    *on_windows, kind = output_of(WINDOWS_PATHS, program, tmp_path)
    assert kind == "WindowsPath"
    assert [*on_windows, "PosixPath"] == output_of("", program, tmp_path)
    assert all(line.endswith(" True") for line in on_windows)
