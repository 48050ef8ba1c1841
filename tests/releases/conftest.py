"""The releases, from the git history."""

import functools
import os
import subprocess
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).parents[2]


@pytest.fixture(scope="session")
def python_of(tmp_path_factory):
    """Gives the options of a process in which ``python -m`` imports a release, or for None this checkout."""

    @functools.cache
    def options(release):
        directory = CHECKOUT
        if release is not None:
            directory = tmp_path_factory.mktemp(release)
            subprocess.run(["tar", "-x"], input=archive_of(release), cwd=directory, check=True)
        # abc1bd2's io_uring can cut a blocked write to a pipe short; an unbuffered ``print`` then drops the rest.
        variables = {"PYTHONPATH": str(CHECKOUT), "PYTHONDONTWRITEBYTECODE": "", "PYTHONUNBUFFERED": ""}
        return {"cwd": directory, "env": os.environ | variables}

    return options


def archive_of(release):
    try:
        return subprocess.check_output(["git", "archive", release, "trio_raft"], cwd=CHECKOUT)
    except (OSError, subprocess.CalledProcessError) as error:
        stop = pytest.fail if os.environ.get("CI") else pytest.skip
        stop(f"release {release} needs git and the whole history (git fetch --unshallow): {error}")
