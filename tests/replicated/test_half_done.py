"""``check_machine`` warns of a command that changes the state and then fails, because a class rolls nothing back."""

from functools import partial

import pytest

from trio_raft import Rejected, Replicated, command
from trio_raft.testing import check_machine

pytestmark = pytest.mark.filterwarnings("ignore:check_machine did not check other hash seeds")


def bank():
    class Bank(Replicated):
        cents: dict[str, int] = {"ada": 100, "bob": 0}
        refusals: int = 0
        offer_ends: float | None = None

        @command
        def transfer(self, payer: str, payee: str, cents: int) -> None:
            self.cents[payer] -= cents
            self.cents[payee] += cents

        @command
        def refuse(self) -> None:
            self.refusals += 1
            raise Rejected("no")

        @command
        def offer(self) -> None:
            self.offer_ends = self.entry.time + 0.5

        def next_expiry(self) -> float | None:
            return self.offer_ends

        def expire(self, now: float) -> None:
            self.offer_ends = None

    return Bank


Bank = bank()


def test_a_method_that_fails_half_way_gets_one_warning():
    typo = Bank.transfer("ada", "bbo", 30)
    with pytest.warns(UserWarning, match="changed the state") as warned:
        check_machine(partial(Bank), [Bank.transfer("ada", "bob", 1), typo, typo])
    [text] = [str(each.message) for each in warned if "changed the state" in str(each.message)]
    assert "command 2 of 3" in text
    assert "then raised KeyError" in text
    assert "99" in text
    assert "69" in text


@pytest.mark.parametrize(
    "commands",
    [[Bank.transfer("aba", "bob", 30)], [Bank.refuse()], [Bank.offer(), Bank.transfer("aba", "bob", 30)]],
    ids=["before any change", "Rejected", "after an expiry"],
)
def test_other_failures_get_no_warning(commands, recwarn):
    check_machine(partial(Bank), commands)
    assert not [each for each in recwarn if "changed the state" in str(each.message)]
