"""Profiles as pydantic models, with patches that change only the fields that the caller has set."""

from pydantic import BaseModel, Field, PrivateAttr

import trio_raft


class Patch(BaseModel):
    city: str | None = None
    age: int | None = Field(default=None, ge=0)


class Profile(BaseModel):
    name: str
    city: str | None = "unknown"
    age: int | None = None
    _edits: int = PrivateAttr(default=0)


class Profiles(trio_raft.Replicated):
    profiles: dict[str, Profile] = {}

    @trio_raft.command
    def create(self, name: str) -> None:
        self.profiles[name] = Profile(name=name)

    @trio_raft.command
    def patch(self, name: str, patch: Patch) -> int:
        profile = self.profiles[name].model_copy(update=patch.model_dump(exclude_unset=True))
        profile._edits += 1
        self.profiles[name] = profile
        return profile._edits

    @trio_raft.query
    def export(self) -> list[tuple[str, int]]:
        return [(each.model_dump_json(exclude_unset=True), each._edits) for each in self.profiles.values()]


MACHINE = Profiles


def use():
    yield Profiles.create("ada")
    yield Profiles.create("bob")
    yield Profiles.create("eve")
    yield Profiles.patch("ada", Patch(city="Oslo"))
    yield Profiles.patch("ada", Patch(age=36))
    yield Profiles.export()
    yield Profiles.patch("bob", Patch(city=None))
    yield Profiles.export()
