"""A class restores the snapshot of an older or a newer release of itself, as in a rolling upgrade."""

import dataclasses

import pytest

import trio_raft
from tests.replicated.machines import restored

OldItem = dataclasses.make_dataclass("Item", [("count", int)])
NewItem = dataclasses.make_dataclass("Item", [("count", int), ("note", str | None, "none")])


class OldShop(trio_raft.Replicated):
    items: dict[str, OldItem] = {}

    @trio_raft.command
    def put(self, name: str, count: int) -> None:
        self.items[name] = OldItem(count)


class NewShop(trio_raft.Replicated):
    items: dict[str, NewItem] = {}
    sold_out: list[str] = []
    limit: int = 10

    @trio_raft.command
    def put(self, name: str, count: int, note: str | None = "none") -> None:
        self.items[name] = NewItem(count, note)

    @trio_raft.command
    def sell_out(self, name: str) -> None:
        self.sold_out.append(name)
        self.limit -= 1


def test_an_older_class_passes_over_a_new_field_that_has_its_default():
    newer = NewShop()
    newer.put("tea", 1)
    assert restored(newer, OldShop).items == {"tea": OldItem(1)}


@pytest.mark.parametrize("note", ["fragile", "", None])
def test_an_older_class_refuses_a_new_field_that_holds_data(note):
    """Any value but the default is data, also an empty one."""
    newer = NewShop()
    newer.put("tea", 1)
    newer.put("rum", 2, note)
    with pytest.raises(ValueError, match="the field 'note', which Item does not have"):
        restored(newer, OldShop)


def test_attributes_that_an_older_snapshot_lacks_get_their_defaults():
    """Each time a new copy, whatever the machine has done since its last restore."""
    older, newer = OldShop(), NewShop()
    older.put("tea", 1)
    for _ in range(2):
        newer.sell_out("rum")
        newer.restore(trio_raft.SavedState(1, 1, 1, iter(older.snapshot())))
        assert vars(newer) == {"items": {"tea": NewItem(1)}, "sold_out": [], "limit": 10}
