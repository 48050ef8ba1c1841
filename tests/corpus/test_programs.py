"""The programs of the corpus on this checkout.  ``tests/releases/test_corpus.py`` compares them with the release."""

import pytest

from tests.corpus import way_back
from tests.corpus.comparisons import RUNS, compare, complaint, read_list
from tests.corpus.program import NAMES, load
from tests.support.releases import LAST_NUMBER


@pytest.mark.gate_cases(12)
@pytest.mark.parametrize("name", NAMES)
def test_a_program_observes_the_same_in_every_run(name):
    program = load(name)
    complaints = [complaint(name, comparison, compare(program, comparison), read_list()) for comparison in RUNS]
    assert not any(complaints), "\n".join(filter(None, complaints))


def test_each_entry_of_the_list_is_whole():
    """An entry for no program, or for no comparison, would never be found to have gone."""
    keys = {"kind", "program", "comparisons", "reason"}
    keys_of = {"fault": keys, "meant": keys | {"observations"}, "break": keys | {"observations", "step"}}
    for entry in read_list():
        assert keys_of[entry["kind"]] == set(entry), entry
        assert all(entry.values()), entry
        assert entry["program"] in NAMES
        assert set(entry["comparisons"]) <= {*RUNS, LAST_NUMBER, way_back.COMPARISON, way_back.UPGRADE}
