"""A program's own subclass of ``Query`` is copied at the call, like any other query."""

import dataclasses

import attrs
import pytest

import trio_raft
from trio_raft._calls.arguments import copy_of


@dataclasses.dataclass
class Mutable(trio_raft.Query[int]):
    key: str


@attrs.frozen
class WithSlots(trio_raft.Query[int]):
    keys: list[str]


@pytest.mark.parametrize(
    ("question", "change"),
    [
        (Mutable("a"), lambda question: setattr(question, "key", "b")),
        (WithSlots(["a"]), lambda question: question.keys.append("b")),
    ],
)
def test_a_later_change_does_not_reach_the_copy(question, change):
    copy = copy_of(question)
    assert copy == question
    change(question)
    assert copy != question
