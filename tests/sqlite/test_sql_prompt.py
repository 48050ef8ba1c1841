"""The prompt of ``trio-raft sql`` through a pseudo-terminal, and its listings as an argument."""

import contextlib
import io
import os
import select
import sqlite3
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

import trio_raft.sync
from tests.sqlite.test_sql_command import shared_parser, start
from tests.sqlite.test_sql_explain import EXPLAIN, Tickets

pytestmark = pytest.mark.real_clock

__all__ = ["shared_parser", "start"]

PATIENCE_SECONDS = 30
CTRL_A, CTRL_C, CTRL_D, UP = "\x01", "\x03", "\x04", "\x1b[A"
ENDLESS = "with recursive n(i) as (select begun() union all select i + 1 from n) select count(*) from n;\n"
BEGUN = threading.Event()

# Only a controlling terminal turns Ctrl-C into a signal.
PROGRAM = """
import os, signal, sys
os.login_tty(0)
signal.signal(signal.SIGINT, signal.default_int_handler)
{}
from trio_raft.__main__ import script
sys.exit(script())
"""

SCHEMA = """
create table tools (
\tid integer primary key autoincrement, name text unique
);
create index by_name on tools (name);
create view "it's odd\n\x1b[2J" as select 1;
insert into tools (name) values ('saw');
"""
TABLES = "it's odd\\n\\x1b[2J\ntools\n"


class Shop(trio_raft.ReplicatedSQLite):
    migrations = [SCHEMA]

    def connection_opened(self, db):
        db.create_function("begun", 0, BEGUN.set)


class Terminal:
    def __init__(self, descriptor, process):
        self.descriptor = descriptor
        self.process = process

    def press(self, keys):
        # Python's readline overlooks a signal that comes between its prompt and its wait for a key.
        state = Path(f"/proc/{self.process.pid}/status")
        while state.exists() and "(running)" in state.read_text():
            time.sleep(0.001)
        os.write(self.descriptor, os.fsencode(keys))

    def read(self, end="sql> "):
        """Return what appears before a line that is ``end``."""
        seen = b""
        while not seen.endswith(f"\n{end}".encode()):
            assert select.select([self.descriptor], [], [], PATIENCE_SECONDS)[0], seen
            seen += os.read(self.descriptor, 4096)
        return os.fsdecode(seen).replace("\r\n", "\n").removesuffix(end)

    def enter(self, line, end="sql> "):
        """Type a line, and return the answer without the echo."""
        self.press(f"{line}\n")
        return self.read(end).partition("\n")[2]

    def status(self):
        return self.process.wait(PATIENCE_SECONDS)


@pytest.fixture
def shell(start, path):
    return start(Shop(path))


@pytest.fixture
def open_prompt(config):
    with contextlib.ExitStack() as stack:

        def opened(*, has_readline=True):
            program = PROGRAM.format("" if has_readline else "sys.modules['readline'] = None")
            ours, theirs = os.openpty()
            stack.callback(os.close, ours)
            variables = os.environ | {"TERM": "dumb", "COLUMNS": "200", "INPUTRC": os.devnull, "LC_ALL": "C.UTF-8"}
            command = [sys.executable, "-c", program, "sql", config.data_directory]
            process = subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=variables)
            stack.callback(process.wait)
            stack.callback(process.kill)
            os.close(theirs)
            terminal = Terminal(ours, process)
            assert ".help" in terminal.read()
            return terminal

        yield opened


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("has_readline", [True, False])
def test_the_prompt_only_reads_and_outlasts_mistakes_and_ctrl_c(shell, open_prompt, has_readline):
    terminal = open_prompt(has_readline=has_readline)
    assert terminal.enter(".tables") == TABLES
    assert terminal.enter(" .indexes;") == "by_name\n"
    for nothing in ("", " ;", "-- it's a comment"):
        assert terminal.enter(nothing) == ""
    for line in ("/* a;", "*/ select 'a; ", ".quit"):
        assert terminal.enter(line, end="...> ") == ""
    assert "a; \\n.quit\\n\n" in terminal.enter("' as text; -- done")
    for line, answer in [
        (".help", ".quit"),
        (".schema", "\\x1b[2J"),
        ("select char(27, 155);", "\\x1b\\x9b"),
        (".import tools.csv tools", '"Load a CSV file" in docs/database-tools.md'),
        (".tabels", ".tables"),
        ("selct 1;", "syntax error"),
        ("begin;", "no commit"),
        ("delete from tools;", "--write"),
        ("select 1; drop table tools;", "Append a migration"),
    ]:
        assert answer in terminal.enter(line)
    if not has_readline:  # libedit drops such a byte.
        assert "not UTF-8" in terminal.enter("select '\udcff';")

    terminal.enter("select 'abandoned", end="...> ")
    for _ in range(2):
        terminal.press(CTRL_C)
        terminal.read()
    for _ in range(10):  # Queries that ran on would occupy all of the node's readers.
        BEGUN.clear()
        terminal.press(ENDLESS)
        assert BEGUN.wait(PATIENCE_SECONDS)
        terminal.press(CTRL_C)
        assert "interrupted" in terminal.read()
    assert terminal.enter("select name from tools;") == "name\n----\nsaw\n(1 row)\n"
    terminal.press(CTRL_D)
    assert terminal.status() == 0


