"""All these tests run on the real clock."""

import pytest

from tests.store.conftest import awaited_releases, prompt_founders

__all__ = ["awaited_releases", "prompt_founders"]


@pytest.fixture(autouse=True)
def on_real_clock(awaited_releases, prompt_founders):
    """Gives each test these fixtures."""
