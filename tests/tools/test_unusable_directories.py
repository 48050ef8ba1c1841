"""A read-only or unreachable directory gets one line that names the cause and the next step."""

import os
import shutil
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.real_clock]

SERVE = "serve --machine blog:Blog --address 127.0.0.1:1"
TARGET = "--node-id n1 --cluster-id new"
IMPORT = f"import --machine blog:Blog --migrations 0 {TARGET}"


@pytest.fixture
def work(tmp_path):
    (tmp_path / "blog.py").write_text("import trio_raft\nclass Blog(trio_raft.ReplicatedSQLite):\n    pass\n")
    (tmp_path / "old.db").touch()
    (tmp_path / "disk/app").mkdir(parents=True)
    yield tmp_path
    (tmp_path / "disk").chmod(0o700)


def error_of(wrapper, arguments, work, leaves=()):
    if wrapper and not (
        shutil.which(wrapper[0]) and subprocess.run([*wrapper, "true"], cwd=work, check=False).returncode == 0
    ):
        pytest.skip(f"{wrapper[0]} does not work here")
    command = [*wrapper, sys.executable, "-m", "trio_raft", *arguments.split()]
    done = subprocess.run(command, cwd=work, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode in ((2,) if arguments.startswith("serve") else (1, 2))
    (line,) = done.stderr.splitlines()
    assert sorted(str(each.relative_to(work)) for each in [*work.glob("data"), *work.glob("data/*")]) == [*leaves]
    return line


WRITERS = [
    f"{SERVE} -d disk/app",
    f"{SERVE} -d disk/new",
    f"{SERVE} -d data --database disk/app/blog.db",
    f"init disk/app {TARGET}",
    f"{IMPORT} old.db --to disk/app",
    f"{IMPORT} old.db --to disk/new",
]


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("arguments", WRITERS)
def test_read_only_file_system(work, arguments):
    script = 'mount --bind disk disk && mount -o remount,bind,ro disk && exec "$@"'
    line = error_of(["unshare", "--mount", "sh", "-c", script, "sh"], arguments, work)
    assert "read-only file system; make the mount writable" in line.lower()


def without_privileges():
    """Without its capabilities, root obeys permissions like any user."""
    return ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("arguments", WRITERS)
def test_directory_below_one_that_cannot_be_entered(work, arguments):
    (work / "disk").chmod(0)
    assert f"this user may not enter {work / 'disk'}," in error_of(without_privileges(), arguments, work)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("arguments", [f"{SERVE} -d disk/new", f"{SERVE} -d data --database disk/blog.db"])
def test_directory_without_write_permission(work, arguments):
    (work / "disk").chmod(0o500)
    assert f"give this user access to {work / 'disk'}" in error_of(without_privileges(), arguments, work)


def test_unreachable_client_certificate_is_not_called_missing(work):
    (work / "serve.toml").write_text('tls = "disk/n1"\n')
    (work / "disk").chmod(0)
    assert "client cannot be reached" in error_of(without_privileges(), "get key --config serve.toml", work)


@pytest.mark.soak
def test_unreachable_source_is_not_called_missing(work):
    (work / "disk").chmod(0)
    reserved = "data", "data/recovery.partial"
    assert "Permission denied" in error_of(without_privileges(), f"{IMPORT} disk/old.db --to data", work, reserved)
