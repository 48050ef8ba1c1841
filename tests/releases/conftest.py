"""The releases, from the git history."""

import os
import sys
from contextlib import nullcontext

import pytest

from tests.releases.forks import VARIABLES, AllVersions
from tests.support.extent import SOAK
from tests.support.patience import PATIENT
from tests.support.releases import ROOT, NoHistory, directory_of

LONGEST = ("test_corpus.py", "test_store_upgrade.py", "test_class_upgrade.py", "test_rolling_upgrade.py")


def pytest_collection_modifyitems(items):
    """The longest tests begin, so that no worker has one left when the others are done."""
    items.sort(key=lambda item: item.path.name not in LONGEST)


@pytest.fixture(autouse=True)
def warm_starts():
    with nullcontext() if SOAK or sys.platform != "linux" else AllVersions().in_use():
        yield


@pytest.fixture
def python_of():
    """Gives the options of a process in which ``python -m`` imports a release, or for None this checkout."""

    def options(release):
        try:
            directory = ROOT if release is None else directory_of(release)
        except NoHistory as error:
            (pytest.fail if os.environ.get("CI") else pytest.skip)(str(error))
        return {"cwd": directory, "env": os.environ | PATIENT | VARIABLES}

    return options
