"""``log inspect`` shows commands as calls, finds them by that text, and reads beside a running node."""

import dataclasses
import json
import os
import re
import tracemalloc
from datetime import date
from typing import Any
from uuid import UUID

import attrs
import msgpack
import pydantic
import pytest
import trio

import trio_raft
from tests.replicated.conftest import config, short_first_start
from tests.storage.support import append
from tests.support.formats import held_at
from tests.tools.support import contents, flip, start_of, with_node
from trio_raft.__main__ import main
from trio_raft._cli.offline import calls, commands, search
from trio_raft._sqlite.operator_sql import operator_command
from trio_raft._storage.files import SECTOR_BYTES
from trio_raft._storage.log_segments import segment_path
from trio_raft._types.entry import EntryKind, in_session, make_entry
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._format import batches, commands_v1, commands_v2
from trio_raft.store._format.operations import Erase, Read, Transaction, pack_operation

__all__ = ["config", "short_first_start"]

pytestmark = pytest.mark.usefixtures("shared_parser")


class Billing(trio_raft.Replicated):
    @trio_raft.command
    def charge(self, customer: str, cents: int = 57, note: Any = None) -> None:
        pass


class Ledger(trio_raft.ReplicatedSQLite):
    migrations = ("create table charges (cents)",)

    @trio_raft.command
    def charge(self, cents: int) -> None:
        self.db.execute("insert into charges values (?)", [cents])


@attrs.frozen
class Room:
    floor: int


@dataclasses.dataclass
class Office:
    desks: int
    rooms: list[Room]


class Patch(pydantic.BaseModel, extra="allow"):
    customer: str | None = None
    seats: int = 0


class Licences(trio_raft.Replicated):
    @trio_raft.command
    def change(self, patch: Patch, office: Office) -> None:
        pass


@pytest.fixture
def find(capsys):
    """Returns the calls that ``--find`` lists."""

    def found(directory, text):
        assert main(["log", "inspect", str(directory), "--find", text, "--json"]) == 0
        return [entry["call"] for entry in json.loads(capsys.readouterr().out)["entries"]]

    return found


def entry_of(data, index=1, kind=EntryKind.COMMAND):
    return make_entry(index=index, term=1, kind=kind, data=data)


@pytest.mark.real_clock
@pytest.mark.slow
async def test_calls_of_a_class_are_found_beside_its_node_and_after_its_stop(config, find, capsys):
    directory = config.data_directory
    note = {"day": date(2026, 3, 2), 7: (UUID(int=1), ["a", {"b": 1}])}
    ada = "charge(customer='Ada', cents=57, note=None)"
    rich = (
        "charge(customer=\"Ö'Neil\", cents=5700, note={'day': '2026-03-02', "
        "7: [00000000-0000-0000-0000-000000000001 (UUID or bytes), ['a', {'b': 1}]]})"
    )
    long = f"charge(customer='{'x' * 199}..., cents=1, note=[{'0, ' * 66}0...)"

    def check():
        for text in (ada, "customer=ada", 'customer="ADA"', "cents=57,"):
            assert find(directory, text) == [ada]
        for text in ("5700", "öneil", "0000-000000000001"):
            assert find(directory, text) == [rich]
        assert find(directory, "0, 4207]") == [long]
        assert find(directory, "customer=bob") == find(directory, "''") == []
        assert main(["log", "inspect", str(directory), "--entries", "1:99"]) == 0
        assert f" bytes: {ada}\n" in capsys.readouterr().out

    async with trio_raft.open_node(config, Billing()) as node:
        await node.propose(Billing.charge("Ada"))
        await node.propose(Billing.charge("Ö'Neil", 5700, note))
        await node.propose(Billing.charge("x" * 999, 1, [0] * 999 + [4207]))
        check()
    check()


