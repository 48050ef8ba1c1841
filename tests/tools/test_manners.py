"""What all commands share: help, suggestions, completion, colour, -d and --config, and errors as JSON."""

import io
import json
import os
import re
import select
import shlex
import shutil
import subprocess
import sys

import pytest

from trio_raft.__main__ import _parser, main
from trio_raft._cli import console
from trio_raft._cli.cluster import output
from trio_raft._cli.details import JSON_FIELDS, NOTES
from trio_raft._cli.help import EXAMPLES, TASKS
from trio_raft._cli.offline import commands


@pytest.fixture(autouse=True)
def surroundings(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for name in [*os.environ]:
        if name.startswith("TRIO_RAFT_") or name == "NO_COLOR":
            monkeypatch.delenv(name)
    monkeypatch.setenv("TERM", "xterm")


def run(line):
    try:
        return main(shlex.split(line))
    except SystemExit as ended:
        return ended.code


# ------------------------------------------------------------------------------------ help


def test_every_command_belongs_to_one_task():
    assert sorted(name for names in TASKS.values() for name in names) == sorted(_parser().commands)


@pytest.mark.parametrize("program", ["trio-raft", "__main__.py"])
def test_every_help_has_examples_and_fits_80_columns(monkeypatch, program):
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setattr(sys, "argv", [program])
    for command in _parser().walk():
        text = command.format_help()
        assert re.search(rf"^Examples:\n  .*trio-raft {command.path}", text, re.MULTILINE), command.path
        assert text.isascii(), command.path
        assert [line for line in text.splitlines() if len(line) > 80] == []


def test_each_detail_is_in_the_help_of_its_command():
    helps = {command.path: " ".join(command.format_help().split()) for command in _parser().walk()}
    details = [*JSON_FIELDS.items(), *((path, note) for path, notes in NOTES.items() for note in notes)]
    assert [(path, text) for path, text in details if text not in helps[path]] == []


def test_every_example_is_valid():
    parser = _parser()
    for examples in EXAMPLES.values():
        for example in examples:
            words = re.search(r"trio-raft (.*?)( [&<#|].*| -- .*|\)\")?$", example.replace("\\\n", ""))[1]
            assert parser.parse_args(shlex.split(words)).group


@pytest.mark.parametrize("line", ["", "member"])
def test_without_a_command_the_help_is_an_error(capsys, line):
    assert run(f"{line} --help") == 0
    text = capsys.readouterr().out
    assert run(line) == 2
    out, err = capsys.readouterr()
    assert (out, err[: len(text)]) == ("", text)


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("stauts", "did you mean status?"),
        ("member remvoe n1", "did you mean remove?"),
        ("restore", "did you mean snapshot restore?"),
        ("set a b", "did you mean put?"),
        ("xyzzy", " --help"),
        ("--verison", "did you mean --version?"),
        ("status --jsno", "did you mean --json?"),
        ("init data --node-idd=n1", "did you mean --node-id?"),
        ("serve --limits-pendng-bytes 1", "did you mean --limits-pending-bytes?"),
        ("put a b --type jsn", "did you mean json?"),
        ("lock a --tll 1 -- true", "did you mean --ttl?"),
        ("lock a ls -l", "put -- before the command"),
        ("put a -x1", "a value that begins with a dash needs -- before it, as in: -- -x1"),
        ("queue push mail --urgent", "needs -- before it, as in: -- --urgent"),
        ("put a b -x1", "unrecognized arguments: -x1"),
        ("-d data status", "put -d after the command"),
    ],
)
@pytest.mark.usefixtures("shared_parser")
def test_a_mistake_gets_advice(capsys, line, advice):
    assert run(line) == 2
    assert capsys.readouterr().err.endswith(f"{advice}\n")


# ------------------------------------------------------------------------------------ completion


