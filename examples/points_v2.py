"""The second version of points_v1.py. It can run beside the first, as docs/deploying-versions.md explains."""

import json

import attrs

import trio_raft


@attrs.frozen
class Earn:
    euros: int


@attrs.frozen
class Spend:  # a new command
    points: int


@attrs.frozen
class Balance:
    points: int
    spent: int = 0  # a new field


class Points(trio_raft.StateMachine[Earn | Spend, Balance]):
    state_version = 2

    def __init__(self) -> None:
        self.points = 0
        self.spent = 0

    def switch_version(self, entry: trio_raft.Committed[None]) -> None:
        self.points *= 10  # a migration

    def check(self, command: Earn | Spend) -> None:
        if isinstance(command, Spend) and self.state_version < 2:
            raise trio_raft.Rejected("spending needs version 2")

    def apply(self, entry: trio_raft.Committed[Earn | Spend]) -> Balance:
        match entry.command:
            case Earn(euros) if entry.version < 2:
                self.points += euros
            case Earn(euros):  # changed behaviour
                self.points += 10 * euros
            case Spend(points) if points > self.points:
                raise trio_raft.Rejected("too few points")
            case Spend(points):
                self.points -= points
                self.spent += points
        return Balance(self.points, self.spent)

    def snapshot(self) -> list[bytes]:
        if self.state_version < 2:
            return [json.dumps(self.points).encode()]
        return [json.dumps([self.points, self.spent]).encode()]  # a new format

    def restore(self, state: trio_raft.SavedState) -> None:
        saved = json.loads(b"".join(state))
        self.points, self.spent = (saved, 0) if state.version < 2 else saved
