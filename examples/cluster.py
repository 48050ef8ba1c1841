"""A Raft cluster on this host, for trying out failures: real processes, real sockets and real disk syncs.

Without options it writes all the time and shows a live view; keys kill, pause and restart nodes. Without a terminal it
is a tour of half a minute: writes, a killed leader, a restart. With --script it runs the given steps and prints a
report. Every write uses a new key and is checked at the end: if a node acknowledged it, every replica must have it.
"""

import argparse
import importlib
import importlib.util
import json
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

try:
    import attrs
    import trio

    importlib.import_module("trio_raft")  # only the nodes use it; if it is missing, say so here and not in their logs
except (ImportError, AttributeError) as error:  # missing, or too old
    print(f"{sys.argv[0]}: {error}; run `make demo` once, then .venv/bin/python {sys.argv[0]} …", file=sys.stderr)
    sys.exit(2)

from cluster_demo.arguments import has_terminal, read_arguments
from cluster_demo.child import DidNotStart, NoAnswer
from cluster_demo.cluster import Cluster, Feed, FeedLine, TimedOut
from cluster_demo.keys import handle_keys, unbuffered_keys
from cluster_demo.output import ends_with_its_reader
from cluster_demo.script import ScriptError, run_script, verify
from cluster_demo.tour import tour
from cluster_demo.verdict import Verdict, count_lost
from cluster_demo.writes import Failover, Outcome, Writes

PLAIN_FIGURES_SECONDS = 2.0
"""The time between two lines of figures when there is no live view."""

LAST_CHECK_SECONDS = 5.0
"""After the key q, the final comparison takes at most this long. It needs a majority of the nodes."""

LINES_AFTER_LIVE = 10
"""The live view leaves nothing on the screen, so this many events are printed after it."""

FOR_PAGES = ("hypercorn", "prometheus_client")
"""The packages of the extra monitoring. Without them the nodes serve no status pages."""

GOOD, BAD, WRONG_INPUT, TIMED_OUT, INTERRUPTED = 0, 1, 2, 3, 130
"""The exit statuses; the help describes them."""


@attrs.frozen(kw_only=True)
class Result:
    """How a run ended."""

    status: int
    verdict: Verdict | None = None
    error: str | None = None


def main() -> None:
    """Read the arguments, run, and end with the exit status that the help names."""
    arguments = read_arguments(__doc__ or "")
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it is ignored, the exit status of each child reads as 0.
    try:
        with ends_with_its_reader(), data_directory(arguments.directory) as directory:
            sys.exit(trio.run(run, arguments, directory))
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


async def run(arguments: argparse.Namespace, directory: Path) -> int:
    """Start the nodes, run the script or the live view, and report. Returns when every child process has ended."""
    live = can_show_live(arguments)
    feed = Feed(show=(lambda _line: None) if live else print_line)
    result = Result(status=INTERRUPTED, error="interrupted")
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
        async with trio.open_nursery() as children:
            cluster = Cluster(
                children,
                feed,
                directory,
                size=arguments.nodes,
                node_options=[
                    f"--heartbeat-timeout={arguments.heartbeat_timeout}",
                    f"--snapshot-threshold={arguments.snapshot_threshold}",
                    f"--trailing={arguments.trailing}",
                    *(["--thread"] if arguments.thread else []),
                ],
                timeout_seconds=arguments.patience,
                tls=arguments.tls,
                pages=arguments.script is None and all(map(importlib.util.find_spec, FOR_PAGES)),
            )
            writes = Writes(cluster, writers=arguments.writers, to_any_node=arguments.clients == "any")
            writes.on_failover_ended = lambda failover: children.start_soon(report_failover, cluster, writes, failover)
            if arguments.script is not None and arguments.rate is not None:
                children.start_soon(partial(writes.write_steadily, per_second=arguments.rate))
            with trio.CancelScope() as work:
                children.start_soon(cancel_on_signal, signals, work)
                result = await start_and_work(arguments, cluster, writes, directory, live=live)
            children.cancel_scope.cancel()
    report(arguments, cluster, writes, result, live=live)
    return result.status


