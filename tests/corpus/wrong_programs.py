"""These programs differ on purpose, to test the harness.  Each is a class in place of a module."""

import itertools
import sqlite3

import trio_raft

RUNS = itertools.count()
"""Of ``Careless.store_unseen``, in this process."""


class Careless(trio_raft.Replicated):
    total: int = 0

    def __init__(self) -> None:
        vars(self)["unsaved"] = []

    @trio_raft.command
    def add(self) -> int:
        self.total += 1
        return self.total

    @trio_raft.command
    def add_unsaved(self) -> int:
        self.unsaved.append(1)
        return len(self.unsaved)

    @trio_raft.command
    def store_unseen(self) -> None:
        self.total = next(RUNS)

    @trio_raft.command
    def store_package(self) -> None:
        self.total = len(trio_raft.__file__)

    @trio_raft.command
    def index(self) -> int:
        return self.entry.index

    @trio_raft.command
    def publish_index(self) -> None:
        self.publish("indexes", self.entry.index)

    @trio_raft.command
    def uuid(self) -> str:
        return str(self.entry.uuid())

    @trio_raft.query
    def package(self) -> str:
        return trio_raft.__file__


class Doubling(Careless):
    state_version = 2

    @trio_raft.command
    def add(self) -> int:
        self.total += 2
        return self.total


class Hasty(Careless):
    @trio_raft.command
    def add(self) -> int:
        self.total += 1 if self.total < 6 else 2
        return self.total


class Connected(trio_raft.ReplicatedSQLite):
    migrations = ["create table t (n)"]

    @trio_raft.command
    def is_plain(self) -> bool:
        return type(self.db) is sqlite3.Connection


def repeating(method, machine=Careless):
    class Program:
        MACHINE = machine

        @staticmethod
        def use():
            for _ in range(6):
                yield method()

    return Program


SeesItsIndex = repeating(Careless.index)
SeesItsConnection = repeating(Connected.is_plain, Connected)
KeepsStateAside = repeating(Careless.add_unsaved)
DivergesUnseen = repeating(Careless.store_unseen)
SeesItsPackage = repeating(Careless.package)
StoresItsPackage = repeating(Careless.store_package)
DrawsUuids = repeating(Careless.uuid)


class FollowsIndexes(repeating(Careless.add)):
    @staticmethod
    def follow(change):
        return change.index


class ChangesThePast(repeating(Careless.add)):
    NEXT = Doubling

    @staticmethod
    def use_next():
        yield Doubling.add()


class DiffersDuringTheDeploy(repeating(Careless.add)):
    """Both versions agree on all calls before it."""

    NEXT = Hasty

    @staticmethod
    def use_next():
        yield Hasty.add()


class PublishesIndexes(repeating(Careless.publish_index)):
    SUBSCRIPTION = Careless.package(), "indexes"