@pytest.mark.real_clock
async def test_calls_of_a_database_are_found(config, find, tmp_path):
    with held_at(6):
        async with trio_raft.open_node(config, Ledger(tmp_path / "ledger.db")) as node:
            await node.propose(Ledger.charge(57))
            assert find(config.data_directory, "cents=57") == ["charge(cents=57)"]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_store_shows_its_values_and_the_calls_of_its_class(config, find):
    async with trio_raft.open_node(config, StoreMachine(Billing())) as node, use_store(node) as store:
        await store.propose(Billing.charge("ada"))
        await store._calls.require_format_2()  # A store batches no write until it knows of that format.
        await store.put("alone", {"cents": 5700})
        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(store.put, f"key{number}", 4200 + number)
        assert find(config.data_directory, "customer=ada") == ["charge(customer='ada', cents=57, note=None)"]
        [alone] = find(config.data_directory, "5700")
        assert "(changes=[PutV1(key='alone', value={'cents': 5700}, " in alone
        found = [call for number in range(4) for call in find(config.data_directory, f"value={4200 + number}")]
        assert (len(found), any(call.startswith("StoreBatchV2(commits=[") for call in found)) == (4, True)


@pytest.mark.real_clock
@pytest.mark.slow
async def test_records_print_as_their_fields_and_are_found_by_them(config, find):
    async with trio_raft.open_node(config, Licences()) as node:
        patch = Patch.model_validate({"seats": 20, "tags": [{"note": "a: b"}]})
        await node.propose(Licences.change(patch, Office(3, [Room(7)])))
    call = (
        "change(patch={'customer': None, 'seats': 20, 'tags': [{'note': 'a: b'}]}, "
        "office={'desks': 3, 'rooms': [{'floor': 7}]})"
    )
    for text in "seats=20", "'seats': 20", "seats:", "desks=3", "floor=7", "note='a: b'":
        assert find(config.data_directory, text) == [call], text
    for text in "seats=3", "floor=20", "patch: {":
        assert find(config.data_directory, text) == [], text


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (["Patch", {"a": 1, b"": ["tuple", [["list", ["a"]], None, None]]}], "Patch(a=1)"),
        (["f", {"a": {b"": ["tuple", 1]}}], "f(a={b'': ['tuple', 1]})"),
        (["StoreWorkV3", {"holder": msgpack.packb({"pid": 7})}], "StoreWorkV3(holder={'pid': 7})"),
        (["StoreClaimV3", {"holder": msgpack.packb({"pid": 7})}], "StoreClaimV3(holder={'pid': 7})"),
        (["f", {"holder": b"9"}], "f(holder=b'9')"),
    ],
)
def test_only_a_model_and_a_stores_holder_are_unpacked(command, text):
    assert calls.call_text(entry_of(msgpack.packb(command))) == text


@pytest.mark.real_clock
async def test_a_key_finds_the_deletes_of_its_prefixes_only(config, find):
    async with trio_raft.open_node(config, StoreMachine()) as node:
        async with use_store(node) as store:
            for prefix in "cache/", "App/db/", "app/Db/", "app/Db/urls", "app/Db/x":
                await store.delete_prefix(prefix)
        async with use_store(node, namespace="shop") as store:
            await store.delete_prefix("cart/")

    def prefixes(text):
        return re.findall(r"prefix='(.*?)'", " ".join(find(config.data_directory, text)))

    for text in "app/Db/url/1", "'app/Db/url/1'", "key=app/Db/url/1", "key='app/Db/url/1',":
        assert prefixes(text) == ["app/Db/"], text
    assert prefixes("cart/7") == prefixes("shop/cart/7") == ["shop/cart/"]
    assert prefixes("app/db/url/1") == prefixes("bank/cart/7") == []


@pytest.mark.parametrize(
    ("operation", "is_found"),
    [
        (Erase("k1", "k5"), True),
        (Transaction(failure=[Read("a"), Transaction(success=[Erase("shop/k1", "shop/k5")])]), True),
        (Erase("k1", "k3"), False),
        (Erase("k"), False),
        (Transaction(success=[Read("k1", "k5"), Erase("a", "b")]), False),
    ],
)
def test_a_key_finds_the_erase_of_a_range_that_has_it(operation, is_found):
    entry = entry_of(msgpack.packb(["StoreTransactV2", {"operation": pack_operation(operation)}]))
    assert search.Search(b"key=k3").finds(entry) == is_found


def batch_of(*changes):
    """The data of a store's batch, with one commit for each change."""
    commits = [batches.pack_commit(commands_v2.StoreCommitV2([change], {}, "", "")) for change in changes]
    return msgpack.packb(["StoreBatchV2", {"commits": batches.batch_of(commits).commits}])


