"""Checks one archive as ``tests/storage/`` checks the stored ones, and prints which package has opened it."""

import sys
import tempfile
from functools import partial
from pathlib import Path

import trio

import trio_raft
from tests.golden import doubting_programs, habit_programs, program_checks, store_checks
from tests.support.samples import unpack
from trio_raft import testing

CHECKS = {
    # The archive's folder: (the check, its cases).
    "stores": (partial(trio.run, store_checks.check_store), store_checks.SOURCES),
    "classes": (partial(trio.run, program_checks.check_class), program_checks.CLASS_SOURCES),
    "databases": (partial(trio.run, program_checks.check_database), program_checks.DATABASE_SOURCES),
    "refusals": (partial(trio.run, habit_programs.check_outcomes), habit_programs.SOURCES),
    "doubts": (partial(testing.run, doubting_programs.check_scene, seed=0), doubting_programs.SCENES),
}


def main(archive):
    name = archive.name.removesuffix(".tar.xz")
    check, cases = CHECKS[archive.parent.name]
    for case in cases:
        with tempfile.TemporaryDirectory(prefix=case, dir=archive.parent) as directory:
            root = Path(directory)
            facts = unpack(name, root, archive.parent)
            check(name, case, root, facts)
    sys.stdout.write(trio_raft.__file__)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
