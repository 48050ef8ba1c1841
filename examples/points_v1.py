"""Loyalty points, as first deployed: one for each euro. points.py runs it, and points_v2.py replaces it."""

import trio_raft


class Points(trio_raft.Replicated):
    points: int = 0

    @trio_raft.command
    def earn(self, euros: int) -> int:
        self.points += euros
        return self.points
