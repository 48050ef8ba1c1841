"""A command records the names of its arguments from its own frame, and returns a generic model."""

import inspect
from typing import Any, Generic, TypeVar

import pydantic

import trio_raft

T = TypeVar("T")


class Reply(pydantic.BaseModel, Generic[T]):
    value: T


class Audit(trio_raft.Replicated):
    names: list[str] = []

    @trio_raft.command
    def pay(self, payee: str, euros: int) -> list[str]:
        for name in inspect.currentframe().f_locals:
            self.names.append(name.upper())
        return self.names

    @trio_raft.command
    def count(self) -> Any:
        return Reply[int](value=len(self.names))


MACHINE = Audit


def use():
    yield Audit.pay("tea shop", 3)
    yield Audit.pay("bakery", 2)
    yield Audit.count()
