"""The bytes of calls, results, snapshots and outlines.  Users have stored them, so they must stay readable."""

import json
from pathlib import Path

import msgpack

import trio_raft
from tests.replicated.machines import Order, Stock
from trio_raft._calls.machine_types import CallCodecs
from trio_raft._calls.method_results import for_caller
from trio_raft._classes import evolution
from trio_raft._server.machine.host import host_of

GOLDEN = Path(__file__).parent.parent / "golden" / "replicated_1.json"

CALLS = [Stock.put("tea", 5), Stock.take("tea"), Stock.take("tea", 2), Stock.order("tea", note="hot")]
RESULTS = [None, 4, 2, Order("tea", ["hot"])]

METHODS = {
    "put": [{"item": 1, "amount": 2}, ["item", "amount"]],
    "take": [{"item": 1, "amount": 2}, ["item"]],
    "order": [{"item": 1, "note": 1}, ["item"]],
    "stamp": [{}, []],
}
VOCABULARY = msgpack.packb([["methods", METHODS], ["primitive", "str"], ["primitive", "int"]])
"""The group ``(calls)``, which release 0.19.0 has added to the outline."""


def written():
    codecs, stock = CallCodecs.of(Stock), Stock()
    outcomes = [codecs.results.encode(stock.apply(trio_raft.Committed(1, 1, call))) for call in CALLS]
    stock.orders.append(stock.orders[0])
    host_of(stock).set_format(1)
    return {
        "calls": [codecs.commands.encode(call).hex() for call in CALLS],
        "outcomes": [each.hex() for each in outcomes],
        "snapshot": b"".join(stock.snapshot()).hex(),
        "outline": evolution.outline_of(Stock.__raft_declaration__, b"").hex(),
    }


def test_the_same_bytes_are_written():
    """Release 0.6.0 also labelled the parts of a shared object, which means the same."""
    stored = json.loads(GOLDEN.read_text())
    marks = [{0: [3, {"notes": [1, {}]}], 1: [3, {"notes": [1, {}]}]}, {0: [1, {}], 1: [1, {}]}]
    stored["snapshot"] = stored["snapshot"].replace(*(msgpack.packb(each).hex() for each in marks))
    types, first_state, groups = msgpack.unpackb(bytes.fromhex(stored["outline"]))
    stored["outline"] = msgpack.packb([types, first_state, groups | {"(calls)": {"(calls)": VOCABULARY}}]).hex()
    assert written() == stored


def test_the_stored_bytes_are_read():
    stored, codecs, stock = json.loads(GOLDEN.read_text()), CallCodecs.of(Stock), Stock()
    assert [codecs.commands.decode(bytes.fromhex(each)) for each in stored["calls"]] == CALLS
    assert [for_caller(codecs.results.decode(bytes.fromhex(each))) for each in stored["outcomes"]] == RESULTS
    assert evolution.is_unchanged(bytes.fromhex(written()["outline"]), bytes.fromhex(stored["outline"]))
    evolution.require_same_defaults(Stock.__raft_declaration__, bytes.fromhex(stored["outline"]))
    stock.restore(trio_raft.SavedState(1, 1, 1, iter([bytes.fromhex(stored["snapshot"])])))
    assert vars(stock) == {"counts": {"tea": 1}, "orders": [Order("tea", ["hot"])] * 2}
    assert stock.orders[0] is stock.orders[1]
