"""Search for a seed that shows a mutant.  Any change of the code may give a seed other faults."""

import re

import pytest

from trio_raft.testing import SimulationFailed


def check_some_seed_fails(run, seeds, *, match):
    """Run the seeds until one fails with this pattern.  A seed on which another check fails first decides nothing."""
    others = []
    for seed in seeds:
        try:
            run(seed)
        except (SimulationFailed, AssertionError, ExceptionGroup) as error:
            text = repr(error) if isinstance(error, ExceptionGroup) else str(error)
            if re.search(match, text):
                return
            others.append(f"{seed}: {text:.200}")
    pytest.fail("\n".join([f"no seed has shown {match!r}. Other failures: {len(others)}", *others]))
