"""The fixtures that these tests share with those of the store and of other real processes."""

from tests.processes.conftest import warm_starts
from tests.store.conftest import short_final_check

__all__ = ["short_final_check", "warm_starts"]
