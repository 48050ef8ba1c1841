"""Runs a program of ``tests/golden/`` in the last release's format: ``PROGRAM ARCHIVE``."""

import runpy
import sys

from tests.support.formats import held_at

if __name__ == "__main__":
    with held_at():
        runpy.run_module(f"tests.golden.{sys.argv.pop(1)}", run_name="__main__")
