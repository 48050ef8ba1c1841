"""Fuzz the command decoder: ``pip install atheris; python -m tests.fuzz.commands CORPUS -max_total_time=600``."""

import random
import sys
from pathlib import Path

import atheris

from tests.support.generated_types import draw_record

with atheris.instrument_imports(include=["trio_raft"]):
    from trio_raft._calls.command_codec import CommandCodec, basic_form

TYPES = [draw_record(random.Random(seed), 3) for seed in range(64)]
CODECS = [CommandCodec(kind) for kind, _ in TYPES]


def check(data):
    """Any bytes give a command or a ValueError, and a command that can be proposed again comes back the same."""
    codec, data = CODECS[sum(data[:1]) % len(CODECS)], data[1:]
    basic_form(data)
    try:
        command = codec.decode(data)
    except ValueError:
        return
    try:
        again = codec.encode(command)
    except (TypeError, ValueError):
        return  # For example, a datetime without a time zone.
    assert codec.encode(codec.decode(again)) == again
    codec.downgrade(again)


if __name__ == "__main__":
    corpus = Path(sys.argv[1])
    corpus.mkdir(exist_ok=True)
    for number, (codec, (_, make)) in enumerate(zip(CODECS, TYPES, strict=True)):
        (corpus / str(number)).write_bytes(bytes([number]) + codec.encode(make()))
    atheris.Setup(sys.argv, check)
    atheris.Fuzz()
