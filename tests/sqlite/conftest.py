import pytest

from tests.processes.conftest import warm_starts
from tests.replicated.conftest import config, hash_seeds, one_node, short_first_start, without_syncs

__all__ = ["config", "hash_seeds", "one_node", "short_first_start", "warm_starts", "without_syncs"]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "n1.db"
