"""The command line of ``examples/cluster.py``, with its help."""

import argparse
import os
from pathlib import Path

import trio_raft

from .cluster import MAX_NODES
from .keys import KEYS
from .script import LANGUAGE, ScriptError, parse

SECONDS, RATE = 1800.0, 200.0
"""The defaults of --seconds and --rate."""

EPILOG = f"""\
script: steps separated by semicolons, for example "write 500; kill leader; write 500; restart; verify"

{LANGUAGE}

keys of the live view: {", ".join(f"{key} {meaning}" for key, meaning in KEYS.items())}

json, on the last line:
  acknowledged, refused, unknown           writes by outcome; unknown: the node did not answer
  lost                                     writes that were acknowledged but are absent
  phantom                                  writes that are present but were never made, or were refused
  applied_twice                            writes that were made once, but are in the state twice
  identical                                true if all compared replicas are the same
  compared, not_compared                   nodes; a node that is stopped or paused is not compared
  failover_ms                              for each leader that was killed, paused, stopped or removed: time until the
                                           next acknowledged write
                                           (null if there was none), without the time in which no majority ran
  snapshots_taken, snapshots_installed     over all nodes; the last moments before a kill may be missing
  first_index                              where the log of each compared node begins
  writes_per_second, p50_ms, p99_ms        over the time in which there was something to write
  longest_pause_ms                         between two acknowledged writes; null with --script and without --rate
  members                                  at the end, each with its role: voter, joining or learner
  nodes, elapsed_s, crashed, error, events

data: the temporary directory, trio_raft-…, is removed at the end. It remains only if this program is killed with
SIGKILL. The nodes end even then.

exit status: 0    nothing lost, no phantom, nothing applied twice, all compared replicas identical
             1    one of these is not true, or a node ended by itself
             2    the arguments or the script are wrong
             3    a step took longer than --patience, or a node did not start
             130  interrupted
"""


def read_arguments(description: str) -> argparse.Namespace:
    """Read the command line. A wrong argument ends the program with status 2 and a message that names it."""
    parser = argparse.ArgumentParser(
        description=description, epilog=EPILOG, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_options(parser)
    add_node_options(parser)
    arguments = parser.parse_args()
    if not 1 <= arguments.nodes <= MAX_NODES:
        parser.error(f"argument --nodes: must be from 1 to {MAX_NODES}, not {arguments.nodes}")
    if not 1 <= arguments.writers <= 1024:
        parser.error(f"argument --writers: must be from 1 to 1024, not {arguments.writers}")
    if arguments.script is not None:
        if arguments.seconds is not None:
            parser.error("argument --seconds: not with --script, which ends with its last step; see sleep S")
        try:
            names = [f"n{number}" for number in range(1, arguments.nodes + 1)]
            arguments.script = parse(arguments.script, names=names)
        except ScriptError as error:
            parser.error(f"argument --script: {error}")
    arguments.tour = arguments.script is None and arguments.seconds is None and not has_terminal()
    arguments.seconds = SECONDS if arguments.seconds is None else arguments.seconds
    if arguments.rate is None and arguments.script is None:
        arguments.rate = RATE
    if arguments.directory is not None:
        try:
            prepare_directory(arguments.directory)
        except OSError as error:
            parser.error(f"argument --directory: {error}")
    return arguments


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options of the program itself."""
    parser.add_argument(
        "--nodes", type=int, default=3, metavar="N", help=f"number of nodes, 1 to {MAX_NODES} (default: 3)"
    )
    parser.add_argument("--script", metavar="'...'", help="run these steps and end; see below")
    parser.add_argument("--json", action="store_true", help="print plain lines; the last one is a JSON object")
    parser.add_argument(
        "--directory", type=Path, help="keep logs and data in this new directory (default: a temporary directory)"
    )
    parser.add_argument(
        "--seconds",
        type=positive,
        metavar="S",
        help=f"without --script: end after this time (default: {SECONDS:g} in a terminal, otherwise the length of the "
        "tour; every key stays in memory until then)",
    )
    parser.add_argument(
        "--rate",
        type=positive,
        metavar="R",
        help=f"writes per second (default: {RATE:g}; with --script none but those of its steps)",
    )
    parser.add_argument("--thread", action="store_true", help="has no effect: a thread always writes the log")
    parser.add_argument(
        "--tls", action="store_true", help="encrypt the connections between the nodes; creates certificates for them"
    )
    parser.add_argument(
        "--clients",
        choices=["leader", "any"],
        default="leader",
        help="write on the leader (default), or on any node, in a session: then it repeats what may have failed",
    )
    parser.add_argument("--writers", type=int, default=16, metavar="N", help="concurrent writes (default: 16)")
    parser.add_argument(
        "--patience", type=positive, default=30.0, metavar="S", help="the timeout of every step (default: 30)"
    )


def add_node_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that are passed to every node."""
    defaults = trio_raft.Snapshots()
    parser.add_argument(
        "--heartbeat-timeout",
        type=positive,
        default=1.0,
        metavar="S",
        help="a follower that hears no leader for this time starts an election (default: 1.0, as in the library)",
    )
    parser.add_argument(
        "--snapshot-threshold",
        type=whole,
        default=defaults.threshold_entries,
        metavar="N",
        help="a node takes a snapshot after this many entries; 0 turns this off (default: %(default)s)",
    )
    parser.add_argument(
        "--trailing",
        type=whole,
        default=defaults.trailing_entries,
        metavar="N",
        help="entries that stay in the log before its newest snapshot (default: %(default)s)",
    )


def has_terminal() -> bool:
    """Is there a terminal for drawing and for keys?"""
    # By number: Python has no sys.stdin if the program was started with a closed standard input.
    return os.isatty(0) and os.isatty(1)


def prepare_directory(directory: Path) -> None:
    """Make the directory. Raises OSError, also if it is not empty: keys of an earlier run would count as phantoms."""
    directory.mkdir(parents=True, exist_ok=True)
    if any(directory.iterdir()):
        raise OSError(f"{directory} is not empty; name a new directory")


def positive(word: str) -> float:
    """Parse a positive, finite number."""
    number = float(word)
    if not 0 < number < float("inf"):
        raise argparse.ArgumentTypeError(f"must be a positive number, not {word}")
    return number


def whole(word: str) -> int:
    """Parse a whole number, 0 or more."""
    if not (word.isascii() and word.isdigit()):
        raise argparse.ArgumentTypeError(f"must be a whole number, 0 or more, not {word}")
    return int(word)
