"""Builds the codecs of the store's own commands once per process.

Each node and each client would compile them again, which is a third of a short test on the simulator.
"""

import functools
from typing import get_args

from trio_raft._calls.command_codec import CommandCodec
from trio_raft._values.shapes import Shapes
from trio_raft._values.vocabulary import Vocabulary


@functools.cache
def share_store_codecs():
    """From now on, in this process.  A type with a class of a test is still compiled each time."""
    CommandCodec.__init__ = functools.partialmethod(CommandCodec.__init__, shapes_class=_shared(Shapes))
    Vocabulary.of = staticmethod(_shared(Vocabulary.of))


def _shared(build):
    cached = functools.cache(build)
    return lambda kind, **options: (cached if _is_of_store(kind) else build)(kind, **options)


def _is_of_store(kind):
    parts = get_args(kind)
    return bool(parts) and all(getattr(part, "__module__", "").startswith("trio_raft.store.") for part in parts)
