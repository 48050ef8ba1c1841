"""The suites in the wheels of etcd3gw and tooz give the same results through a follower of three as with etcd."""

import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager, suppress
from xml.etree import ElementTree

import pytest

from tests.etcd.programs import need_modules, plain_environment
from tests.etcd.servers import our_cluster, real_etcd

pytestmark = [pytest.mark.usefixtures("warm_starts"), pytest.mark.real_clock]

# Only these use etcd. The other modules test other drivers, and some would dial those drivers' default ports.
SUITES = ("etcd3gw.tests.test_etcd3gw", "tooz.tests.test_coordination", "tooz.tests.test_partitioner")
LEFT_OUT = "test_connection_error_bad_host"
"""It dials a port that is not ours."""

WORKERS = 4
"""The suites sleep for three minutes, and their tests share no keys."""

SAMPLE = {
    "etcd3gw.tests.test_etcd3gw::TestEtcd3Gateway": (
        "client_status client_members client_with_keys_and_values get_and_delete_prefix replace_success create_fail "
        "client_lease_with_keys watch_prefix client_lock_acquire_release"
    ),
    "tooz.tests.test_coordination::TestAPI": "join_group leave_group delete_group heartbeat get_lock_multiple_coords",
    "tooz.tests.test_partitioner::TestPartitioner": "hashring_size",
}
"""The gate's tests of each class."""

DEADLINE_SECONDS = 400


@contextmanager
def running_suites(server, directory, tests=SUITES, workers=WORKERS):
    """Yields a function that waits for the end, and returns the outcome of each test."""
    directory.mkdir()
    # The suites get none of our settings and none of our plugins.
    (directory / "pytest.ini").touch()
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "xdist.plugin", f"-n={workers}"]
    command += ["--dist=worksteal", "--config-file=pytest.ini", "--noconftest", "--junit-xml=results.xml", "-v"]
    command += ["-k", f"not {LEFT_OUT}", "--pyargs", *tests]
    variables = {
        "TOOZ_TEST_URL": f"etcd3+{server.url}",
        "TOOZ_TEST_HTTP_URL": server.url,
        "TOOZ_TEST_ETCD_PORT": str(server.port),
        "HOME": str(directory),
        "TMPDIR": str(directory),
    }
    log = directory / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd=directory,
            env=plain_environment() | variables,
            start_new_session=True,
        )

    def outcomes():
        process.wait(DEADLINE_SECONDS)
        cases = ElementTree.parse(directory / "results.xml").iter("testcase")
        return {(case.get("classname"), case.get("name")): case[0].tag if len(case) else "passed" for case in cases}

    try:
        yield outcomes
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        print(f"---- with {server.name}\n{log.read_text()}")  # noqa: T201  # pytest shows it after a failure


OUTCOMES = {"passed": 103, "skipped": 17}
"""With etcd.  The suites skip what the client itself lacks."""


@pytest.mark.real_clock
def test_sample_of_each_suite_passes(tmp_path):
    need_modules("etcd3gw", "tooz", "oslotest")
    tests = [f"{owner}::test_{name}" for owner, names in SAMPLE.items() for name in names.split()]
    with (
        our_cluster(tmp_path / "store") as store,
        running_suites(store.follower(), tmp_path / "ours", tests, workers=0) as ours,
    ):
        assert Counter(ours().values()) == {"passed": len(tests)}


@pytest.mark.soak
def test_suites_pass(tmp_path):
    need_modules("etcd3gw", "tooz", "oslotest")
    with our_cluster(tmp_path / "store") as store, running_suites(store.follower(), tmp_path / "ours") as ours:
        assert Counter(ours().values()) == OUTCOMES


@pytest.mark.soak
def test_same_results_as_with_etcd(tmp_path):
    need_modules("etcd3gw", "tooz", "oslotest")
    with (
        real_etcd(tmp_path / "etcd") as etcd,
        our_cluster(tmp_path / "store") as store,
        running_suites(etcd, tmp_path / "theirs") as theirs,
        running_suites(store.follower(), tmp_path / "ours") as ours,
    ):
        outcomes = ours()
        assert outcomes == theirs()
    assert Counter(outcomes.values()) == OUTCOMES
