"""A program of the corpus, and the record of what it observes in one run."""

import importlib
import re
from pathlib import Path

import trio_raft
from tests.corpus.descriptions import describe, describe_call

NAMES = sorted(path.stem for path in Path(__file__).with_name("programs").glob("[!_]*.py"))

TIME = 1_800_000_000.0
"""The log time of every run."""

FEED = "the feed"
SUBSCRIBER = "a subscriber"

UUID = re.compile(r"[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}")


def load(name):
    return importlib.import_module(module_of(name))


def module_of(name):
    return f"tests.corpus.programs.{name}"


def is_database(machine_class):
    return issubclass(machine_class, trio_raft.ReplicatedSQLite)


def new_machine(machine_class, path):
    return machine_class(path) if is_database(machine_class) else machine_class()


class Record:
    """The observations of one run, as lines.  UUIDs are numbered, because each run draws others."""

    def __init__(self):
        self.lines = []
        self._uuids = {}

    def add(self, line):
        self.lines.append(UUID.sub(self._number, line))

    def _number(self, match):
        number = self._uuids.setdefault(match[0].replace("-", ""), len(self._uuids) + 1)
        return f"<uuid {number}>"


class Script:
    """Iterates over the calls of ``use`` or ``use_next``.  Each needs an ``answer`` before the next.

    ``is_in_deploy``: either version may answer a query, with its own records.  So only commands are observed.
    """

    def __init__(self, use, record, *, is_in_deploy=False):
        self._is_in_deploy = is_in_deploy
        self._calls = use()
        self._record = record
        self._call = ""
        self._outcome = None

    def __iter__(self):
        return self

    def __next__(self):
        call = self._calls.send(self._outcome)
        self._call = "" if self._is_in_deploy and isinstance(call, trio_raft.Query) else describe_call(call)
        return call

    def answer(self, outcome):
        if self._call:
            self._record.add(f"{self._call} -> {describe(outcome)}")
        self._outcome = outcome


def note_updates(updates, record):
    for update in updates:
        record.add(f"{SUBSCRIBER} -> {describe(update)}")


def follow(program, change, record):
    if hasattr(program, "follow"):
        record.add(f"{FEED} -> {describe(program.follow(change))}")
