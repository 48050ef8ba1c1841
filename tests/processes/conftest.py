"""Shared by the tests of real processes."""

import importlib
from contextlib import nullcontext
from typing import Any

import pytest

from tests.processes.programs import CLUSTER
from tests.support.warm_starts import warmly


@pytest.fixture
def warm_starts(request):
    """The test's programs need not import the package, unless the test also uses ``cold_starts``."""
    with nullcontext() if "cold_starts" in request.fixturenames else warmly():
        yield


@pytest.fixture
def cold_starts():
    """Each program of the test gets a new interpreter."""


@pytest.fixture
def demo(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A function that imports a module of the example, as the example itself does."""
    monkeypatch.syspath_prepend(str(CLUSTER.parent))
    return lambda name: importlib.import_module(f"cluster_demo.{name}")
