"""A connected holder keeps its lease while a quorum commits promptly (X15), and the check notices if it does not.

More seeds: ``python -m tests.store.neighbours --seeds 0:500 --processes 2``.
"""

import pytest

from tests.store.neighbours import run_seed
from tests.store.promises import BrokenPromise
from tests.support.extent import extent
from trio_raft._client.crowd import FEW
from trio_raft._server.pacing.in_flight_limit import InFlightLimit
from trio_raft._server.requests.late_commands import LateCommands

pytestmark = pytest.mark.slow

SMALL = {"sizes": (3,), "crowds": (0,), "ttls": (5.0,), "megabits": (50,), "handovers": (False,)}
SLOW_DISK = SMALL | {"troubles": ("slow disk",), "disk_seconds": (1.9,), "writers": ("none",)}
SCENES = {
    "slow disk": SLOW_DISK,
    "slow disk in a crowd": SLOW_DISK | {"crowds": (FEW + 2,)},
    "slow disk and a handover": SLOW_DISK | {"handovers": (True,)},
    "backlog": SMALL | {"troubles": ("slow link",), "writers": ("leader",)},
    "import": SMALL | {"troubles": ("none",), "writers": ("leader",)},
}


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(4))
def test_seed_loses_no_lease(seed):
    """With one slow follower and bulk writers."""
    assert run_seed(seed)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("scene", extent(["slow disk and a handover", "import"], SCENES))
def test_no_lease_is_lost_in_each_scene(scene):
    """With one slow follower, or with bulk writers (X15)."""
    assert run_seed(0, **SCENES[scene])


def wait_for_own_disk(patch):
    patch.setattr(LateCommands, "watch", lambda *_: None)


def admit_everything(patch):
    patch.setattr(InFlightLimit, "has_room", lambda *_: True)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("plant", "scene"),
    [
        (wait_for_own_disk, "slow disk"),
        pytest.param(wait_for_own_disk, "backlog", marks=pytest.mark.soak),
        pytest.param(admit_everything, "import", marks=pytest.mark.soak),
    ],
)
def test_deliberate_fault_is_caught(plant, scene, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(BrokenPromise) as broken:
        run_seed(0, **SCENES[scene])
    assert "kept" in broken.value.promises
