"""Runs cases on the last release, in one process for all of them.  Each case and each answer is a line of JSON."""

import gc
import json
import logging
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import trio_raft
from tests.corpus.releases import options_for
from tests.deploys import trial
from tests.deploys.source import Case
from tests.support.releases import LAST


@contextmanager
def open_release(commit=LAST):
    """Gives the release's ``trial.run``.  Raises NoHistory."""
    command = [sys.executable, "-m", "tests.deploys.release"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, **pipes, **options_for(commit)) as process:

        def run(case):
            print(json.dumps(case), file=process.stdin, flush=True)
            return [trial.Outcome(*each) for each in json.loads(process.stdout.readline())]

        yield run


def prepare_process():
    logging.getLogger("trio_raft").addHandler(logging.NullHandler())
    gc.freeze()
    gc.set_threshold(50_000, 4, 4)


def main():
    assert Path(trio_raft.__file__).is_relative_to(Path.cwd()), "this is not the release's package"
    prepare_process()
    for line in sys.stdin:
        print(json.dumps(trial.run(Case(*json.loads(line)))), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
