"""What the callers were told, and therefore what a serving cluster must have."""

import copy

import attrs

from tests.emergencies.shops import OLD, Code, fee_in


@attrs.frozen
class Order:
    total: int
    index: int
    code: Code
    """The code that has computed the total."""
    is_checked: bool = True
    """Does the manual promise that a replay with another result is refused?"""


@attrs.define
class Orders:
    acknowledged: dict[int, Order] = attrs.Factory(dict)
    possible: set[int] = attrs.Factory(set)
    """The numbers of orders that may be there or not."""
    at_risk: set[int] = attrs.Factory(set)
    """The numbers of acknowledged orders that may be missing when the cluster serves next."""
    code: Code = OLD
    """The code that has served last."""
    fees: set[int] = attrs.Factory(set)
    """Those of all codes that were let serve.  Where the replay is unchecked, only they may rewrite a total."""

    def copy(self):
        return copy.deepcopy(self)

    def check(self, totals):
        """These totals of a serving member keep every promise."""
        lost = self.acknowledged.keys() - totals.keys() - self.at_risk
        assert not lost, f"acknowledged orders are lost: {sorted(lost)}"
        invented = totals.keys() - self.acknowledged.keys() - self.possible
        assert not invented, f"orders that were cut off are there: {sorted(invented)}"
        wrong = self.wrong_among(totals)
        assert not wrong, f"wrong totals are served: {wrong}"

    def wrong_among(self, totals):
        """The totals that nobody was told, and that no gap in the check of a replay excuses."""
        return {
            number: totals[number]
            for number, order in self.acknowledged.items()
            if totals.get(number, order.total) != order.total
            if order.is_checked or fee_in(totals[number]) not in self.fees
        }

    def note_served(self, totals):
        """Callers have now seen these totals."""
        self.cut_off(self.acknowledged.keys() - totals.keys())
        self.at_risk.clear()
        for number, order in self.acknowledged.items():
            if totals[number] != order.total:
                self.acknowledged[number] = attrs.evolve(order, total=totals[number], code=self.code)

    def leave_unchecked(self, numbers):
        for number in self.acknowledged.keys() & numbers:
            self.acknowledged[number] = attrs.evolve(self.acknowledged[number], is_checked=False)

    def after(self, index):
        return [number for number, order in self.acknowledged.items() if order.index > index]

    def cut_off(self, numbers):
        """A message has said that these orders are lost."""
        for number in numbers:
            del self.acknowledged[number]

    def risk(self, numbers):
        """A message has said that these orders may be lost."""
        self.leave_unchecked(numbers)
        self.at_risk.update(numbers)

    def forget_indexes(self):
        """The orders are in the first snapshot of a cluster that counts anew."""
        self.acknowledged = {number: attrs.evolve(order, index=0) for number, order in self.acknowledged.items()}

    def codes_after(self, index):
        """The codes that have run after this entry, in their order."""
        codes = [*(self.acknowledged[number].code for number in self.after(index)), self.code]
        return [code for code, earlier in zip(codes, [None, *codes], strict=False) if code != earlier]