@pytest.mark.soak
@pytest.mark.slow
def test_lines_can_be_edited_and_recalled_until_sigterm(shell, open_prompt):
    pytest.importorskip("readline")
    terminal = open_prompt()
    assert "42" in terminal.enter(f"6 * 7;{CTRL_A}select ")
    assert "42" in terminal.enter(UP)
    terminal.press("")
    terminal.process.terminate()
    assert terminal.status() == 130


@pytest.mark.slow
def test_the_prompt_outlasts_a_restart_of_the_node(config, path, start, open_prompt):
    with trio_raft.sync.open_node(config, Shop(path)) as node:
        node.wait_leader()
        terminal = open_prompt()
        BEGUN.clear()
        terminal.press(ENDLESS)
        assert BEGUN.wait(PATIENCE_SECONDS)
    assert "error:" in terminal.read()
    assert "no node runs" in terminal.enter(".tables")
    start(Shop(path))
    assert terminal.enter(".tables") == TABLES
    terminal.press(".quit\n")
    assert terminal.status() == 0


def test_no_prompt_opens_for_a_pipe_a_write_or_a_wrong_directory(shell, tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.StringIO())
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert "pass SQL" in shell.error(status=2)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    for flag in ("--write", "--dry-run"):
        assert "only reads" in shell.error(flag, status=2)
    assert shell.run(str(tmp_path / "absent"))[:2] == (5, "")


def test_a_listing_may_be_the_argument(shell, monkeypatch):
    assert shell.output(".schema TOOL%").splitlines() == [
        "CREATE TABLE tools (",
        "    id integer primary key autoincrement, name text unique",
        ");",
        "CREATE INDEX by_name on tools (name);",
    ]
    assert "_trio_raft" not in shell.output(".schema")
    assert shell.output(".indexes absent") == ""
    assert shell.output("--csv", ".indexes 'tools'") == '"name"\n"by_name"\n'
    assert shell.rows('.tables "it\'s odd%"') == [["it's odd\n\x1b[2J"]]
    assert shell.output("--write", ".tables") == TABLES
    assert "work alone" in shell.error(".tables\n.schema")
    monkeypatch.setenv("TRIO_RAFT_DATA_DIRECTORY", shell.directory)
    assert shell.run(".tables") == (0, TABLES, "")


def test_no_comment_swallows_a_semicolon_of_the_schema(start, path):
    class Commented(trio_raft.ReplicatedSQLite):
        migrations = [
            "create table a (x); create view b as select 1 -- one\n; create index c on a (x) -- two",
            "create table d (x)",
        ]

    with contextlib.closing(sqlite3.connect(":memory:")) as db:
        db.executescript(start(Commented(path)).output(".schema"))
        assert [name for [name] in db.execute("select name from sqlite_master")] == ["a", "b", "c", "d"]


@pytest.mark.gate_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("word", ["exit", " QUIT; "])
def test_a_bare_word_is_a_command_only_before_a_statement(shell, open_prompt, word):
    terminal = open_prompt()
    assert terminal.enter("help") == terminal.enter(".help")
    for line in ("select 7 as", "exit", ", 8 as", "help"):
        assert terminal.enter(line, "...> ") == ""
    assert terminal.enter(";").split()[:2] == ["exit", "help"]
    terminal.press(f"{word}\n")
    assert terminal.status() == 0


@pytest.mark.soak
@pytest.mark.slow
def test_a_plan_follows_the_schema_within_one_prompt(start, path, open_prompt):
    shell = start(Tickets(path))
    terminal = open_prompt()
    terminal.enter(f"{EXPLAIN};")
    shell.output("--write", "analyze")
    assert "by_team" in terminal.enter(f"{EXPLAIN};")
    shell.node.propose(Tickets.run("drop index by_team"))
    assert "by_team" not in terminal.enter(f"{EXPLAIN};")
