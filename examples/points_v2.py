"""The second version of points_v1.py. It can run beside the first, as docs/deploying-versions.md explains."""

import trio_raft


class Points(trio_raft.Replicated):
    state_version = 2

    points: int = 0
    spent: int = 0  # a new attribute

    def switch_version(self, entry: trio_raft.Committed[None]) -> None:
        if self.state_version < 2 <= entry.version:
            self.points *= 10  # a migration

    @trio_raft.command
    def earn(self, euros: int) -> int:
        rate = 1 if self.entry.version < 2 else 10  # changed behaviour
        self.points += rate * euros
        return self.points

    @trio_raft.command
    def spend(self, points: int) -> int:  # a new command
        if points > self.points:
            raise trio_raft.Rejected("too few points")
        self.points -= points
        self.spent += points
        return self.points

    def check(self, command: object) -> None:  # runs before a command is logged
        if isinstance(command, Points.spend) and self.state_version < 2:
            raise trio_raft.Rejected("spending needs version 2")
