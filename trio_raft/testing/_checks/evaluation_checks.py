"""Checks of a leader that runs commands before it logs them, and of the members that apply their effects.

House rule: the state on which a batch has run is known from the checker's own copy of the log.
"""

from trio_raft._types.entry import is_continued
from trio_raft.testing._checks.ground_truth import ROOT
from trio_raft.testing._checks.observed_server import LifeChecks, ObservedLife


class EvaluationChecks(LifeChecks):
    """Checks that effects follow the state that gave them, and that a group of entries is applied whole."""

    def __init__(self, life: ObservedLife) -> None:
        super().__init__(life)
        self._evaluated_on = ROOT
        """The last applied entry when the latest batch began."""

    def before_batch(self) -> None:
        self._evaluated_on = self._life.slots[self._life.last_applied]

    def before_note_appended(self) -> None:
        if self._life.slots[-1] is not self._evaluated_on:
            self._fail(
                "Effects directly follow the entry on whose state their command has run (L1)",
                expected=f"a log that ends at {self._evaluated_on}",
                seen=f"it ends at {self._life.slots[-1]}",
            )

    def before_other_entry(self) -> None:
        leadership = self._server.leadership
        if leadership is not None and leadership.evaluation.is_running:
            self._fail(
                "Other entries wait for a running batch (L3)",
                expected=f"no entry after {self._life.slots[-1]} until the batch has ended",
                seen="a no-op or a configuration",
            )

    def after_note_applied(self, _: None, index: int) -> None:
        slot, *following = self._life.slots[index : index + 2]
        if not slot.record or not is_continued(slot.record) or slot.is_rejected:
            return
        if not following or (following[0].term == slot.term and not following[0].is_rejected):
            self._fail(
                "A group of entries is applied together or not at all (L5)",
                expected="an applied index at the end of a group",
                seen=f"{slot}, which is continued",
            )