@pytest.mark.real_clock
@pytest.mark.parametrize(
    ("shell", "setup"),
    [("bash --norc -i", ":"), ("zsh -f -i", "autoload compinit; compinit -u -D")],
    ids=["bash", "zsh"],
)
@pytest.mark.slow
def test_a_real_shell_completes(capsys, tmp_path, shell, setup):
    pty = pytest.importorskip("pty")
    name = shell.split()[0]
    if not shutil.which(name):
        pytest.skip(f"needs {name}")
    assert run(f"completion {name}") == 0
    (tmp_path / "script").write_text(capsys.readouterr().out)
    (tmp_path / "node-data").mkdir()
    ours, theirs = pty.openpty()

    def enter(keys):
        """Returns what the function ``trio-raft`` got, once the shell has prompted again."""
        os.write(ours, f"{keys}\n".encode())
        seen = b""
        while not (found := re.search(rb"GOT<([^$>]*)>.*READY", seen, re.DOTALL)):
            assert select.select([ours], [], [], 60)[0], seen
            seen += os.read(ours, 65536)
        return found[1].decode()

    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "TERM": "xterm", "PS1": "READY "}
    terminal = {"stdin": theirs, "stdout": theirs, "stderr": theirs, "start_new_session": True}
    with subprocess.Popen(shell.split(), env=environment, **terminal) as process:
        try:
            enter(f'{setup}; eval "$(cat script)"; trio-raft() {{ echo "GOT<$*>"; }}; trio-raft')
            assert enter("trio-raft mem\tad\t--lea\t") == "member add --learner"
            assert enter("trio-raft put --type by\t") == "put --type bytes"
            assert enter("trio-raft status -d no\t").rstrip("/") == "status -d node-data"
            assert enter("trio-raft log ins\tno\t").rstrip("/") == "log inspect node-data"
        finally:
            process.kill()
            os.close(ours)
            os.close(theirs)


def test_completion_names_its_extra(capsys, monkeypatch):
    monkeypatch.setitem(sys.modules, "shtab", None)
    assert run("completion bash") == 2
    assert capsys.readouterr() == ("", "error: completion needs the extra 'completion', or just: pip install shtab\n")


# ------------------------------------------------------------------------------------ colour


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    ("flag", "variables", "has_colour"),
    [
        ("", {}, True),
        ("", {"NO_COLOR": ""}, True),
        ("", {"NO_COLOR": "1"}, False),
        ("", {"TERM": "dumb"}, False),
        ("--json", {}, False),
    ],
)
@pytest.mark.parametrize("line", ["log inspect '\x1b[2J'", "status '\x1b[2J'", "serve '--lo=\x1b[2J'"])
@pytest.mark.usefixtures("shared_parser")
def test_only_our_own_colour_reaches_a_terminal(monkeypatch, line, flag, variables, has_colour):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(sys, "stderr", Terminal())
    assert run(f"{line} {flag}") == 2
    assert re.findall("\x1b.*?[mJ]", sys.stderr.getvalue()) == (["\x1b[1;31m", "\x1b[0m"] if has_colour else [])


def test_a_verdict_is_coloured_and_the_names_in_it_stay_text():
    terminal = Terminal()
    found = {"index": 7, "digests": {"n1": "a", "\x1b[2J": "b"}, "diverged": ["\x1b[2J"], "missing": []}
    console.say(*output.verification_lines(found | {"problems": []}), stream=terminal)
    assert "\x1b[1;31mdiverged\x1b[0m at log index 7: \\x1b[2J." in terminal.getvalue()
    assert "\x1b[2J" not in terminal.getvalue()


# ------------------------------------------------------------------------------------ -d and --config


@pytest.mark.usefixtures("shared_parser")
def test_offline_commands_find_the_directory(capsys, monkeypatch, tmp_path):
    def inspected(flags):
        capsys.readouterr()
        assert run(f"log inspect --json {flags}") == 0
        return os.path.basename(json.loads(capsys.readouterr().out)["log"]["directory"])

    (tmp_path / "a.toml").write_text('node_id = "a"\ndata_directory = "a"')
    assert run("init --config a.toml") == run("init -d b --node-id b --cluster-id shop") == 0
    assert run("init c --config a.toml --node-id c") == 0
    assert inspected("--config a.toml") == "a"
    monkeypatch.setenv("TRIO_RAFT_CONFIG", "a.toml")
    assert inspected("") == "a"
    monkeypatch.setenv("TRIO_RAFT_DATA_DIRECTORY", "b")
    assert inspected("--config a.toml") == "b"
    assert inspected("-d c") == inspected("c") == "c"
    assert run("snapshot inspect -d a") == run("recover -d a") == 0
    assert run("log inspect a -d b") == run("init --node-id d --cluster-id d") == run("recover") == 2


@pytest.mark.parametrize("line", ["a --force file", "-d a file", "file -d a"])
def test_save_tells_the_file_from_the_directory(tmp_path, line):
    options = _parser().parse_args(["snapshot", "save", *line.split()])
    assert (os.path.basename(options.directory or options.data_directory), options.file.name) == ("a", "file")