async def start_and_work(
    arguments: argparse.Namespace, cluster: Cluster, writes: Writes, directory: Path, *, live: bool
) -> Result:
    """Run the script or the live view, and turn errors into a result."""
    try:
        cluster.feed.say(f"starting {arguments.nodes} nodes, data in {directory}")
        await cluster.start()
        for name, address in cluster.pages.items():
            cluster.feed.say(f"status page of {name}: http://{address}/")
        if arguments.script is not None:
            # The first election needs every node, so a script may stop nodes only after it.
            await cluster.leader_in_time("start")
            verdict = await run_script(arguments.script, cluster, writes)
        else:
            verdict = await play(arguments, cluster, writes, live=live)
    except (TimedOut, DidNotStart) as error:
        return Result(status=TIMED_OUT, error=str(error))
    except ScriptError as error:
        return Result(status=WRONG_INPUT, error=str(error))
    crashed = any(child.crashes for child in cluster.children.values())
    good = verdict.good and not crashed
    if arguments.tour:
        acknowledged = f"{writes.ledger.count(Outcome.ACKNOWLEDGED):,} acknowledged writes"
        found = (
            f"all {acknowledged} are on every node" if good else f"FAILED after {acknowledged}; the lines above say why"
        )
        cluster.feed.say(f"verdict: {found}")
    return Result(status=GOOD if good else BAD, verdict=verdict)


async def play(arguments: argparse.Namespace, cluster: Cluster, writes: Writes, *, live: bool) -> Verdict:
    """Write at a steady rate until the user quits, the tour ends or the time is up; then verify."""
    problem: TimedOut | DidNotStart | None = None
    async with trio.open_nursery() as view:
        view.start_soon(show, cluster, writes, live)
        async with trio.open_nursery() as load:
            load.start_soon(partial(writes.write_steadily, per_second=arguments.rate))
            with trio.move_on_after(arguments.seconds):
                try:
                    await (tour(cluster, writes) if arguments.tour else wait_for_quit(cluster, live))
                except (TimedOut, DidNotStart) as error:
                    problem = error  # raised below, outside the nurseries, which would put it into a group
                    load.cancel_scope.cancel()
            writes.finish()
            if live:
                cluster.timeout_seconds = min(cluster.timeout_seconds, LAST_CHECK_SECONDS)
            load.cancel_scope.deadline = trio.current_time() + cluster.timeout_seconds
        view.cancel_scope.cancel()
    if problem is not None:
        raise problem
    if live:
        switch_to_plain_lines(cluster.feed)
    return await verify(cluster, writes)


async def wait_for_quit(cluster: Cluster, live: bool) -> None:
    """Handle keys until the user quits. Without a live view there are no keys."""
    if not live:
        await trio.sleep_forever()
    with unbuffered_keys():
        await handle_keys(cluster)


async def show(cluster: Cluster, writes: Writes, live: bool) -> None:
    """Draw the live view, or print a line of figures every few seconds."""
    if live:
        from cluster_demo.live import show_live  # noqa: PLC0415  # rich is optional

        await show_live(cluster, writes)
    while True:
        await trio.sleep(PLAIN_FIGURES_SECONDS)
        leader, p99 = cluster.leader(), writes.recent_percentile(0.99)
        cluster.feed.say(
            f"{writes.recent_rate():.0f} writes/s, p99 {milliseconds(p99) or '–'} ms, "
            f"leader {leader.name if leader else 'unknown'}"
        )


async def report_failover(cluster: Cluster, writes: Writes, failover: Failover) -> None:
    """Report how long a failover took, and how many acknowledged writes the new leader lacks."""
    leader = failover.leader
    if leader is None or failover.milliseconds is None:
        raise AssertionError("only a failover that has ended is reported")
    happened = describe_failover(failover, leader.name)
    try:
        lost = await count_lost(cluster, writes.ledger, leader)
    except NoAnswer as error:
        cluster.feed.say(f"{happened}; acknowledged writes not checked: {error}")
    else:
        cluster.feed.say(f"{happened}, {lost} acknowledged writes lost")
    failover.is_reported = True


def describe_failover(failover: Failover, leader: str) -> str:
    """One sentence: which node was stopped, which one leads now, and how long that took."""
    same = leader == failover.stopped
    if failover.leader_stayed:
        leads = f"{'it' if same else leader} stays leader of term {failover.term}"
    else:
        leads = f"{leader} leader {'again, ' if same else ''}of term {failover.term}"
    since = " with a majority" if failover.lacked_majority else ""
    return f"{failover.stopped} {failover.how} → {leads} after {failover.leader_milliseconds:.0f} ms{since}"


