"""Feature flags in a pydantic model, which gains two fields with defaults in the second version."""

from pydantic import BaseModel, Field

import trio_raft


class Feature(BaseModel):
    percent: int = 0


class Features(trio_raft.Replicated):
    features: dict[str, Feature] = {}

    @trio_raft.command
    def roll_out(self, name: str, percent: int) -> None:
        self.features.setdefault(name, Feature()).percent = percent

    @trio_raft.query
    def export(self) -> dict[str, str]:
        return {name: feature.model_dump_json() for name, feature in self.features.items()}


class OwnedFeature(BaseModel):
    percent: int = 0
    owner: str | None = None
    testers: list[str] = Field(default_factory=list)


class NewFeatures(trio_raft.Replicated):
    features: dict[str, OwnedFeature] = {}

    @trio_raft.command
    def roll_out(self, name: str, percent: int) -> None:
        self.features.setdefault(name, OwnedFeature()).percent = percent

    @trio_raft.command
    def invite(self, name: str, tester: str) -> None:
        self.features[name].testers.append(tester)

    @trio_raft.query
    def export(self) -> dict[str, str]:
        return {name: feature.model_dump_json() for name, feature in self.features.items()}


MACHINE = Features
NEXT = NewFeatures


def use():
    yield Features.roll_out("search", 10)
    yield Features.roll_out("dark mode", 100)
    yield Features.roll_out("search", 50)
    yield Features.export()


def use_next():
    yield NewFeatures.export()
    yield NewFeatures.invite("search", "ada")
    yield NewFeatures.roll_out("chat", 1)
    yield NewFeatures.export()
