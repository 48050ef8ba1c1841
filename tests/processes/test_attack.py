"""Attacks over real sockets; ``python -m tests.processes.attack`` plays more of them."""

from pathlib import Path

import pytest
import trio

from tests.processes.attack import attack
from tests.processes.programs import TIMEOUT_SECONDS

pytestmark = pytest.mark.usefixtures("warm_starts")


@pytest.mark.alone  # The nodes must keep their leader under the attacks.
async def test_attacks_cost_little(tmp_path: Path) -> None:
    """Strangers, a member that says it is another one, and one that floods neither stop writes nor change data, and
    cost little memory and few lines of the log (A1, A2, A3, A4, A5).
    """
    with trio.fail_after(2 * TIMEOUT_SECONDS):
        found = await attack(tmp_path, connections=60, frames=10_000)
    assert found["accepted connections"] == 0
    assert found["data is intact"]
    assert found["writes"] > 10
    assert found["memory in MB"] < 50
    assert found["lines of the log"] < 100
