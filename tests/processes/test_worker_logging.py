"""The log of ``trio-raft worker``, beside the application's own set-up."""

import json
import re
import signal
from pathlib import Path

import pytest

from tests.processes.worker_fixtures import READY, name, start, store, terminals, wait_until_failed

__all__ = ["name", "start", "store", "terminals"]

pytestmark = pytest.mark.usefixtures("warm_starts")

MODULE = """
import io, logging, logging.config, logging.handlers, queue, sys, warnings
FILE = __name__ + ".log"
CONSOLE, TO_FILE = {{"class": "logging.StreamHandler"}}, {{"class": "logging.FileHandler", "filename": FILE}}

def configure(handler, **more):
    logging.config.dictConfig({{"version": 1, "handlers": {{"it": handler}}, **more}})

def redact(record):
    record.msg = logging.Formatter().format(record).replace("email", "***").replace("refund", "***")
    record.args = record.exc_info = record.exc_text = None
    return True

def move_behind_a_queue():
    listener = logging.handlers.QueueListener(queue.SimpleQueue(), *logging.root.handlers)
    logging.root.handlers = [logging.handlers.QueueHandler(listener.queue)]
    listener.start()

class Shipper(logging.StreamHandler):
    def emit(self, record):
        with open(FILE, "a") as file:
            print(self.format(record), file=file)

{}

def work(job):
    {}
    logging.getLogger("shop").warning("a refund")
    raise KeyError("email")
"""
INI = (
    "[loggers]\nkeys=root\n[handlers]\nkeys=it\n[formatters]\nkeys=\n"
    "[logger_root]\nhandlers=it\n[handler_it]\nclass=StreamHandler\n"
)
DJANGO = "import django.conf; django.conf.settings.configure({}); django.setup()"
OURS, APPLICATIONS, IN_FILE = "in the command's format", "on the console, in another format", "in the file"
BOTH = [OURS, IN_FILE]


@pytest.fixture
def run(terminals, store, start, name):
    """A function that fails one job.  It returns the lines of the console, and those of the file."""

    def run(at_import="", in_job="", flags="", **variables):
        worker = start(MODULE.format(at_import, in_job), f"--attempts 1 {flags}", **variables)
        worker.wait_for(READY)
        wait_until_failed(store, store.push(name, 1))
        assert worker.end(signal.SIGTERM) == 0
        assert worker.output.count(READY) == 1
        file = Path(terminals.directory, f"{name}.log")
        return worker.output.splitlines(), file.read_text().splitlines() if file.exists() else []

    return run


def places_of(text, console, file):
    on_console = [OURS if re.match(r'20\S+Z |\{"time"', line) else APPLICATIONS for line in console if text in line]
    return on_console + [IN_FILE for line in file if text in line]


@pytest.mark.gate_cases(7)
@pytest.mark.parametrize(
    ("set_up", "failure", "refund"),
    [
        ("", [OURS], [OURS]),
        ("logging.basicConfig(filename=FILE, level='DEBUG')", BOTH, BOTH),
        ("logging.basicConfig(stream=sys.stdout, level='ERROR')", [APPLICATIONS], []),
        ("logging.basicConfig(level='CRITICAL'); logging.disable()", [APPLICATIONS], []),
        ("logging.root.addHandler(Shipper())", BOTH, BOTH),
        ("logging.basicConfig(handlers=[Shipper()])", BOTH, BOTH),
        ("logging.root.handlers[0].setFormatter(logging.Formatter())", [APPLICATIONS], [APPLICATIONS]),
        ("logging.root.addHandler(logging.StreamHandler())", [APPLICATIONS], [APPLICATIONS]),
        ("logging.root.handlers = [logging.FileHandler(FILE)]", [IN_FILE], [IN_FILE]),
        ("logging.root.addHandler(logging.NullHandler())", [OURS], [OURS]),
        ("logging.basicConfig(handlers=[logging.NullHandler()])", [OURS], [OURS]),
        ("configure(TO_FILE, loggers={'': {'handlers': ['it']}})", [IN_FILE], [IN_FILE]),
        ("configure(TO_FILE, loggers={'shop': {'handlers': ['it'], 'propagate': False}})", [OURS], [IN_FILE]),
        ("logging.getLogger('trio_raft').addHandler(logging.StreamHandler())", [APPLICATIONS], [OURS]),
        ("logging.getLogger('trio_raft').propagate = False", [OURS], [OURS]),
        ("configure(CONSOLE, root={'handlers': ['it']})", [APPLICATIONS], [APPLICATIONS]),
        ("configure(TO_FILE, loggers={'shop': {'handlers': ['it']}})", [OURS], BOTH),
        ("configure(TO_FILE, loggers={'trio_raft': {'handlers': ['it'], 'level': 'ERROR'}})", BOTH, [OURS]),
        ("configure(CONSOLE | {'level': 'CRITICAL'}, root={'handlers': ['it']})", [OURS], []),
        ("configure(CONSOLE | {'filters': [lambda _: False]}, root={'handlers': ['it']})", [OURS], []),
        (f"logging.config.fileConfig(io.StringIO({INI!r}))", [APPLICATIONS], [APPLICATIONS]),
        (DJANGO.format(""), [OURS], [OURS]),
        (
            DJANGO.format("LOGGING={'version': 1, 'handlers': {'it': TO_FILE}, 'root': {'handlers': ['it']}}"),
            [IN_FILE],
            [IN_FILE],
        ),
    ],
)
def test_a_set_up_is_respected_and_each_line_comes_once(run, set_up, failure, refund):
    output = run(set_up)
    assert failure == places_of("has failed", *output)
    assert refund == places_of("a refund", *output)


