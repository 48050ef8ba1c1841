"""The programs of ``tests/corpus/`` observe on this checkout what they observe on the last releases."""

import os

import pytest

from tests.corpus.comparisons import complaint, read_list
from tests.corpus.program import NAMES, module_of
from tests.corpus.releases import RELEASES, NotInRelease, Release
from tests.support.releases import NoHistory

# One worker runs each program once on this checkout, and starts one process for each release.
pytestmark = pytest.mark.xdist_group("corpus")

SEES_ITS_PACKAGE = "tests.corpus.wrong_programs:SeesItsPackage"


@pytest.fixture(scope="module", params=RELEASES)
def release(request):
    try:
        return Release(request.param, [*map(module_of, NAMES), SEES_ITS_PACKAGE])
    except NoHistory as error:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(str(error))


@pytest.mark.parametrize("name", NAMES)
def test_a_program_observes_what_it_did_on_the_release(release, name):
    try:
        differences = release.compare(module_of(name))
    except NotInRelease as reason:
        assert not complaint(name, release.name, [], read_list())
        pytest.skip(str(reason))
    assert not (found := complaint(name, release.name, differences, read_list())), found


def test_a_program_that_sees_the_release_differs(release):
    first, *_ = release.compare(SEES_ITS_PACKAGE)
    assert RELEASES[release.name] in first.expected
