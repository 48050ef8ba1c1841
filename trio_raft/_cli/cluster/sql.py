"""``trio-raft sql``: sends a script to the node, and prints its answer."""

import argparse
import json
import sys

from trio_raft._cli.cluster.connection import SILENCE, Plain, ask
from trio_raft._cli.cluster.sql_input import Script, read_script
from trio_raft._cli.cluster.sql_output import listing_lines, summary_line, table_lines, write_csv
from trio_raft._cli.console import ignore_sigpipe, say, write_lines
from trio_raft._cli.location import data_directory
from trio_raft._cli.runner import Failure, report

_IN_DOUBT = {"OutcomeUnknown", "SessionExpired", "StateMachineError", "NodeStopped", "NodeHangs", "Timeout"}
_DOUBT = "The write may have been applied, or still be, at most once: read the rows before you repeat it"


def run(options: argparse.Namespace) -> int:
    ignore_sigpipe()
    if options.prompts:
        from trio_raft._cli.cluster.sql_prompt import prompt  # noqa: PLC0415  # It needs sqlite3.

        _ask(options, read_script("select 1", None), "read")  # A wrong directory must fail before anything is typed.
        prompt(lambda text: _run_script(options, read_script(text, None)), lambda error: report(error, options))
    else:
        _run_script(options, read_script(options.statement, options.file))
    return 0


def _run_script(options: argparse.Namespace, script: Script) -> None:
    requested = "dry run" if options.dry_run else "write" if options.write else "read"
    mode = "read" if script.is_listing else requested
    try:
        answer = _ask(options, script, mode)
    except KeyboardInterrupt:
        raise Failure("Interrupted", f"interrupted. {_DOUBT}" if mode == "write" else "interrupted") from None
    except Failure as failure:
        if mode == "write" and _IN_DOUBT.intersection(failure.kinds):
            raise Failure(failure.kind, f"{str(failure).rstrip('.')}. {_DOUBT}", ["OutcomeUnknown"]) from None
        if failure.kind == "SqlFailed" and script.source:
            raise Failure(failure.kind, f"{script.source}: {failure}") from None
        raise
    _show(options, script, answer, mode)


def _ask(options: argparse.Namespace, script: Script, mode: str) -> Plain:
    parts: list[str] = []
    ask(
        data_directory(options),
        "sql",
        {"mode": mode, "seconds": options.timeout},
        long_arguments={"statements": script.statements, "lines": script.lines},
        silence=SILENCE,
        limit=options.timeout + SILENCE if mode == "read" else options.timeout,  # The node ends a read itself.
        hear=lambda line: parts.append(line.get("part", "")),
    )
    answer: Plain = json.loads("".join(parts))
    return answer


def _show(options: argparse.Namespace, script: Script, answer: Plain, mode: str) -> None:
    if options.json:
        write_lines([json.dumps({"ok": True, "mode": mode, **answer})])
        return
    if options.csv:
        write_csv(answer["results"])
    elif script.is_listing:
        say(*listing_lines(answer["results"][0]))
    else:
        say(*table_lines(answer["results"]))
    if mode != "read":
        say(summary_line(answer), stream=sys.stderr if options.csv else None)
