import pytest

from tests.processes.conftest import warm_starts
from tests.replicated.conftest import config, hash_seeds, one_node, short_first_start, without_syncs
from tests.support.formats import held_at

__all__ = ["config", "hash_seeds", "one_node", "short_first_start", "warm_starts", "without_syncs"]


@pytest.fixture
def in_format_6():
    """The last format in which the log has calls, which every member runs."""
    with held_at(6):
        yield


@pytest.fixture
def path(tmp_path):
    return tmp_path / "n1.db"
