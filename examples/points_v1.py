"""Loyalty points, as first deployed: one for each euro. points.py runs it, and points_v2.py replaces it."""

import json

import attrs

import trio_raft


@attrs.frozen
class Earn:
    euros: int


@attrs.frozen
class Balance:
    points: int


class Points(trio_raft.StateMachine[Earn, Balance]):
    def __init__(self) -> None:
        self.points = 0

    def apply(self, entry: trio_raft.Committed[Earn]) -> Balance:
        self.points += entry.command.euros
        return Balance(self.points)

    def snapshot(self) -> list[bytes]:
        return [json.dumps(self.points).encode()]

    def restore(self, state: trio_raft.SavedState) -> None:
        self.points = json.loads(b"".join(state))
