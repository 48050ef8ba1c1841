"""``trio-raft completion``: prints a tab-completion script for the shell, which works without starting Python."""

import argparse
from typing import Any, cast

from trio_raft._cli.arguments import Verbs
from trio_raft._cli.console import say_error, write_lines
from trio_raft._cli.parser import Parser
from trio_raft._errors import needs_extra


def add_completion(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "completion",
        help="print a script that completes commands in bash or zsh",
        description="Print a script that completes commands, options and paths. Put the example for your shell into "
        "~/.bashrc, or into ~/.zshrc after compinit.",
        epilog="Exit status: 0 success; 2 wrong arguments, or the extra 'completion' is not installed.",
    )
    parser.set_defaults(group="completion", json=False)
    parser.add_argument("shell", choices=("bash", "zsh"), help="the shell that will run the script")


def print_completion(parser: Parser, options: argparse.Namespace) -> int:
    try:
        import shtab  # noqa: PLC0415
    except ImportError:
        say_error("ConfigurationError", f"completion {needs_extra('completion', 'shtab')}", as_json=False)
        return 2
    paths = {"DIR": shtab.DIRECTORY, "NEWDIR": shtab.DIRECTORY, "FILE": shtab.FILE, "DIR_OR_FILE": shtab.FILE}
    for command in parser.walk():
        for argument in command.arguments:
            if kind := paths.get(str(argument.metavar).strip("[]")):
                cast("Any", argument).complete = kind
            elif not argument.option_strings and not argument.choices:
                # Without even an empty list of words, zsh lists the options in this place, but does not insert them.
                cast("Any", argument).complete = {"zsh": "()"}
    parser.prog = "trio-raft"  # Also under python -m, which no shell completes.
    write_lines([shtab.complete(parser, options.shell)])
    return 0
