"""A program that runs a node and forks: the child keeps nothing of the node, and does the node no harm (S12)."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.processes.programs import STEADY_SECONDS
from tests.support.extent import extent
from tests.support.ports import held_ports
from trio_raft._runtime import forks

PROGRAM = """
import multiprocessing, os, sys
import trio, trio_raft

class Counter(trio_raft.StateMachine[int, int]):
    total = 0
    def apply(self, entry):
        self.total += entry.command
        return self.total

def open_files():
    return {name: os.readlink(f"/proc/self/fd/{name}") for name in os.listdir("/proc/self/fd")
            if os.path.islink(f"/proc/self/fd/{name}")}

def job(before, answers):
    inherited = [name for name in open_files().values() if name not in before]
    answers.send([name for name in inherited if name.startswith(("socket:", sys.argv[1]))])

async def main():
    before = set(open_files().values())
    members = {f"n{n}": f"127.0.0.1:{port}" for n, port in enumerate(sys.argv[3:])}
    timeouts = trio_raft.Timeouts(heartbeat_timeout=float(sys.argv[2]), election_timeout=float(sys.argv[2]))
    async with trio.open_nursery() as nursery:
        nodes = []
        for name in members:
            config = trio_raft.Config(node_id=name, cluster_id="forks", members=members, timeouts=timeouts,
                                      data_directory=f"{sys.argv[1]}/{name}")
            nodes.append(await nursery.start(trio_raft.serve_node, config, Counter()))
        leader_id = await nodes[0].wait_leader()
        leader = next(node for node in nodes if node.node_id == nodes[0].leader)
        await leader.propose(1)
        for round in range(3):
            receiver, sender = multiprocessing.Pipe(duplex=False)
            child = multiprocessing.get_context("fork").Process(target=job, args=(before, sender))
            child.start()
            sender.close()
            print("inherited:", receiver.recv())
            child.join()
            receiver.close()
            # The node does not notice it.
            print("total", await leader.propose(1), "term", leader.term)
        nursery.cancel_scope.cancel()

trio.run(main)
"""


@pytest.mark.processes
@pytest.mark.skipif(not hasattr(os, "fork") or not os.path.isdir("/proc/self/fd"), reason="needs fork and /proc")
def test_forked_child_inherits_neither_lock_nor_files_nor_sockets(tmp_path: Path) -> None:
    """A child made by ``multiprocessing`` has no file and no socket of the nodes, which go on undisturbed (S12)."""
    with held_ports(3) as ports:
        done = subprocess.run(
            [sys.executable, "-W", "ignore", "-c", PROGRAM, *map(str, [tmp_path, STEADY_SECONDS, *ports])],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
            env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
        )
    assert done.stderr == ""
    lines = done.stdout.splitlines()
    assert lines[::2] == ["inherited: []"] * 3
    terms = {line.split()[-1] for line in lines[1::2]}
    assert [line.split()[1] for line in lines[1::2]] == ["2", "3", "4"]
    assert len(terms) == 1


BUSY_THREADS = """
import os, sys, threading
from pathlib import Path
from trio_raft._storage.files import OsFiles, disk_use

directory, files = Path(sys.argv[1]), OsFiles()
(directory / "file").touch()

def repeat(work):
    while True:
        work()

for work in (
    lambda: files.sync_directory(directory),
    lambda: files.close(files.open(directory / "file", write=True)),
    lambda: disk_use(directory),
):
    threading.Thread(target=repeat, args=[work], daemon=True).start()
inherited = 0
for _ in range(int(sys.argv[2])):
    if not (child := os.fork()):
        paths = [os.path.realpath(f"/proc/self/fd/{name}") for name in os.listdir("/proc/self/fd")]
        os._exit(sum(path.startswith(str(directory)) for path in paths))
    inherited += os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
print(inherited)
"""


@pytest.mark.soak
@pytest.mark.skipif(not hasattr(os, "fork") or not os.path.isdir("/proc/self/fd"), reason="needs fork and /proc")
def test_forked_child_inherits_no_file_that_a_thread_opens_meanwhile(tmp_path: Path) -> None:
    """Also none that is open only for a moment, or has no owner yet (S12)."""
    words = [sys.executable, "-W", "ignore", "-c", BUSY_THREADS, str(tmp_path.resolve()), str(extent(40, 100))]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False, cwd=Path(__file__).parents[2])
    assert (done.stdout, done.stderr) == ("0\n", "")


def test_close_all_closes_only_the_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    """The child closes its copy of a socket and skips a closed one, and the parent's connection still works (S12)."""
    monkeypatch.setattr(forks, "_owners", {})
    parent, peer = socket.socketpair()
    with parent, peer, parent.dup() as closed, parent.dup() as copy:
        forks.close_socket_in_children(closed)
        forks.close_socket_in_children(copy)
        closed.close()
        descriptor = copy.fileno()
        forks._close_all()
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(descriptor)
        assert (copy.fileno(), len(forks._owners)) == (-1, 0)
        parent.sendall(b"x")
        assert peer.recv(1) == b"x"
