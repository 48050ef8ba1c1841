"""Record what the imported version's store does with random commands.  Never make a stored recording again.

    PYTHONPATH=CHECKOUT:. python -P tests/golden/store_runs.py tests/golden/store_2/runs.json.xz

Members of different releases replay one log, so the same entries must give the same outcomes and the same state.
"""

import json
import lzma
import random
import sys
import zlib

from tests.golden.sample import Access, Grant, OwnLedger, Pay
from tests.store.comparing import PAUSES, Comparison, random_command
from tests.store.driving import Driver
from tests.store.test_raw_model import LEASES, random_operation
from trio_raft import Rejected
from trio_raft._calls.command_codec import CommandCodec
from trio_raft._calls.outcome_codec import OutcomeCodec
from trio_raft.store import StoreMachine
from trio_raft.store._format import commands_v1 as v1
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.batches import batch_of, pack_commit
from trio_raft.store._format.operations import pack_operation
from trio_raft.store._format.own import OwnMachineCommand

STEPS, UPGRADE_AT = 400, 30
RUNS = ("plain", "batches", "raw", "own")


class Player(Driver):
    def __init__(self, run):
        super().__init__()
        self.machine = StoreMachine(OwnLedger() if run == "own" else None)
        self.codec = CommandCodec(self.machine.command_type if run == "own" else v2.Command)
        self.results = OutcomeCodec(v1.Result)

    def play(self, data, term, pause):
        """Apply an entry, and let time pass.  Returns the outcome, and a checksum of the snapshot."""
        self.term = term
        try:
            outcome = self.results.encode(self.apply(self.codec.decode(bytes.fromhex(data)))).hex()
        except Rejected as error:
            outcome = type(error).__name__  # Its text may change.
        self.advance(pause)
        return [outcome, zlib.crc32(self.saved())]


def additions(run, rng, command):
    """The commands that the model of ``comparing.py`` does not know."""
    lease = rng.choice(LEASES)
    match run:
        case "batches" if isinstance(command, v2.StoreCommitV2):
            return [batch_of([pack_commit(command)] * rng.randint(1, 3))]
        case "raw":
            transact = v2.StoreTransactV2(pack_operation(random_operation(rng, rng.randrange(STEPS))))
            grant = v2.StoreNumberedLeaseV2(lease, rng.choice([2, 8]))
            return [rng.choice([*[transact] * 5, *[grant] * 2, v2.StoreKeepAliveV2(lease), v2.StoreRevokeV2(lease)])]
        case "own" if rng.random() < 0.2:
            return [OwnMachineCommand(rng.choice([Pay(1), Grant(Access.READ)]), getattr(command, "holding", ""))]
    return []


def record(run):
    """The steps, each as the arguments and the result of ``Player.play``."""
    rng, player, steps = random.Random(run), Player(run), []
    model = Comparison(rng)  # It knows which leases and jobs exist.
    for number in range(STEPS):
        if rng.random() < 0.03:
            model.elect()
        command = random_command(model, f"lease {number}", is_format_2=number >= UPGRADE_AT)
        model.apply(command)
        model.advance(pause := rng.choice(PAUSES))
        for each in [*(additions(run, rng, command) if number >= UPGRADE_AT else []), command]:
            entry = [player.codec.encode(each).hex(), model.driver.term, pause if each is command else 0]
            steps.append([entry, player.play(*entry)])
    return steps


if __name__ == "__main__":
    with lzma.open(sys.argv[1], "xt") as file:
        json.dump({run: record(run) for run in RUNS}, file)
