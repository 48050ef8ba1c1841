"""Small ext4 file systems, each in an image file on a loop device, whose power can be cut.

``cut_power`` uses ext4's shutdown ioctl: the file system writes nothing more, and every operation on it fails. What
was synced is in the image. The rest exists only in memory, and unmounting drops it. The next mount replays ext4's
journal, as after a real power cut. Each cut proves itself: it drops a file that was written right before and never
synced. One thing is kinder than some real disks: what a program writes past the system's cache (O_DIRECT) survives a
cut even without a sync.

``begin_lying`` makes a disk that lies: it reports syncs as done, but forgets them at the next power cut. So it does not
matter by which system call a program syncs.

House rule: every mount belongs to a mount namespace of this process. So the system removes the mounts and their loop
devices when the process and its children have ended, even after SIGKILL.
"""

import ctypes
import errno
import fcntl
import os
import struct
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

MEBIBYTE = 1 << 20

IMAGE_BYTES = 64 * MEBIBYTE

CLONE_NEWNS = 0x0002_0000
"""``unshare``: a mount namespace of its own. Python has ``os.unshare`` only since 3.12."""

EXT4_IOC_SHUTDOWN = 0x8004_587D
"""``_IOR('X', 125, __u32)``, since Linux 4.11."""

FLUSH_JOURNAL, DROP_JOURNAL = 1, 2
"""The argument of EXT4_IOC_SHUTDOWN: commit the running transaction of ext4's own journal first, or not."""

SYSTEM_PATHS = ("/usr/sbin", "/sbin")
"""The programs for file systems are here. After ``su`` these directories may be absent from PATH."""

BALLAST, UNSYNCED = "ballast", "unsynced"
"""The file that takes all free space, and the one that a power cut must drop. A node ignores them in its data
directory, as it ignores ``lost+found``."""


class CannotMount(Exception):
    """A command of the system failed, or did not do what it should. The text names it and says why."""


class FileSystem:
    """One file system. All methods block, and raise CannotMount."""

    def __init__(self, image: Path, mount_point: Path) -> None:
        self._image = image
        self._mount_point = mount_point
        self._mounted = False
        self._remembered = image.with_suffix(".remembered")
        """While the disk lies: what it will contain after the next power cut."""

    def make(self) -> None:
        """Make and mount an empty file system."""
        with self._image.open("wb") as image:
            image.truncate(IMAGE_BYTES)
        self._mount_point.mkdir()
        _run("mkfs.ext4", "-q", "-F", "-m", "0", str(self._image))
        self.mount()

    def mount(self) -> None:
        """Mount the file system, and replay its journal."""
        _run("mount", "-t", "ext4", "-o", "loop", str(self._image), str(self._mount_point))
        self._mounted = True

    def unmount(self, *, lazy: bool = False) -> None:
        """Unmount the file system, if it is mounted. The system then frees its loop device.

        ``lazy`` works even if a process still uses the file system; the system unmounts it when that has ended.
        """
        if self._mounted:
            _run("umount", *(["--lazy"] if lazy else []), str(self._mount_point))
            self._mounted = False

    def cut_power(self, *, flush_journal: bool) -> None:
        """Stop all writing at once. Call ``power_on`` when no process uses the file system any more."""
        (self._mount_point / UNSYNCED).write_bytes(bytes(4096))
        descriptor = os.open(self._mount_point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            how = FLUSH_JOURNAL if flush_journal else DROP_JOURNAL
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("=I", how))
        except OSError as error:
            raise CannotMount(f"this Linux cannot shut down ext4: {error.strerror}") from error
        finally:
            os.close(descriptor)

    def power_on(self) -> None:
        """Mount the file system again after a power cut."""
        self.unmount()
        if self._remembered.exists():
            self._remembered.rename(self._image)
        self.mount()
        unsynced = self._mount_point / UNSYNCED
        if unsynced.exists() and unsynced.stat().st_size:
            raise CannotMount("a power cut kept data that was never synced, so this machine cannot show a loss")
        unsynced.unlink(missing_ok=True)

    def begin_lying(self) -> None:
        """From now on, what is synced survives only until the next power cut."""
        _run("fsfreeze", "--freeze", str(self._mount_point))
        try:
            _run("cp", str(self._image), str(self._remembered))  # It keeps the holes, unlike shutil.
        finally:
            _run("fsfreeze", "--unfreeze", str(self._mount_point))

    def fill(self) -> None:
        """Take all free space."""
        descriptor = os.open(self._mount_point / BALLAST, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            taken, step = 0, MEBIBYTE
            while step >= 1024:
                try:
                    os.posix_fallocate(descriptor, taken, step)
                    taken += step
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step //= 2
        finally:
            os.close(descriptor)

    def free(self) -> None:
        """Free the space that ``fill`` took."""
        (self._mount_point / BALLAST).unlink()


@contextmanager
def file_systems(directory: Path, names: Sequence[str]) -> Iterator[dict[str, FileSystem]]:
    """Make one file system for each name, mounted at ``directory / name``. Unmount all at the end."""
    made = {name: FileSystem(directory / f"{name}.img", directory / name) for name in names}
    try:
        for file_system in made.values():
            file_system.make()
        yield made
    finally:
        for file_system in made.values():
            file_system.unmount(lazy=True)


def why_no_power_cuts(directory: Path) -> str:
    """Why this process cannot cut the power of a file system; empty if it can. ``directory`` is for a trial.

    From then on, all mounts are visible only to this process and its children. Call this before the process starts a
    thread: the other threads would keep the old namespace.
    """
    if sys.platform != "linux":
        return "this needs Linux: a power cut is a function of its file system ext4"
    if os.geteuid() != 0:
        return "this needs root, for mounting: sudo make torture"
    os.environ["PATH"] = os.pathsep.join([os.environ.get("PATH", os.defpath), *SYSTEM_PATHS])
    try:
        _enter_own_mount_namespace()
        with file_systems(directory, ["probe"]) as made:
            made["probe"].cut_power(flush_journal=False)
            made["probe"].power_on()
    except CannotMount as error:
        return f"{error}; a container needs --privileged"
    return ""


def _enter_own_mount_namespace() -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise CannotMount(f"unshare: {os.strerror(ctypes.get_errno())}")
    _run("mount", "--make-rprivate", "/")


def _run(*command: str) -> None:
    try:
        # A process group of its own: Ctrl-C in the terminal must not end half a command.
        done = subprocess.run(command, check=False, capture_output=True, text=True, process_group=0)
    except FileNotFoundError:
        raise CannotMount(f"{command[0]} is missing: apt install e2fsprogs mount util-linux") from None
    if done.returncode != 0:
        said = done.stderr.strip().splitlines() or [f"{' '.join(command)}: status {done.returncode}"]
        raise CannotMount(said[0].rstrip("."))
