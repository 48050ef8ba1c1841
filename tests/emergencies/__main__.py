"""Draw the steps of an emergency in sequence, and obey the messages."""

import sys

from tests.emergencies.accidents import run_seed
from tests.store.simulated import main

if __name__ == "__main__":
    sys.exit(main(run_seed, __doc__))