@pytest.mark.parametrize(
    ("text", "status", "message"),
    [
        ('data_directory = "elsewhere"', 5, "elsewhere does not exist"),
        ("data_directory = 1", 2, "data_directory: must be a string"),
        ("[project]", 2, "has no settings"),
        ("= =", 2, "is not valid TOML"),
    ],
)
@pytest.mark.usefixtures("shared_parser")
def test_cluster_commands_read_the_file(capsys, tmp_path, text, status, message):
    (tmp_path / "node.toml").write_text(text)
    assert run("status --config node.toml") == status
    assert message in capsys.readouterr().err


# ------------------------------------------------------------------------------------ JSON


def error_of(capsys):
    shown = json.loads(capsys.readouterr().out)
    assert (shown["ok"], type(shown["error"]["message"])) == (False, str)
    return shown["error"]["type"]


@pytest.mark.parametrize(
    "line",
    [
        *("stauts --json", "get --json", "status --timeout x --js", "put a -----BEGIN --json"),
        *("backup ./- --json --wrong", "put backup - --json --wrong"),
    ],
)
@pytest.mark.usefixtures("shared_parser")
def test_a_usage_error_is_json(capsys, line):
    assert (run(line), error_of(capsys)) == (2, "UsageError")


@pytest.mark.parametrize("line", ["lock -- tool --json", "serve --j"])
def test_other_arguments_do_not_ask_for_json(capsys, line):
    assert (run(line), capsys.readouterr().out) == (2, "")


@pytest.mark.parametrize(
    "line", ["backup - --json --wrong", "--json backup -", "snapshot save a /dev/stdout --json --wrong"]
)
@pytest.mark.usefixtures("shared_parser")
def test_a_usage_error_stays_out_of_a_piped_backup(capsys, line):
    assert run(line) == 2
    shown = capsys.readouterr()
    assert shown.out == ""
    assert '{"ok": false, "error": {"type": "UsageError"' in shown.err


def failing(error):
    def command(_options):
        raise error

    return command


@pytest.mark.parametrize("error", [KeyboardInterrupt(), BaseExceptionGroup("", [KeyboardInterrupt()])])
def test_an_interruption_is_json(capsys, monkeypatch, error):
    monkeypatch.setattr(commands, "log", failing(error))
    assert (run("log inspect a --json"), error_of(capsys)) == (130, "Interrupted")


def test_an_interruption_stays_out_of_a_piped_backup(capsys, monkeypatch):
    monkeypatch.setattr(commands, "snapshot_save", failing(KeyboardInterrupt()))
    assert run("snapshot save a - --json") == 130
    shown = capsys.readouterr()
    assert shown.out == ""
    assert '{"ok": false, "error": {"type": "Interrupted"' in shown.err


def test_a_bug_is_json_and_keeps_its_traceback(capsys, monkeypatch):
    monkeypatch.setattr(commands, "log", failing(ZeroDivisionError()))
    with pytest.raises(ZeroDivisionError):
        run("log inspect a --json")
    assert error_of(capsys) == "ZeroDivisionError"


@pytest.mark.parametrize("encoding", ["ascii", "cp1252", "cp864", "shift_jis", "utf-16"])
@pytest.mark.usefixtures("shared_parser")
def test_json_is_valid_in_every_encoding(monkeypatch, encoding):
    """cp864 lacks the percent sign."""
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding))
    assert run("init a --node-id 'Zoë 😀 100%' --cluster-id c --json") == 0
    assert json.loads(sys.stdout.buffer.getvalue().decode(encoding))["created"]["node_id"] == "Zoë 😀 100%"


def test_json_has_no_nan(capsys):
    console.say_json({"figures": [float("nan"), float("-inf"), 0.1, "NaN"]})
    assert json.loads(capsys.readouterr().out) == {"figures": [None, None, 0.1, "NaN"]}


@pytest.mark.real_clock
def test_the_log_of_serve_is_json_in_every_encoding():
    program = "from trio_raft._cli.serve import log; log.start_logging('json', 'info', 'Zoë'); log.logger.info('😀 9%')"
    environment = os.environ | {"PYTHONIOENCODING": "cp864", "PYTHONPATH": os.pathsep.join(sys.path)}
    ended = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, timeout=60, check=True
    )
    line = json.loads(ended.stderr.decode("cp864"))
    assert (line["node_id"], line["message"]) == ("Zoë", "😀 9%")
