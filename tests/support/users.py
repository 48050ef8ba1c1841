"""Acting as another user of this machine, which only root can do."""

import os
import pwd
import shutil
import sys

import pytest

from tests.etcd.programs import missing

needs_another_user = pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="only root can act as another user, and only Linux names users"
)


def without_root() -> list[str]:
    """What to put before a command, so that it runs as the user nobody instead of root.

    That user keeps root's access to files: the interpreter, the checkout and pytest's directories may be private.
    """
    if os.geteuid() != 0:
        return []
    nobody = pwd.getpwnam("nobody")
    return [
        shutil.which("setpriv") or missing("setpriv (Debian: util-linux), or another user than root"),
        f"--reuid={nobody.pw_uid}",
        f"--regid={nobody.pw_gid}",
        "--clear-groups",
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
        "--securebits=+no_setuid_fixup",  # access(2) then counts that capability too
    ]
