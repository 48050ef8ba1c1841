"""The programs of ``tests/corpus/`` observe on this checkout what they observe on the last release."""

import os

import pytest

from tests.corpus import way_back
from tests.corpus.comparisons import complaint, read_list
from tests.corpus.program import NAMES, module_of
from tests.corpus.releases import NotInRelease, Release
from tests.support.extent import extent
from tests.support.releases import LAST, LAST_NUMBER, NoHistory

# One worker runs each program once on this checkout, and starts one process for the release.
pytestmark = pytest.mark.xdist_group("corpus")

SEES_ITS_PACKAGE = "tests.corpus.wrong_programs:SeesItsPackage"
STORES_ITS_PACKAGE = "tests.corpus.wrong_programs:StoresItsPackage"

UPGRADED = extent([name for name in NAMES if name.startswith("next_")], NAMES)
"""These go on from the release's files.  With a second version, they change their class and the release at once."""


@pytest.fixture(scope="module")
def release():
    try:
        return Release([*map(module_of, NAMES), SEES_ITS_PACKAGE])
    except NoHistory as error:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(str(error))


@pytest.fixture(scope="module")
def go_back(release):
    with way_back.open_comparison() as compare:
        yield compare


@pytest.mark.parametrize("name", NAMES)
def test_a_program_observes_what_it_did_on_the_release(release, name):
    try:
        differences = release.compare(module_of(name))
    except NotInRelease as reason:
        assert not complaint(name, LAST_NUMBER, [], read_list())
        pytest.skip(str(reason))
    assert not (found := complaint(name, LAST_NUMBER, differences, read_list())), found


def test_a_program_that_sees_the_release_differs(release):
    first, *_ = release.compare(SEES_ITS_PACKAGE)
    assert LAST in first.expected


@pytest.mark.gate_cases(20)
@pytest.mark.parametrize("name", NAMES)
def test_a_program_observes_the_same_after_going_back_and_forward(release, go_back, name):
    if module_of(name) not in release.running:
        assert not complaint(name, way_back.COMPARISON, [], read_list())
        pytest.skip(f"it does not run on {LAST_NUMBER}")
    found = go_back(module_of(name), upgrades=name in UPGRADED)
    complaints = [complaint(name, comparison, differences, read_list()) for comparison, differences in found.items()]
    assert not any(complaints), "\n".join(filter(None, complaints))


def test_each_version_refuses_files_that_it_replays_differently(go_back):
    """So it does open the files of the other, and not its own."""
    found = go_back(STORES_ITS_PACKAGE)
    for comparison in way_back.COMPARISON, way_back.UPGRADE:
        assert any("accept_replay" in each.actual for each in found[comparison]), comparison
