"""Builds the codecs of the store's own commands once per process.

Each node and each client would compile them again, which is two thirds of a short test on the simulator.
"""

import functools
from typing import get_args

from trio_raft._calls import command_codec
from trio_raft._values.shapes import Shapes

_shared_shapes = functools.cache(Shapes)


def share_store_codecs():
    """From now on, in this process.  A type with a class of a test is still compiled each time."""
    command_codec.Shapes = _shapes


def _shapes(kind, **options):
    parts = get_args(kind)
    is_of_store = parts and all(getattr(part, "__module__", "").startswith("trio_raft.store.") for part in parts)
    return (_shared_shapes if is_of_store else Shapes)(kind, **options)
