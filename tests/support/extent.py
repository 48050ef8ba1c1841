"""How often a test repeats itself.  The gate has every kind of check, and ``make soak`` has the repetitions.

A test or case with the marker ``soak`` runs only there.
"""

import os

SOAK = os.environ.get("SOAK") == "1"


def extent(gate, soak):
    """A count, a size or a list of cases."""
    return soak if SOAK else gate


def seeds(gate, soak):
    """The first seeds.  Both arguments say how many."""
    return range(extent(gate, soak))
