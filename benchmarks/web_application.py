"""Measures the set-up of docs/web-applications.md: three members of ``serve --machine``, each beside a gunicorn.

The programs are those of the page. Each caller sends one HTTP request at a time, on a new connection.
"""

import argparse
import itertools
import json
import os
import re
import signal
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import trio
from comparison.children import BenchmarkFailed, deadline, progress
from comparison.machine import Meter, description, held_ports, with_descendants
from comparison.program import count, counts, positive, work_until_signal, writable_directory
from comparison.tables import Row, medians, print_table

import trio_raft

GUIDE = Path(__file__).parents[1] / "docs" / "web-applications.md"
MEMBERS = ("n1", "n2", "n3")
POSTS = 120
"""Written before the first turn, which also starts the workers.  The reads ask for these."""
DEADLINE_SECONDS = 120.0

COLUMNS = {
    "load": "{}",
    "callers": "{:.0f}",
    "per_second": "{:,.0f}",
    "p50_ms": "{:.1f}",
    "p99_ms": "{:.1f}",
    "others_percent": "{:.0f}",
}

numbers = itertools.count()


def write_request() -> bytes:
    """Adds a post with a title of 100 bytes."""
    body = f"title={next(numbers):0100}"
    headers = f"Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {len(body)}"
    return f"POST /posts HTTP/1.0\r\n{headers}\r\n\r\n{body}".encode()


def read_request() -> bytes:
    """Reads a post by its id."""
    return f"GET /posts/{next(numbers) % POSTS + 1} HTTP/1.0\r\n\r\n".encode()


def save_programs(directory: Path, ports: list[int]) -> None:
    """Save the guide's files, with these ports for the members."""
    _, page = GUIDE.read_text(encoding="utf-8").split("## Flask with several workers")
    for shown, port in enumerate(ports, start=7101):
        page = page.replace(f':{shown}"', f':{port}"')
    blocks = re.findall(r"```(?:python|toml)\n(.*?)```", page, flags=re.DOTALL)
    for name, text in zip(("blog.py", "db.py", "app.py", "blog.toml"), blocks, strict=False):
        (directory / name).write_text(text, encoding="utf-8")


@contextmanager
def running(directory: Path, command: str, *descriptors: int) -> Iterator[int]:
    """Run a module of Python during the block. Yields the id of its process."""
    variables = {**os.environ, "PYTHONPATH": str(Path(trio_raft.__file__).parents[1])}
    words = [sys.executable, "-m", *command.split()]
    with subprocess.Popen(
        words, cwd=directory, env=variables, stdout=sys.stderr, pass_fds=descriptors, start_new_session=True
    ) as process:
        try:
            yield process.pid
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


async def status_of(port: int, request: bytes) -> bytes:
    """Send a request, and return the status of its response."""
    response = b""
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        await stream.send_all(request)
        async for part in stream:
            response += part
    return response[len(b"HTTP/1.0 ") :][:3]


async def fill(ports: list[int]) -> None:
    """Write the first posts, once the cluster has a leader."""
    with deadline(DEADLINE_SECONDS, "the first posts"):
        for port in itertools.islice(itertools.cycle(ports), POSTS):
            while await status_of(port, write_request()) != b"200":  # noqa: ASYNC110
                await trio.sleep(0.1)


async def turn(ports: list[int], request: Callable[[], bytes], callers: int, seconds: float, meter: Meter) -> Row:
    """Let the callers share the web servers evenly. Raises BenchmarkFailed unless all requests succeed."""
    times: list[float] = []
    statuses: set[bytes] = set()
    began = time.perf_counter()

    async def call(port: int) -> None:
        while (sent := time.perf_counter()) < began + seconds:
            statuses.add(await status_of(port, request()))
            times.append(time.perf_counter() - sent)

    with deadline(seconds + DEADLINE_SECONDS, "the responses"):
        async with trio.open_nursery() as nursery:
            for port in itertools.islice(itertools.cycle(ports), callers):
                nursery.start_soon(call, port)
    if statuses != {b"200"}:
        raise BenchmarkFailed(f"the responses had the statuses {b', '.join(sorted(statuses)).decode()}")
    return {
        "per_second": len(times) / (time.perf_counter() - began),
        "p50_ms": 1000 * statistics.median(times),
        "p99_ms": 1000 * sorted(times)[len(times) * 99 // 100],
        "others_percent": 100 * meter.read().others_share,
    }


async def measure(options: argparse.Namespace, directory: Path) -> None:
    """Start all processes, and print the figures."""
    progress(description(directory))
    rows: list[Row] = []
    with ExitStack() as stack:
        save_programs(directory, stack.enter_context(held_ports(len(MEMBERS))))
        processes: list[int] = []
        ports: list[int] = []
        for member in MEMBERS:
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            ports.append(listener.getsockname()[1])
            serve = f"trio_raft serve --config blog.toml --node-id {member} -d {member} --log-level error"
            web = f"gunicorn --workers {options.workers} --preload --no-control-socket --log-level error"
            web += f" --bind fd://{listener.fileno()} app:app"
            processes.append(stack.enter_context(running(directory, serve)))
            processes.append(stack.enter_context(running(directory, web, listener.fileno())))
        await fill(ports)
        loads = {"reads": read_request, "writes": write_request}
        for load in [*loads] * options.rounds:
            for callers in options.callers:
                figures = await turn(ports, loads[load], callers, options.seconds, Meter(with_descendants(processes)))
                rows.append({"load": load, "callers": callers, **figures})
    rows = medians(rows, ["load", "callers"])
    if options.json:
        print(json.dumps(rows))
    else:
        print_table(rows, COLUMNS)


def main() -> int:
    """Returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workers", type=count, default=4, help="of each gunicorn (default: 4)")
    parser.add_argument("--callers", type=counts, default=[1, 24], help="in all (default: 1,24)")
    parser.add_argument("--seconds", type=positive, default=2.0, help="of a turn (default: 2)")
    parser.add_argument("--rounds", type=count, default=3, help="(default: 3)")
    parser.add_argument("--directory", type=writable_directory, help="measure the disk of this directory")
    parser.add_argument("--json", action="store_true", help="print the figures as one line of JSON")
    options = parser.parse_args()
    return trio.run(partial(work_until_signal, partial(measure, options), prefix="web-", inside=options.directory))


if __name__ == "__main__":
    sys.exit(main())
