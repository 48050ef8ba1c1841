"""Permissions as flags, granted to frozen sets of roles on paths."""

import enum
from pathlib import PurePosixPath

import trio_raft


class Right(enum.Flag):
    READ = enum.auto()
    WRITE = enum.auto()
    SHARE = enum.auto()
    EDIT = READ | WRITE


class Role(enum.StrEnum):
    STAFF = enum.auto()
    ADMIN = enum.auto()


class Permissions(trio_raft.Replicated):
    grants: dict[PurePosixPath, dict[frozenset[Role], Right]] = {}

    @trio_raft.command
    def grant(self, path: str, roles: frozenset[Role], rights: Right) -> Right:
        rules = self.grants.setdefault(PurePosixPath(path), {})
        rules[roles] = rules.get(roles, Right(0)) | rights
        return rules[roles]

    @trio_raft.command
    def revoke(self, path: str, roles: frozenset[Role], rights: Right) -> None:
        self.grants[PurePosixPath(path)][roles] &= ~rights

    @trio_raft.query
    def rights(self, path: str, roles: set[Role]) -> Right:
        result = Right(0)
        for folder, rules in self.grants.items():
            for needed, rights in rules.items():
                if needed <= roles and PurePosixPath(path).is_relative_to(folder):
                    result |= rights
        return result


MACHINE = Permissions


def use():
    yield Permissions.grant("/", frozenset(), Right.READ)
    yield Permissions.grant("/team", frozenset({Role.STAFF}), Right.EDIT)
    yield Permissions.grant("/team/pay", frozenset(Role), Right.SHARE | Right.READ)
    yield Permissions.revoke("/", frozenset(), Right.EDIT)
    yield Permissions.revoke("/team", frozenset({Role.STAFF}), Right.READ)
    for roles in (set(), {Role.STAFF}, set(Role)):
        yield Permissions.rights("/team/pay/may.csv", roles)