def test_a_batch_shows_the_commits_that_were_found(tmp_path, find):
    data = batch_of(*(commands_v1.DeleteV1(f"user/{number}/name") for number in range(50)))
    with_node(tmp_path / "n1", start_of(1), [append(entry_of(data))]).close()
    [call] = find(tmp_path / "n1", "7/name")
    assert re.findall(r"DeleteV1\(key='user/(\d+)/name'\)", call) == ["7", "17", "27", "37", "47"]
    assert call.endswith("]) (5 of 50 commits match)")
    [call] = find(tmp_path / "n1", "user/")
    assert (len(call) < 1100, call.endswith("...]) (50 of 50 commits match)")) == (True, True)
    assert find(tmp_path / "n1", "StoreBatchV2") == [calls.call_text(entry_of(data))]


VALUES = [None, True, False, -1.5e300, float("-inf"), float("nan"), 5700, UUID(int=1 << 99).bytes, b"raw", b"\xffraw"]
VALUES += ['O\'Brien "Jr"', "Straße", "two\nlines", "C:\\new\\", msgpack.Timestamp(1), msgpack.ExtType(1, b"x")]


@pytest.mark.parametrize(
    "data",
    [
        msgpack.packb(["f", {"values": VALUES}]),
        msgpack.packb(77),
        batch_of(
            commands_v1.PutV1("k", msgpack.packb({"name": "Ada"}), None, ""),
            commands_v1.DeleteV1("k"),
            commands_v1.AddV1("k", 1),
            commands_v2.AddV2("k", 1, 2.0),
            commands_v1.PushV1("q", b"1"),
            commands_v2.PushV2("q", b"1", 2.0),
        ),
    ],
    ids=range(3),
)
def test_each_part_of_a_call_is_found_with_and_without_its_quotes(data):
    entry = entry_of(data)
    text = calls.call_text(entry, is_whole=True)
    for part in text, *text.split(", "), *re.findall(r"[^ ()\[\]{},=]*\w", text):
        assert search.Search(part.encode()).finds(entry), part
        assert search.Search(re.sub(r"['\"]", "", part.replace("O\\'", "O")).encode()).finds(entry), part


def test_long_bytes_are_formatted_only_if_the_text_may_be_inside_them(monkeypatch):
    value = b"head" + b"\xff" * 50_000 + b"\xfeit's: 5" + b"\xff" * 50_000 + b"tail"
    entry = entry_of(msgpack.packb(["StoreLockV2", {"key": "7", "value": msgpack.packb(value), "ttl": 5}]))
    for text in b"key=7,", b"value=b'head", b"tail, ttl=5", b"its: 5", b"its=5", b"\\xfeits":
        assert search.Search(text).finds(entry), text
    lengths = []
    monkeypatch.setattr(search.Search, "is_in", lambda _, call: lengths.append(len(call)))
    search.Search(b"key=8,").finds(entry)
    assert lengths[0] < 10_000


def test_a_search_formats_no_entry_that_lacks_one_of_its_words(monkeypatch):
    monkeypatch.delattr(search, "call_text")
    entry = entry_of(batch_of(commands_v1.DeleteV1("user/1")))
    for text in b"user/2", b"key='user/2'", b"Ada Lovelace", b"customer=42":
        assert not search.Search(text).finds(entry)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (msgpack.packb(["Add", {"amount": 57, None: {"cache": 1}}]), "Add(amount=57, **{'cache': 1})"),
        (msgpack.packb([operator_command.NAME, {"statements": ["a\nb"]}]), r"trio-raft sql(statements=['a\nb'])"),
        (msgpack.packb(["\x1b[2J\n", {"\u202e\r": "\x9b\u2028"}]), r"\x1b[2J\n(\u202e\r='\x9b\u2028')"),
        (msgpack.packb({"amount": 57}), "{'amount': 57}"),
        (msgpack.packb("text"), "'text'"),
        (b"9", "57 or b'9'"),
        (b"plain bytes", ""),
        (b"", ""),
        (b"\x92\xa1f\x81\xc4\x01\xff\x01", ""),
        (msgpack.packb(["StoreBatchV2", {"commits": b"?"}]), ""),
        (b"\xdd\x00\x00\x10\x00" * 1000, ""),
        (b"\x91" * 5000 + b"\x01", ""),
    ],
    ids=range(12),
)
def test_any_bytes_give_inert_text_also_in_a_session(data, text):
    assert calls.call_text(entry_of(data)) == calls.call_text(entry_of(data), is_whole=True) == text
    assert calls.call_text(entry_of(in_session((1, 1, 1, 0), data), kind=EntryKind.SESSION_COMMAND)) == text
    assert calls.call_text(entry_of(data, kind=EntryKind.NO_OP)) == ""