async def cancel_on_signal(signals: AsyncIterator[int], scope: trio.CancelScope) -> None:
    """Cancel at the first Ctrl-C, SIGTERM or SIGHUP."""
    async for _ in signals:
        scope.cancel()


def report(arguments: argparse.Namespace, cluster: Cluster, writes: Writes, result: Result, *, live: bool) -> None:
    """Print the last events if there was a live view, then the error, then the figures or the JSON object."""
    if live and cluster.feed.show is not print_line:
        switch_to_plain_lines(cluster.feed)
    if result.error:
        print(f"{Path(sys.argv[0]).name}: {result.error}", file=sys.stderr, flush=True)
    summary = summarize(arguments, cluster, writes, result)
    if arguments.json:
        print(json.dumps(summary), flush=True)
    else:
        shown = [f"{name} {value}" for name, value in summary.items() if isinstance(value, int | float)]
        print(fit_to_terminal(shown), flush=True)


def summarize(arguments: argparse.Namespace, cluster: Cluster, writes: Writes, result: Result) -> dict[str, object]:
    """The JSON object; the help describes it."""
    ledger, verdict = writes.ledger, result.verdict
    counts = [child.snapshots() for child in cluster.children.values()]
    return {
        "acknowledged": ledger.count(Outcome.ACKNOWLEDGED),
        "unknown": ledger.count(Outcome.UNKNOWN),
        "refused": ledger.count(Outcome.REFUSED),
        "lost": verdict.lost if verdict else None,
        "phantom": verdict.phantom if verdict else None,
        "applied_twice": verdict.applied_twice if verdict else None,
        "identical": verdict.identical if verdict else None,
        "failover_ms": [rounded(failover.milliseconds) for failover in writes.failovers],
        "nodes": arguments.nodes,
        "members": cluster.members,
        "compared": verdict.compared if verdict else [],
        "not_compared": verdict.not_compared if verdict else sorted(cluster.members),
        "snapshots_taken": sum(taken for taken, _ in counts),
        "snapshots_installed": sum(installed for _, installed in counts),
        "first_index": verdict.first_index if verdict else {},
        "writes_per_second": rounded(writes.writes_per_second()),
        "p50_ms": milliseconds(writes.percentile(0.50)),
        "p99_ms": milliseconds(writes.percentile(0.99)),
        "longest_pause_ms": milliseconds(writes.longest_pause),
        "elapsed_s": rounded(cluster.feed.elapsed()),
        "crashed": [child.name for child in cluster.children.values() if child.crashes],
        "error": result.error,
        "events": [{"at_s": rounded(line.at), "text": line.text} for line in cluster.feed.lines],
    }


def fit_to_terminal(items: list[str]) -> str:
    """Join the items in one line. On a terminal use several lines, so that no item is broken in two."""
    if not sys.stdout.isatty():
        return ", ".join(items)
    lines = [""]
    for item in items:
        if len(lines[-1]) + len(item) + 2 > shutil.get_terminal_size().columns:
            lines.append("")
        lines[-1] += f"{item}, "
    return "\n".join(line.rstrip() for line in lines).rstrip(",")


def switch_to_plain_lines(feed: Feed) -> None:
    """After the live view: print its last events, and print every further event as it happens."""
    for line in list(feed.lines)[-LINES_AFTER_LIVE:]:
        print_line(line)
    feed.show = print_line


def print_line(line: FeedLine) -> None:
    """Print one event."""
    print(f"{line.at:8.2f} s  {line.text}", flush=True)


def milliseconds(seconds: float | None) -> float | None:
    """Convert seconds to milliseconds, rounded."""
    return None if seconds is None else rounded(seconds * 1000)


def rounded(value: float | None) -> float | None:
    """Round to two digits after the point."""
    return None if value is None else round(value, 2)


def can_show_live(arguments: argparse.Namespace) -> bool:
    """Is there a terminal for drawing and for keys, and is rich installed?"""
    if arguments.script is not None or arguments.json:
        return False
    if not has_terminal():
        return False
    if importlib.util.find_spec("rich") is None:
        print("Continuing with plain lines. The live view needs the extra 'demo', or just: pip install rich")
        return False
    return True


@contextmanager
def data_directory(wanted: Path | None) -> Iterator[Path]:
    """Yield the directory that the user named, or a temporary one, which is removed at the end."""
    if wanted is None:
        with tempfile.TemporaryDirectory(prefix="trio_raft-") as temporary:
            yield Path(temporary)
    else:
        yield wanted


if __name__ == "__main__":
    main()
