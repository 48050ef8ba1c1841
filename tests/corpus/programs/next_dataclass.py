"""A to-do list whose TypedDict becomes a dataclass with the same fields."""

from dataclasses import dataclass
from typing import TypedDict

import trio_raft


class TaskDict(TypedDict):
    title: str
    done: bool


class Todo(trio_raft.Replicated):
    tasks: list[TaskDict] = []

    @trio_raft.command
    def add(self, title: str, done: bool = False) -> int:
        self.tasks.append({"title": title, "done": done})
        return sum(not task["done"] for task in self.tasks)

    @trio_raft.query
    def lines(self) -> list[tuple[str, bool]]:
        return [(task["title"], task["done"]) for task in self.tasks]


@dataclass
class Task:
    title: str
    done: bool


class NewTodo(trio_raft.Replicated):
    tasks: list[Task] = []

    @trio_raft.command
    def add(self, title: str, done: bool = False) -> int:
        self.tasks.append(Task(title, done))
        return sum(not task.done for task in self.tasks)

    @trio_raft.query
    def lines(self) -> list[tuple[str, bool]]:
        return [(task.title, task.done) for task in self.tasks]


MACHINE = Todo
NEXT = NewTodo


def use():
    yield Todo.add("shop")
    yield Todo.add("cook", done=True)
    yield Todo.add("wash up")
    yield Todo.lines()


def use_next():
    yield NewTodo.lines()
    yield NewTodo.add("sleep")
    yield NewTodo.add("read", done=True)
    yield NewTodo.lines()
