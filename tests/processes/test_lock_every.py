"""``trio-raft lock --every``, as real processes."""

import signal
import time

import pytest

import trio_raft.sync
from tests.processes.test_command_line import PATIENCE, shell  # noqa: F401

pytestmark = pytest.mark.usefixtures("warm_starts")

KEY = "trio_raft/started/nightly"


def line(*options, every="1h", command=("echo", "ran")):
    return "lock", "--every", every, *options, "nightly", "--", *command


@pytest.fixture
def store(shell):  # noqa: F811
    shell.serve()
    with trio_raft.sync.connect_store(shell.addresses[0]) as store:
        yield store


@pytest.fixture
def cron(shell, store):  # noqa: F811
    return shell


def wait_for(kind, watch):
    next(change for batch in watch for change in batch.changes if change.kind == kind)


def test_one_machine_runs_the_command(cron):
    """The others end silently while it runs, and also after it has failed."""
    machines = [cron.start(*line("--no-wait", command=("sh", "-c", "echo ran; read x; exit 7"))) for _ in range(3)]
    [running] = [machine for machine in machines if machine.stdout.readline()]
    for machine in machines:
        assert machine.communicate(b"\n" if machine is running else None, PATIENCE) == (b"", b"")
        assert machine.returncode == (7 if machine is running else 0)
    assert cron.run(*line()) == b""


def test_mistakes_claim_nothing(cron, store):
    """Not even for a moment, in which the other machines would skip the period."""
    before = store.list().revision
    (cron.directory / "plain").touch()
    assert b"No such file" in cron.run(*line(command=["./missing"]), status=127)
    assert b"Permission denied" in cron.run(*line(command=["./plain"]), status=126)
    assert b"ttl" in cron.run(*line("--ttl", "1"), status=2)
    assert b"limit" in cron.run(*line("--limit", "0"), status=2)
    assert b"must be from 1s" in cron.start(*line(every="1ms")).communicate(timeout=PATIENCE)[1]
    store.put("end", 1)
    assert [change.key for change in next(store.watch(after=before)).changes] == ["end"]


@pytest.mark.soak
def test_a_period_without_a_run_is_given_back(cron, store):
    (cron.directory / "broken").write_text("#!/no/such/interpreter\n")
    (cron.directory / "broken").chmod(0o755)
    cron.run(*line(command=["./broken"]), status=127)
    assert store.get(KEY) is None
    with store.lock("nightly", ttl=60):
        cron.run(*line("--no-wait"), status=124)
        assert store.get(KEY) is None

        stopped = cron.start(*line())
        wait_until_it_waits(store)
        stopped.terminate()
        assert stopped.wait(PATIENCE) == 128 + signal.SIGTERM
        assert store.get(KEY) is None

        watch = store.watch(KEY, timeout=PATIENCE)
        patient = cron.start(*line())
        wait_for("put", watch)
        assert cron.run(*line()) == b""
    assert patient.communicate(timeout=PATIENCE) == (b"ran\n", b"")


def test_starts_do_not_pile_up(cron, store):
    with store.lock("nightly", ttl=60):
        assert b"not granted within 5 s" in cron.run(*line(every="1s"), status=124)


def wait_until_it_waits(store):
    deadline = time.monotonic() + PATIENCE
    while not store.list_locks("nightly").items[0].waiting:
        assert time.monotonic() < deadline
        time.sleep(0.05)
