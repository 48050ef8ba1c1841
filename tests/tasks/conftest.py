import pytest

from tests.support.disk import skip_syncs


@pytest.fixture(autouse=True)
def without_syncs(monkeypatch):
    skip_syncs(monkeypatch)
