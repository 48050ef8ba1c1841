"""Shared by the tests of real processes."""

import importlib
import sys
from contextlib import nullcontext
from typing import Any

import pytest

from tests.processes.programs import CLUSTER
from tests.support.extent import SOAK
from tests.support.warm_starts import TEMPLATE


@pytest.fixture
def warm_starts(request):
    """The test's programs need not import the package, unless the test also uses ``cold_starts``."""
    is_cold = SOAK or sys.platform != "linux" or "cold_starts" in request.fixturenames
    with nullcontext() if is_cold else TEMPLATE.in_use():
        yield


@pytest.fixture
def cold_starts():
    """Each program of the test gets a new interpreter."""


@pytest.fixture
def demo(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A function that imports a module of the example, as the example itself does."""
    monkeypatch.syspath_prepend(str(CLUSTER.parent))
    return lambda name: importlib.import_module(f"cluster_demo.{name}")
