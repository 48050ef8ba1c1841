"""Compares trio_raft with other systems, with real processes, sockets and disk syncs.

All systems take turns in every round, so that slow changes of the machine affect all of them. The table shows medians
over the rounds; both sides of a ratio come from the round with the median ratio. Each caller writes a command, waits
until it is committed and applied, and writes the next one.

Columns:
  cpu_us_per_command         processor time of all processes per command
  leader_cpu_us_per_command  the same for the leader's process; it includes the callers, but not for etcd, whose callers
                             run in a separate client process
  others_percent             the part of the machine that other programs used meanwhile
  figure, lowest, highest    for clients: per_second divided by its_per_second within one round, or KiB; the median
                             and the extremes. For store, fleet, schedules, workers, replicated, sqlite, subscribers,
                             reads, embedded, costs and gateway-watchers: the column ours divided by the column its.
                             For gateway: trio_raft's per_second divided by etcd's, or in a baseline's row by the
                             baseline's
  member_cpu_us              processor time per request of the member that the callers are connected to

Compare only figures of one run on a quiet machine.
"""

import argparse
import datetime
import importlib
import json
import os
import shlex
import sys
import tempfile
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

try:
    import trio

    importlib.import_module("trio_raft")  # only the nodes use it; if it is missing, say so here and not in their logs
except (ImportError, AttributeError) as error:  # missing, or too old
    print(f"{sys.argv[0]}: {error}; run `make demo` once, then .venv/bin/python {sys.argv[0]} …", file=sys.stderr)
    sys.exit(2)

from comparison.children import BenchmarkFailed, progress
from comparison.delays import Delays
from comparison.interleaving import Plan, Results
from comparison.machine import description
from comparison.measures import MEASURES, Measure
from comparison.program import (
    BAD,
    GOOD,
    INTERRUPTED,
    WRONG_INPUT,
    add_common_options,
    count,
    counts,
    positive,
    work_until_signal,
)
from comparison.queue_peers import ARQ, PGQUEUER
from comparison.replicated import PYSYNCOBJ
from comparison.sqlite import DQLITE
from comparison.systems import BASELINE, ETCD, HASHICORP, SKELETON, SUBJECT, System, baseline, etcd_at, hashicorp_at
from comparison.tables import Row

SYSTEMS = {system.name: system for system in (SUBJECT, SKELETON, HASHICORP, ETCD, ARQ, PGQUEUER, PYSYNCOBJ, DQLITE)}

WITH_CLUSTER_OPTIONS = ", ".join(name for name, measure in MEASURES.items() if measure.takes_cluster_options)

QUIET_PERCENT = 5.0
"""If other programs use more of the machine than this, the figures are no reference."""


def main() -> None:
    """Read the arguments, measure, and end with the exit status."""
    arguments = read_arguments()
    try:
        sys.exit(trio.run(run, arguments))
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


async def run(arguments: argparse.Namespace) -> int:
    """Measure until done or interrupted, and report the results so far. Returns the exit status."""
    measure = MEASURES[arguments.measure]
    chosen = with_given_programs(arguments.systems or measure.systems, arguments)
    systems = installed([measure.adapt(system) for system in chosen])
    if not systems:
        return WRONG_INPUT
    systems += [measure.adapt(system) for system in baselines(arguments.baseline)]
    try:
        versions = {system.name: version for system in systems if (version := await system.version())}
    except BenchmarkFailed as failure:
        progress(f"{Path(sys.argv[0]).name}: {failure}")
        return WRONG_INPUT
    results = Results()
    machine = description(arguments.directory or Path(tempfile.gettempdir()))
    progress(f"{arguments.measure}: {', '.join(system.name for system in systems)}; {machine}")

    async def measure_all(directory: Path) -> None:
        plan = Plan(
            systems=systems,
            callers=arguments.callers or measure.callers,
            rounds=arguments.rounds or measure.rounds,
            seconds=arguments.seconds or measure.seconds,
            minutes=arguments.minutes,
            rate=arguments.rate,
            command_bytes=arguments.command_bytes,
            directory=directory,
            keys=arguments.keys,
            loads=arguments.loads,
            watchers=arguments.watchers,
            stalled=arguments.stalled,
            jobs=arguments.jobs,
            processes=arguments.processes,
            mebibytes=arguments.mebibytes,
            members=arguments.members or 3,
            delays=Delays(sync_ms=arguments.sync_ms or 0, round_trip_ms=arguments.round_trip_ms or 0),
        )
        await measure.measure(plan, results)

    status = await work_until_signal(measure_all, prefix="compare-", inside=arguments.directory)
    if results.rows or results.failures:
        report(arguments, measure, systems, results, machine=machine, versions=versions)
    return BAD if status == GOOD and results.failures else status


