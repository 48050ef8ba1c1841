"""How the benchmarks treat their children and sockets, without a cluster.  ``test_benchmark.py`` runs the commands."""

import errno
import socket
import sys
from pathlib import Path

import pytest
import trio
from comparison import gateway, store
from comparison.children import BenchmarkFailed, deadline, run_child
from comparison.machine import held_ports
from comparison.systems import baseline

import gateway_client
from node_program import RequestFailed
from tests.processes.programs import ROOT, TIMEOUT_SECONDS


async def test_baseline_runs_the_other_package(tmp_path: Path) -> None:
    """A baseline that cannot be imported fails with its own error, also in the root of this checkout."""
    (tmp_path / "trio_raft").mkdir()
    (tmp_path / "trio_raft" / "__init__.py").write_text("raise SystemExit('the other package')")
    other = baseline(tmp_path)
    for system in (gateway.with_gateway(other), store.as_store(other)):
        ended = await trio.run_process(system.program, capture_stderr=True, check=False, cwd=ROOT)
        assert ended.stderr == b"the other package\n"


def test_held_port_is_free_only_for_a_server() -> None:
    with held_ports(1) as [port], socket.socket() as other:
        with pytest.raises(OSError, match=rf"\[Errno {errno.EADDRINUSE}\]"):
            other.bind(("127.0.0.1", port))
        socket.create_server(("127.0.0.1", port)).close()


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"HTTP/1.1 503 Unavailable\r\nContent-Length: 4\r\n\r\ngood", "status 503"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", "a wrong answer"),
        (b"", "closed a connection"),
    ],
)
def test_gateway_client_refuses_a_bad_answer(answer: bytes, reason: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        connection = gateway_client.Connection(f"127.0.0.1:{server.getsockname()[1]}")
        with connection.socket, server.accept()[0] as member:
            connection.send(gateway_client.Exchange(b"request", b"good"))
            member.sendall(answer)
            member.shutdown(socket.SHUT_WR)
            with pytest.raises(RequestFailed, match=reason):
                connection.receive()


async def test_deadline_names_the_wait(autojump_clock: trio.abc.Clock) -> None:
    with pytest.raises(BenchmarkFailed, match="waited 600 s in vain for a snapshot"), deadline(600, "a snapshot"):
        await trio.sleep_forever()


@pytest.mark.parametrize(
    ("program", "within", "reason"),
    [
        ("raise SystemExit('no disk')", TIMEOUT_SECONDS, "n1 ended: no disk"),
        ("input(); print('{', end='')", TIMEOUT_SECONDS, "n1 ended: it left no message"),
        ("input(); input()", 0.1, "n1 did not answer 'usage' within 0.1 s"),
    ],
)
async def test_child_without_an_answer(program: str, within: float, reason: str, tmp_path: Path) -> None:
    """The failure says why. Half a line is no answer, and the log of an earlier process is no reason."""
    log = tmp_path / "n1.log"
    log.write_text("an earlier error\n")
    async with run_child("n1", [sys.executable, "-c", program], log) as child:
        with pytest.raises(BenchmarkFailed, match=reason):
            await child.ask(do="usage", within=within)
    assert child.process.returncode is not None