@pytest.mark.parametrize(
    ("set_up", "flags", "place"),
    [
        ("logging.basicConfig(filename=FILE, force=True)", "", IN_FILE),
        ("configure(CONSOLE, root={'handlers': ['it']})", "", APPLICATIONS),
        ("configure(TO_FILE, root={'handlers': ['it']})", "--processes 1", IN_FILE),
    ],
)
def test_a_set_up_in_the_first_job_counts_too(run, set_up, flags, place):
    output = run(in_job=set_up, flags=flags)
    assert [place] == places_of("has failed", *output) == places_of("a refund", *output)


@pytest.mark.parametrize(
    ("set_up", "flags"),
    [
        ("logging.root.handlers[0].addFilter(redact)", ""),
        ("logging.root.handlers[0].addFilter(redact)", "--processes 1"),
        ("if not logging.root.handlers[0].filters: logging.root.handlers[0].addFilter(redact)", ""),
        ("logging.root.handlers[0].addFilter(redact); logging.basicConfig(level='INFO')", ""),
        ("logging.root.handlers[0].addFilter(redact); logging.root.addHandler(logging.FileHandler(FILE))", ""),
        ("logging.basicConfig(filename=FILE); logging.root.handlers[0].addFilter(redact)", ""),
        ("configure(CONSOLE | {'filters': [redact]}, root={'handlers': ['it']})", ""),
    ],
)
def test_a_filter_redacts_every_line(run, set_up, flags):
    output = run(set_up, flags=flags)
    assert places_of("KeyError: '***'", *output)
    assert not places_of("email", *output) + places_of("refund", *output)


def test_the_handler_may_move_behind_a_queue(start, store, name):
    worker = start(MODULE.format("move_behind_a_queue()", ""), "--attempts 1")
    store.push(name, 1)
    worker.wait_for("moves to the queue")
    assert worker.output.count("a refund") == worker.output.count("has failed") == 1


def test_logging_is_unpatched_after_the_import(run):
    functions = "logging.basicConfig, logging.config.dictConfig, logging.config.fileConfig, logging.Logger.callHandlers"
    console, _ = run(in_job=f"print(*[each.__module__ for each in ({functions})])")
    assert "logging logging.config logging.config logging" in console


def test_without_a_set_up_all_lines_have_the_commands_format(run):
    """Also those of the import, those of a library with a NullHandler, and those after ``logging.info``."""
    output = run(
        "logging.info('importing'); warnings.warn('old'); library = logging.getLogger('library'); "
        "library.addHandler(logging.NullHandler()); library.info('connecting'); library.debug('details')"
    )
    for text in "INFO root importing", "UserWarning: old", "INFO library connecting", "a refund":
        assert places_of(text, *output) == [OURS]
    assert not places_of("library details", *output)


def test_a_chosen_format_wins_over_basic_config(run):
    console, _ = run("logging.basicConfig(format='%(message)s')", TRIO_RAFT_LOG_FORMAT="json")
    assert [json.loads(line)["message"] for line in console].count("a refund") == 1


def test_a_chosen_level_wins_over_basic_config_which_still_adds_its_file(run):
    output = run("logging.basicConfig(filename=FILE, level='DEBUG')", flags="--log-level error")
    assert places_of("has failed", *output) == [OURS, IN_FILE]
    assert not places_of("a refund", *output)


def test_a_chosen_level_leaves_the_applications_format(run):
    output = run("logging.basicConfig(format='%(message)s', level='ERROR')", flags="--log-level info")
    assert places_of("a refund", *output) == [APPLICATIONS]


@pytest.mark.soak
def test_a_handler_that_raises_neither_hides_a_failure_nor_ends_the_store(run):
    output = run("logging.getLogger('trio_raft').addHandler(logging.Handler())")
    assert places_of("has failed", *output) == [OURS]