def with_given_programs(systems: Sequence[System], arguments: argparse.Namespace) -> list[System]:
    """Replace the installed peers with those that the command line gives by their path."""
    given = {ETCD: [arguments.etcd or ETCD], HASHICORP: arguments.hashicorp or [HASHICORP]}
    return [each for system in systems for each in given.get(system, [system])]


def baselines(checkouts: Sequence[Path]) -> list[System]:
    """If there are several, their names have their paths."""
    if len(checkouts) == 1:
        return [baseline(checkouts[0])]
    return [baseline(checkout, f"{BASELINE} {checkout}") for checkout in checkouts]


def installed(systems: Sequence[System]) -> list[System]:
    """Return the systems that are installed, and report the others."""
    found = []
    for system in systems:
        why_not = system.missing()
        if why_not is None:
            found.append(system)
        else:
            progress(f"skipped: {why_not}")
    return found


def report(
    arguments: argparse.Namespace,
    measure: Measure,
    systems: Sequence[System],
    results: Results,
    *,
    machine: str,
    versions: Mapping[str, str],
) -> None:
    """Print the table or the JSON line."""
    measured = results.rows
    rows = measure.summarise(measured)
    date = datetime.datetime.now(tz=datetime.UTC).date().isoformat()
    if arguments.json:
        facts = {"date": date, "machine": machine, "versions": versions, "command": shlex.join(sys.argv)}
        print(json.dumps({**facts, "table": rows, "rounds": measured, "failures": results.failures}), flush=True)
        return
    measure.show(rows, measure.columns)
    print(f"\n{date}, {machine}\n{shlex.join(sys.argv)}")
    for system in systems:
        remarks = [words for words in (versions.get(system.name), system.remark) if words]
        if remarks:
            print(f"{system.name}: {'; '.join(remarks)}")
    for failure in results.failures:
        print(f"failed: {failure}")
    warn_if_busy(measured)


def warn_if_busy(rows: Sequence[Row]) -> None:
    """Print a warning if other programs used the machine."""
    shares = [float(row["others_percent"] or 0) for row in rows if "others_percent" in row]
    if shares and max(shares) > QUIET_PERCENT:
        print(
            f"The machine was not quiet: other programs used up to {max(shares):.0f} % of it "
            f"during a measurement. Do not use these figures as a reference."
        )


