"""Where the control socket of a data directory is, and who may use it.

The socket is not in the directory: the path may be too long, some file systems hold no sockets, and ``shutil.copytree``
fails on one.  It is in Linux's abstract namespace, or else in a private directory under /tmp.

The data directory has a file with a secret, new at each start.  The socket's name is a hash of the secret and of the
directory's inode.  So nobody can take the name first, and a copy of the directory does not lead to the original's node.

House rule: each side checks the other's user, and a request must have the secret.  The user alone is not enough, since
containers that share a network share the abstract namespace, and each has a root.
"""

import hashlib
import os
import secrets
import socket
import struct
import sys
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import attrs

from trio_raft._storage.files import OsFiles

SECRET_NAME = "trio-raft.control"
SECRET_BYTES = 64

IS_ABSTRACT = sys.platform == "linux"
SOCKETS = Path("/tmp")
"""The directory for control sockets on systems that lack Linux's abstract socket namespace.

It is not ``TMPDIR``, which may be long, and differs between a service and a shell.
"""


class Connected(Protocol):
    """A connected socket, from the standard library or from Trio."""

    def getsockopt(self, level: int, option: int, size: int, /) -> bytes: ...


@attrs.frozen
class Address:
    """The name of a node's control socket, and the secret that requests must carry, for one run of the node."""

    secret: str = attrs.field(repr=False)
    name: str
    user: int
    """The id of the user who owns the file with the secret."""

    @property
    def path(self) -> str:
        """The Unix socket address to pass to ``bind`` and ``connect``."""
        return f"\0{self.name}" if IS_ABSTRACT else str(SOCKETS / self.name / "socket")

    def prepare(self) -> None:
        """Create the socket's private directory, if it needs one, before ``bind``.  Raises OSError."""
        if not IS_ABSTRACT:
            os.mkdir(SOCKETS / self.name, 0o700)

    def remove(self) -> None:
        """Remove the socket's file and its directory, if there are any."""
        if IS_ABSTRACT:
            return
        with suppress(OSError):
            # After a restart of the machine, another user may have put a link there.
            if os.lstat(SOCKETS / self.name).st_uid == os.geteuid():
                with suppress(FileNotFoundError):
                    os.unlink(self.path)
                os.rmdir(SOCKETS / self.name)


def read_address(directory: Path) -> Address:
    """Return the control socket's address for the node that last ran in ``directory``.  Blocks.  Raises OSError."""
    files = OsFiles()
    descriptor = files.open(directory / SECRET_NAME, write=False)
    try:
        return _address_in(descriptor, directory)
    finally:
        files.close(descriptor)


def renew_address(directory: Path) -> Address:
    """Write a new secret for the control socket, and return the socket's address.  Blocks.  Raises OSError.

    If the write fails, the old secret is kept.  Only the node that holds the directory's lock may call this.
    """
    # Overwritten and never removed: so it works on a full disk, and no file vanishes under a program that copies.
    descriptor = os.open(directory / SECRET_NAME, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600)
    try:
        _address_in(descriptor, directory).remove()  # A node that was killed leaves its socket behind.
        # A copy, or Kubernetes' fsGroup, may have widened the mode.  Some file systems have none.
        with suppress(OSError):
            os.fchmod(descriptor, 0o600)
        try:
            os.pwrite(descriptor, secrets.token_hex(SECRET_BYTES // 2).encode(), 0)
        except OSError:
            # A full copy-on-write file system refuses even this, and just then an operator needs the commands.
            if os.fstat(descriptor).st_size < SECRET_BYTES:
                raise
        return _address_in(descriptor, directory)
    finally:
        os.close(descriptor)


def _address_in(descriptor: int, directory: Path) -> Address:
    secret, found = os.pread(descriptor, SECRET_BYTES, 0).decode("ascii", "replace"), os.stat(directory)
    digest = hashlib.sha256(f"{secret} {found.st_dev} {found.st_ino}".encode()).hexdigest()
    return Address(secret, f"trio-raft-{digest[:32]}", os.fstat(descriptor).st_uid)


def user_of_peer(connected: Connected) -> int:
    """The user id of the process at the other end, as the kernel knows it.  Raises OSError."""
    # Linux's ucred and the BSDs' xucred (SOL_LOCAL, LOCAL_PEERCRED) both have it in their second four bytes.
    level, option = (socket.SOL_SOCKET, getattr(socket, "SO_PEERCRED", 0)) if sys.platform == "linux" else (0, 1)
    user: int = struct.unpack_from("II", connected.getsockopt(level, option, 128))[1]
    return user


def is_trusted(user: int, address: Address) -> bool:
    """Is ``user`` root, the user of this process, or the owner of the file with the control socket's secret?"""
    return user in (0, os.geteuid(), address.user)