@pytest.mark.parametrize(
    "data",
    [
        msgpack.packb(["f", {f"a{number}": number for number in range(5000)}]),
        msgpack.packb(["\n" * 9999, {"\n" * 9999: b"\0" * 9999}]),
        b"\x92\xa1f\x81\xa1a" + b"\x91" * 900 + b"\x01",
        b"\x92\xa1f\x81\xa1a" + b"\x81\xa1k" * 900 + b"\x01",
        msgpack.packb([[""] * 100] * 100),
    ],
    ids=range(5),
)
def test_a_large_call_gives_a_short_line(data):
    text = calls.call_text(entry_of(data))
    assert (len(text) <= 1003, text.isprintable(), "..." in text) == (True, True, True)


@pytest.fixture
def running(tmp_path):
    """An open directory with two entries in batches of their own."""
    batches = [[append(entry_of(msgpack.packb(["add", {"n": index}]), index))] for index in (1, 2)]
    store = with_node(tmp_path / "n1", start_of(1), *batches)
    yield tmp_path / "n1"
    store.close()


def test_beside_a_node_only_entries_are_listed(running, capsys):
    before = contents(running)
    assert main(["log", "inspect", str(running), "--entries", "2:9", "--json"]) == 0
    entry = {"index": 2, "term": 1, "kind": "COMMAND", "size": 9, "time": None, "call": "add(n=2)"}
    assert json.loads(capsys.readouterr().out) == {"ok": True, "log": None, "entries": [entry]}
    for words in (["inspect"], ["verify", "--find", "add"]):
        assert main(["log", *words, str(running), "--json"]) == 1
        error = json.loads(capsys.readouterr().out)["error"]
        assert (error["type"], "--find" in error["message"]) == ("DirectoryInUse", words == ["inspect"])
    assert contents(running) == before


@pytest.mark.parametrize(
    ("words", "note"),
    [
        (["--find", "n=3"], "No entry in the log matches 'n=3'.\n"),
        (["--find", "n=1", "--entries", "2:9", "--json"], "No entry from 2 to 9 matches 'n=1'.\n"),
        (["--find", "n=1"], ""),
        (["--entries", "8:9"], ""),
    ],
)
def test_only_a_search_without_a_match_says_so(running, capsys, words, note):
    assert main(["log", "inspect", str(running), *words]) == 0
    output = capsys.readouterr()
    assert (output.err, "No entry" in output.out) == (note, False)


def test_a_search_outlasts_the_removal_of_its_files(running, find, monkeypatch):
    def compact_and_open(*arguments, open_beside=commands.open_beside):
        segment_path(running, 1).unlink()
        return open_beside(*arguments)

    monkeypatch.setattr(commands, "open_beside", compact_and_open)
    descriptors = set(os.listdir("/dev/fd"))
    assert find(running, "add") == ["add(n=1)", "add(n=2)"]
    assert len(os.listdir("/dev/fd")) <= len(descriptors)


def test_a_log_that_looks_damaged_beside_its_node_is_read_again(running, find, capsys, monkeypatch):
    place = segment_path(running, 1), 2 * SECTOR_BYTES + 70
    flip(*place)
    assert main(["log", "inspect", str(running), "--find", "add", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["error"]["type"] == "RecoveryRefused"

    def open_and_end_the_write(*arguments, open_beside=commands.open_beside):
        try:
            return open_beside(*arguments)
        except trio_raft.LogCorrupt:
            flip(*place)
            raise

    monkeypatch.setattr(commands, "open_beside", open_and_end_the_write)
    assert find(running, "add") == ["add(n=1)", "add(n=2)"]


@pytest.mark.real_clock
@pytest.mark.slow
async def test_a_listing_beside_a_node_does_not_hold_the_entries(config, find):
    async with trio_raft.open_node(config, Billing()) as node:
        for _ in range(300):
            await node.propose(Billing.charge("x" * 100_000))
        tracemalloc.start()
        try:
            count = len(find(config.data_directory, "charge"))
            _, peak = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert (count, peak < 20_000_000) == (300, True)