def read_arguments() -> argparse.Namespace:
    """Read the command line. A wrong argument ends the program with status 2 and a message that names it."""
    epilog = "\n".join(
        [
            "measurements:",
            *(f"  {name:16} {measure.summary}" for name, measure in MEASURES.items()),
            "\nsystems:",
            *(f"  {name:20} {system.remark}".rstrip() for name, system in SYSTEMS.items()),
            "\nbenchmarks/peers/install.sh installs the other systems. A missing system is named and skipped.",
        ]
    )
    with_baseline = ", ".join(name for name, measure in MEASURES.items() if measure.takes_baseline)
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=epilog, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("measure", nargs="?", choices=MEASURES, default="overview", help="default: overview")
    parser.add_argument(
        "--systems", type=systems_named, metavar="NAME,...", help="systems to measure (default: all that fit)"
    )
    parser.add_argument("--etcd", type=etcd_given, metavar="PATH", help="etcd's server, instead of the installed one")
    parser.add_argument(
        "--hashicorp",
        type=hashicorp_given,
        action="append",
        metavar="LABEL=PATH",
        help="a program on hashicorp/raft, instead of the installed one; the label names its version. If it is given "
        "several times, all take turns, and overview and embedded compare with the fastest under each load",
    )
    parser.add_argument(
        "--loads",
        metavar="NAME,...",
        help="; ".join(f"for {name}, among {', '.join(each.loads)}" for name, each in MEASURES.items() if each.loads)
        + " (default: all but limit and routes; for embedded the first three)",
    )
    parser.add_argument(
        "--callers",
        type=counts,
        metavar="C,C,...",
        help="numbers of callers (default: 64 for the store and nodes, 16 for gateway and gateway-watchers, "
        "1000 for crowd, 1,64 for sqlite, reads and subscribers, 1,16,64,256,1024 for the embedded writes of "
        "overview); for workers the concurrency (default: 1,8,64)",
    )
    parser.add_argument(
        "--rounds",
        type=count,
        metavar="N",
        help="number of rounds (default: 4, overview, fleet, schedules, workers, replicated, sqlite, reads and "
        "costs 3, clients and crowd 5, failover 10, embedded 11, certificates 21, subscribers, bursts, store-size and "
        "store-jobs 1)",
    )
    parser.add_argument(
        "--seconds",
        type=positive,
        metavar="S",
        help="time of each measurement (default: 2, clients, crowd, fleet, schedules, workers, replicated, sqlite, "
        "subscribers, bursts, costs, store-size and store-jobs 1, certificates 0.4, embedded and reads 0.3)",
    )
    parser.add_argument("--minutes", type=positive, default=60.0, metavar="M", help="store-steady only (default: 60)")
    parser.add_argument(
        "--rate",
        type=count,
        default=120,
        metavar="R",
        help="store-steady only: operations per second (default: 120)",
    )
    parser.add_argument(
        "--keys",
        type=int,
        default=1_000_000,
        metavar="N",
        help="keys of store-size and replicated, jobs of store-jobs (default and goals: 1000000)",
    )
    parser.add_argument(
        "--watchers", type=count, default=480, metavar="N", help="gateway-watchers: those that reconnect (default: 480)"
    )
    parser.add_argument(
        "--stalled", type=count, default=100, metavar="N", help="gateway-watchers: those that stall (default: 100)"
    )
    parser.add_argument(
        "--jobs", type=count, default=100_000, metavar="N", help="workers: jobs for the memory (default: 100000)"
    )
    parser.add_argument(
        "--processes", type=count, default=20, metavar="N", help="schedules: those of the load limit (default: 20)"
    )
    parser.add_argument(
        "--mebibytes",
        type=counts,
        default=(200, 2048),
        metavar="M,M,...",
        help="sqlite: the databases of the load size (default and goals: 200,2048)",
    )
    parser.add_argument(
        "--baseline",
        type=Path,
        action="append",
        default=[],
        metavar="DIRECTORY",
        help=f"{with_baseline} only: another checkout of trio_raft, which also takes turns; embedded and bursts "
        "take several",
    )
    add_cluster_options(parser)
    add_common_options(parser)
    parser.add_argument(
        "--json",
        action="store_true",
        help="instead of a table, print one JSON object with all figures as the last line",
    )
    arguments = parser.parse_args()
    measure = MEASURES[arguments.measure]
    if not all(measure.takes_baseline and (other / "trio_raft").is_dir() for other in arguments.baseline):
        parser.error(f"argument --baseline: only for {with_baseline}; it must contain the package trio_raft")
    if len(arguments.baseline) > 1 and not measure.takes_several_baselines:
        parser.error(f"argument --baseline: {arguments.measure} takes only one")
    if arguments.keys < 1:
        parser.error("argument --keys: must be a positive number")
    for option in ("--members", "--sync-ms", "--round-trip-ms"):
        if getattr(arguments, option[2:].replace("-", "_")) and not measure.takes_cluster_options:
            parser.error(f"argument {option}: only for {WITH_CLUSTER_OPTIONS}")
    if arguments.processes < 3:
        parser.error("argument --processes: must be at least 3, because two of them end")
    builds = [build.name for build in arguments.hashicorp or ()]
    if len(set(builds)) < len(builds):
        parser.error("argument --hashicorp: each program needs a label of its own")
    if arguments.loads is not None and not measure.loads:
        with_loads = ", ".join(name for name, each in MEASURES.items() if each.loads)
        parser.error(f"argument --loads: only for {with_loads}")
    try:
        arguments.loads = () if arguments.loads is None else names_among(arguments.loads, measure.loads)
    except argparse.ArgumentTypeError as error:
        parser.error(f"argument --loads: {error}")
    return arguments


def add_cluster_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that shape the clusters of all systems alike."""
    group = parser.add_argument_group(f"the clusters of {WITH_CLUSTER_OPTIONS}")
    group.add_argument("--members", type=int, choices=(3, 5, 7), help="default: 3")
    group.add_argument("--sync-ms", type=positive, metavar="MS", help="add this to each sync of a member")
    group.add_argument(
        "--round-trip-ms", type=positive, metavar="MS", help="add this to each round trip between members"
    )


def systems_named(words: str) -> list[System]:
    """Parse a list of systems."""
    return [SYSTEMS[name] for name in names_among(words, SYSTEMS)]


def names_among(words: str, known: Collection[str]) -> list[str]:
    """Parse a list of names."""
    names = list(dict.fromkeys(words.split(",")))
    unknown = [name for name in names if name not in known]
    if unknown:
        raise argparse.ArgumentTypeError(f"{unknown[0]!r} is not one of {', '.join(known)}")
    return names


def etcd_given(word: str) -> System:
    """Parse the path of etcd's server."""
    return etcd_at(executable(word))


def hashicorp_given(word: str) -> System:
    """Parse a label and the path of a program."""
    label, _, path = word.rpartition("=")
    if not label:
        raise argparse.ArgumentTypeError(f"must be LABEL=PATH, such as '1.7.3, raft-wal={path}'")
    return hashicorp_at(executable(path), label)


def executable(word: str) -> Path:
    """Parse the path of a program."""
    path = Path(word).expanduser().absolute()
    if not (path.is_file() and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{word} is not an executable file")
    return path


if __name__ == "__main__":
    main()
