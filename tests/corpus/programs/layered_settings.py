"""Settings in layers, where a sentinel tells "inherit this" from a value of None."""

import trio_raft

INHERIT = object()
DEFAULTS = {"theme": "light", "proxy": "gateway", "language": "en"}


class Settings(trio_raft.Replicated):
    users: dict[str, dict[str, object]] = {}

    @trio_raft.command
    def register(self, user: str) -> None:
        self.users[user] = dict.fromkeys(DEFAULTS, INHERIT)

    @trio_raft.command
    def choose(self, user: str, key: str, value: str | None) -> None:
        self.users[user][key] = value

    @trio_raft.command
    def reset(self, user: str, key: str) -> bool:
        was_chosen = self.users[user][key] is not INHERIT
        self.users[user][key] = INHERIT
        return was_chosen

    @trio_raft.query
    def effective(self, user: str) -> dict[str, str | None]:
        return {key: DEFAULTS[key] if value is INHERIT else value for key, value in self.users[user].items()}


MACHINE = Settings


def use():
    yield Settings.register("ada")
    yield Settings.register("bob")
    yield Settings.choose("ada", "proxy", None)
    yield Settings.choose("bob", "theme", "dark")
    yield Settings.effective("bob")
    yield Settings.reset("bob", "theme")
    yield Settings.reset("bob", "language")
    yield Settings.effective("ada")
    yield Settings.effective("bob")
