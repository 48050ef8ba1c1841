"""The store of each release opens whole, from its directory and from its backup (``tests/golden/busy_store.py``)."""

import pytest

from tests.golden.store_checks import SOURCES, check_store
from tests.support.samples import ARCHIVES, unpack
from tests.tasks.conftest import without_syncs

pytestmark = pytest.mark.real_clock

__all__ = ["without_syncs"]

STORES = ARCHIVES.with_name("stores")


@pytest.mark.gate_cases
@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("name", sorted(path.name.removesuffix(".tar.xz") for path in STORES.iterdir()))
async def test_opens_whole(name, source, tmp_path):
    """Keys, leases, locks with their waiters, jobs in every state, and schedules are there, and go on working."""
    await check_store(name, source, tmp_path, unpack(name, tmp_path, STORES))
