"""Judges a deploy: by its trials, by those of the class that a refusal advises, and by the last release."""

from collections import Counter
from typing import NamedTuple

from tests.deploys import trial
from tests.deploys.changes import marks_of
from tests.deploys.exceptions import exception_for
from tests.deploys.model import Deploy
from tests.deploys.source import case_of
from tests.deploys.trial import Fault

UNION_ADVICE = "Declare a union of the old type and the new one"


class Failure(NamedTuple):
    deploy: Deploy
    fault: str
    detail: str

    @property
    def changes(self):
        return [
            f"{mark.change}{', reversed' if mark.is_reversed else ''} ({', '.join(slot.places)})"
            for slot in self.deploy.slots
            for mark in marks_of(slot)
        ]

    def __str__(self):
        deploy = self.deploy
        lines = [self.fault, self.detail, f"Changes: {'; '.join(self.changes)}"]
        lines += ["The new class follows a refusal's advice (rule 5)."] if deploy.follows_advice else []
        for title, steps in ("A lone node", deploy.lone_steps), ("Three members", deploy.rolling_steps):
            lines += [f"{title}: {', '.join(f'{action}{arguments}' for action, arguments in steps)}"] if steps else []
        lines += [f"\n# ---- {version}\n{source}" for version, source in case_of(deploy).sources.items()]
        return "\n".join(lines)


class Judge:
    def __init__(self, run=trial.run, run_on_release=None, *, is_quick=False):
        """``is_quick``: the release skips a trial that has worked here, because it could not change the verdict."""
        self._is_quick = is_quick
        self._run = run
        self._run_on_release = run_on_release
        self.counts = Counter()
        """How the trials have ended."""

    def failures(self, deploy):
        """Raises Inapplicable."""
        case = case_of(deploy)
        outcomes = self._run(case)
        earlier = self._on_release(case, *outcomes) if self._run_on_release else outcomes
        parts = deploy._replace(rolling_steps=()), deploy._replace(lone_steps=())
        found = [each for some in map(self._failures, parts, outcomes, earlier) for each in some]
        is_advised = any(
            UNION_ADVICE in each and each.startswith("the new") for one in outcomes for each in one.setbacks
        )
        if is_advised and not deploy.follows_advice:
            self.counts["deploys are repeated with the advised union"] += 1
            found += self.failures(deploy._replace(follows_advice=True))
        return found

    def for_fault(self, fault):
        """A judge that is enough to find this fault again."""
        return Judge(self._run, self._run_on_release if fault == Fault.REGRESSION else None, is_quick=True)

    def _on_release(self, case, lone, rolling):
        if self._is_quick and lone.has_worked:
            case = case._replace(lone_steps=())
        if self._is_quick and rolling.has_worked:
            case = case._replace(rolling_steps=())
        return self._run_on_release(case)

    def _failures(self, deploy, outcome, earlier):
        if earlier.has_worked and not outcome.has_worked:
            yield Failure(deploy, Fault.REGRESSION, "\n".join([*outcome.faults.values(), *outcome.setbacks]))
        for fault, detail in outcome.faults.items():
            if known := exception_for(deploy, fault, detail):
                self.counts[f"trials meet the exception: {known.name}"] += 1
            else:
                yield Failure(deploy, fault, detail)
        self.counts["trials"] += 1
        self.counts.update({f"trials in which {each.partition(':')[0]}" for each in outcome.setbacks})
