"""The unit M, which may be minutes or months: each place that reads a duration refuses it, or warns of it."""

import argparse
import json
import os
import subprocess
import sys

import attrs
import pytest

from trio_raft import Snapshots, Timeouts
from trio_raft.__main__ import _parser
from trio_raft._cli.arguments import duration
from trio_raft._cli.parser import UsageError
from trio_raft._settings import units
from trio_raft.store import InvalidArgument
from trio_raft.testing import MemoryStore

AMBIGUOUS = {"1M": 60, "1 M": 60, "1.5M": 90, "1H1M": 3660, "1M30s": 90, "1M 30s": 90, "1M2d": 172_860}
FLAGS = {
    "put a b --ttl": "ttl",
    "get a --timeout": "timeout",
    "lock a --ttl": "ttl",
    "lock a --wait-timeout": "wait_timeout",
    "queue push a b --delay": "delay",
    "status --timeout": "timeout",
    "member remove a --timeout": "timeout",
}
"""All that release 0.4.0 takes with M."""


@pytest.fixture
def warned(caplog):
    """Returns the warnings about M so far."""
    units._warn_once.cache_clear()
    return lambda: [each.getMessage() for each in caplog.records if "minutes or months" in each.getMessage()]


@pytest.fixture(scope="module")
def parser():
    return _parser()


@pytest.mark.parametrize("text", AMBIGUOUS)
def test_a_new_flag_or_setting_refuses_it(text, warned):
    assert units.as_seconds(text) is text
    with pytest.raises(argparse.ArgumentTypeError, match="minutes or months"):
        duration(text)
    assert warned() == []


@pytest.mark.parametrize(("text", "seconds"), [("1m", 60), ("1MIN", 60), ("1 Minute", 60), ("500MS", 0.5)])
def test_other_capitals_are_clear(text, seconds, warned):
    assert (duration(text), Snapshots(interval=text).interval, warned()) == (seconds, seconds, [])


@pytest.mark.parametrize(("text", "seconds"), AMBIGUOUS.items())
def test_a_released_setting_warns_once(text, seconds, warned):
    assert [Snapshots(interval=text).interval, Timeouts(outcome_timeout=text).outcome_timeout] == [seconds] * 2
    [warning] = warned()
    assert f"{text!r} is read as {seconds} seconds" in warning


def test_every_released_timeout_takes_it():
    for name, seconds in attrs.asdict(Timeouts()).items():
        assert getattr(Timeouts(**{name: f"{seconds / 60:.20f}M"}), name) == pytest.approx(seconds)


@pytest.mark.parametrize(("line", "name"), FLAGS.items())
def test_a_released_flag_warns_once(parser, line, name, warned):
    assert (getattr(parser.parse_args([*line.split(), "1M"]), name), len(warned())) == (60, 1)


def test_a_period_refuses_what_it_always_refused(parser, warned):
    with pytest.raises(UsageError, match="minutes or months"):
        parser.parse_args(["lock", "a", "--every", "1M"])
    assert (parser.parse_args(["lock", "a", "--every", "1M30s"]).every, len(warned())) == (90, 1)


def test_the_store_refuses_what_it_always_refused(warned):
    with MemoryStore() as store:
        for text in ("1M", "1H1M", "1M 30s"):
            with pytest.raises(InvalidArgument, match="minutes or months"):
                store.put("a", 1, ttl=text)
        store.put("a", 1, ttl="1M30s")
        store.advance(89)
        assert store.get("a")
        store.advance(2)
        assert (store.get("a"), len(warned())) == (None, 1)


def errors_of(*arguments):
    command = [sys.executable, "-W", "error", "-m", "trio_raft", *map(str, arguments)]
    variables = {name: value for name, value in os.environ.items() if not name.startswith("TRIO_RAFT_")}
    return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False).stderr


@pytest.mark.slow
def test_the_shell_shows_the_warning():
    assert "the duration '1M' is read as 60 seconds" in errors_of("queue", "push", "--delay", "1M", "--help")


@pytest.mark.slow
def test_serve_logs_the_warning_in_its_format(tmp_path):
    (file := tmp_path / "no directory").touch()
    flags = "--log-format", "json", "--snapshots-interval", "1M", "--data-directory", file / "data"
    first = errors_of("serve", *flags).splitlines()[0]
    assert "the duration '1M' is read as 60 seconds" in json.loads(first)["message"]
