import pytest

from tests.replicated.conftest import config, one_node

__all__ = ["config", "one_node"]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "n1.db"
