"""What the gateway serves a limited client, and what it refuses (A7).  ``test_limited_clients.py`` has real TLS."""

import base64
import json
import random
import secrets
from collections import Counter
from contextlib import asynccontextmanager
from itertools import product

import pytest
import trio

from tests.etcd.calling import EVERYTHING, Caller, body_of, gateway, keys_of
from tests.etcd.random_requests import KEYS, LEASES, LONG_TTL, Requests
from tests.store.driving import SETTINGS
from trio_raft._etcd import rights
from trio_raft._etcd.replies import Reply
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._format.namespaces import lease_id_in
from trio_raft.store._machine import transactions
from trio_raft.store.raw import RawStore

TEXT = "etcdserver: permission denied"
DENIED = 403, [{"error": TEXT, "message": TEXT, "code": 7}]
CANCELLED = {
    "watch_id": "-1",
    "created": True,
    "canceled": True,
    "cancel_reason": f"rpc error: code = PermissionDenied desc = {TEXT}",
}
"""Both as etcd 3.4.23 answers a user without the permission."""

INSIDE = b"shop/", b"/shop/"
OUTSIDE = b"shop2/", b"/shop2/", b"shop", b"shop.", b"shop0", b"Shop/", b"//shop/", b"blog/shop/", b""
OWN, FOREIGN, OF_FULL_CLIENT = lease_id_in("shop/", 1), lease_id_in("shop2/", 1), 1
FOREIGN_LEASES = FOREIGN, OF_FULL_CLIENT, FOREIGN + 1, -OWN, OWN - (1 << 63)
"""The first two exist."""
SECRET = b"secret of another"


def all_under(prefix):
    return {"key": prefix, "range_end": prefix[:-1] + bytes([prefix[-1] + 1])} if prefix else EVERYTHING


def nested(innermost):
    """Transactions that have this comparison or operation in each place, down to the third level."""
    [kind] = innermost
    found = [innermost] if kind == "compare" else [{branch: [innermost]} for branch in ("success", "failure")]
    level = found
    for _ in range(2):
        level = [{branch: [{"request_txn": each}]} for each in level for branch in ("success", "failure")]
        found = found + level
    return found


def reads_of(keys):
    """Pairs of a call and a request."""
    yield "kv/range", keys
    yield "kv/range", keys | {"count_only": True, "serializable": True}
    yield "watch", {"create_request": keys | {"start_revision": 1, "prev_kv": True}}
    for transaction in nested({"request_range": keys}) + nested({"compare": [keys | {"target": "VALUE"}]}):
        yield "kv/txn", transaction


def deletes_of(keys):
    yield "kv/deleterange", keys | {"prev_kv": True}
    for transaction in nested({"request_delete_range": keys | {"prev_kv": True}}):
        yield "kv/txn", transaction


def puts_of(put):
    yield "kv/put", put
    yield "kv/put", put | {"prev_kv": True}
    for transaction in nested({"request_put": put | {"prev_kv": True}}):
        yield "kv/txn", transaction


def reads(prefix=None, lease=None):
    """Each request names the prefix or the lease."""
    if prefix is not None:
        yield from reads_of({"key": prefix + b"k"})
        yield from reads_of(all_under(prefix))
    if lease is not None:
        yield "lease/timetolive", {"ID": lease, "keys": True}
        yield "kv/lease/timetolive", {"ID": lease}


def writes(prefix=None, lease=None):
    """In this order, all succeed if the lease exists."""
    if prefix is not None:
        yield from puts_of({"key": prefix + b"k"})
        yield "kv/put", {"key": prefix + b"k", "ignore_value": True, "ignore_lease": True, "prev_kv": True}
        yield from deletes_of({"key": prefix + b"k"})
        yield from deletes_of(all_under(prefix))
    if lease is not None:
        yield from puts_of({"key": b"shop/leased", "lease": lease})
        yield "lease/keepalive", {"ID": lease}
        yield "lease/keepalive", b"".join(body_of({"ID": each}) for each in (OWN, lease, OWN))
        for call in "lease/revoke", "kv/lease/revoke":
            yield call, {"ID": lease}
            yield "lease/grant", {"ID": lease, "TTL": LONG_TTL}


WITHOUT_DATA = {"cluster/member/list": 200, "maintenance/status": 200, "auth/authenticate": 412}
LISTS_OF_LEASES = "lease/leases", "kv/lease/leases"
WITHOUT_VERSION = "/version", "/health"


async def ask(client, path, request=b"", method="POST"):
    """The status, and the messages that have come when all is quiet."""
    reply = await client.respond(method, path, body_of(request))
    data = bytearray()

    async def send(piece, _missing=0):
        data.extend(piece)

    if isinstance(reply.body, bytes):
        await send(reply.body)
    else:
        with trio.move_on_after(0.3):
            await reply.body(send)
    return reply.status, [json.loads(line) for line in data.splitlines()]


def is_refusal(call, answer):
    if call != "watch":
        return answer == DENIED
    status, [first, *others] = answer
    return (status, others) == (200, []) and first["result"] == CANCELLED | {"header": first["result"]["header"]}


def has_secret(answer):
    return base64.b64encode(SECRET).decode() in json.dumps(answer)


async def fill(full):
    for lease in OWN, FOREIGN, OF_FULL_CLIENT:
        await full.ok("lease/grant", {"ID": lease, "TTL": LONG_TTL})
    puts = [{"key": prefix + b"k", "value": SECRET, "lease": FOREIGN} for prefix in OUTSIDE]
    puts += [{"key": prefix + b"k", "value": b"own"} for prefix in INSIDE]
    await full.ok("kv/txn", {"success": [{"request_put": each} for each in puts]})


@pytest.fixture
def applied(monkeypatch):
    """The commands that any member's machine has got from the log."""
    commands, apply = [], StoreMachine.apply

    def record(machine, entry):
        commands.append(entry.command)
        return apply(machine, entry)

    monkeypatch.setattr(StoreMachine, "apply", record)
    return commands


@asynccontextmanager
async def nothing_logged(applied):
    await trio.sleep(1)
    assert applied
    before = len(applied)
    yield
    await trio.sleep(1)
    assert applied[before:] == []


@asynccontextmanager
async def gateway_of(raft_cluster, role):
    """A client with all rights."""
    async with raft_cluster(StoreMachine, SETTINGS, size=3) as cluster:
        await cluster.wait_leader()
        node = next(each for each in cluster.nodes.values() if (each is cluster.leader()) == (role == "leader"))
        async with use_store(node) as store:
            full = Caller(cluster, store, None)
            await full.ok("kv/put", {"key": b"k"})  # A member's first put or watch logs the change to format 2.
            yield full
        assert (node is cluster.leader()) == (role == "leader")


def versions_of(client):
    return sorted({path.split("/")[1] for path in client.gateway._routes if path not in WITHOUT_VERSION})


# ---------------------------------------------------------------------------------------------- every route


async def test_every_route_has_a_rule_and_a_case(raft_cluster):
    async with gateway(raft_cluster) as full:
        calls = {call for call, _ in [*reads(b"shop/", OWN), *writes(b"shop/", OWN)]} | {
            *WITHOUT_DATA,
            *LISTS_OF_LEASES,
        }
        paths = {f"/{version}/{call}" for version in versions_of(full) for call in calls}
        assert set(full.gateway._routes) == paths | set(WITHOUT_VERSION)
        assert calls | {path[1:] for path in WITHOUT_VERSION} == rights.CHECKED


@pytest.mark.parametrize("role", [pytest.param("leader", marks=pytest.mark.soak), "follower"])
async def test_every_request_is_refused_outside_and_served_inside(raft_cluster, applied, role):
    async with gateway_of(raft_cluster, role) as full:
        await fill(full)
        shop, versions = full.limited("shop"), versions_of(full)
        before = (await full.ok("kv/range", EVERYTHING))["kvs"]
        places = [(prefix, None) for prefix in OUTSIDE] + [(None, lease) for lease in FOREIGN_LEASES]
        async with nothing_logged(applied):
            for version, place in product(versions, places):
                for call, request in [*reads(*place), *writes(*place)]:
                    assert is_refusal(call, await ask(shop, f"/{version}/{call}", request)), (call, request)
        for version, place in zip(versions, [(prefix, OWN) for prefix in INSIDE], strict=True):
            for call, request in [*reads(*place), *writes(*place)]:
                status, messages = await ask(shop, f"/{version}/{call}", request)
                assert (status, has_secret(messages)) == (200, False), (call, request)
                assert not any("error" in each or "canceled" in each.get("result", ()) for each in messages)
        assert (await full.ok("kv/range", EVERYTHING))["kvs"] == [each for each in before if has_secret(each)]


@pytest.mark.soak
@pytest.mark.parametrize("role", ["leader", pytest.param("follower", marks=pytest.mark.soak)])
async def test_a_reader_reads_only_inside_and_writes_nowhere(raft_cluster, applied, role):
    async with gateway_of(raft_cluster, role) as full:
        await fill(full)
        reader = full.limited("shop", may_write=False)
        refused = [*writes(b"shop/", OWN), *writes(b"/shop/"), ("lease/grant", {"TTL": 5}), *reads(b"shop2/", FOREIGN)]
        async with nothing_logged(applied):
            for call, request in refused:
                assert is_refusal(call, await ask(reader, f"/v3/{call}", request)), (call, request)
            for call, request in [*reads(b"shop/", OWN), *reads(b"/shop/")]:
                expected = timeless((await ask(full, f"/v3/{call}", request))[1])
                status, messages = await ask(reader, f"/v3/{call}", request)
                assert (status, timeless(messages)) == (200, expected), (call, request)


@pytest.mark.soak
@pytest.mark.parametrize("role", [pytest.param("leader", marks=pytest.mark.soak), "follower"])
async def test_calls_without_data_are_open_whatever_their_body_names(raft_cluster, applied, role):
    async with gateway_of(raft_cluster, role) as full:
        await fill(full)
        routes = [
            ("POST", f"/{each}/{call}", WITHOUT_DATA[call]) for each in versions_of(full) for call in WITHOUT_DATA
        ]
        routes += [("GET", path, 200) for path in WITHOUT_VERSION]
        for path, (method, _) in full.gateway._routes.items():
            routes += [("OPTIONS", path, 200), ("GET" if method == "POST" else "POST", path, 405)]
        routes += [("OPTIONS", "/", 200), ("POST", "/v3/maintenance/alarm", 501)]
        async with nothing_logged(applied):
            for (method, path, status), may_write in product(routes, [True, False]):
                answer = await ask(full.limited("shop", may_write=may_write), path, {"key": b"shop2/k"}, method)
                assert (answer[0], has_secret(answer)) == (status, False), (method, path)


@pytest.mark.parametrize("path", ["/v3/kv/compaction", "/v3beta/lock/lock", "/metrics"])
async def test_a_route_that_is_added_later_is_refused(raft_cluster, path):
    async def added(*_):
        return Reply(b"{}")

    async with gateway(raft_cluster) as full:
        full.gateway._routes[path] = "POST", added
        assert await ask(full, path) == (200, [{}])
        assert await ask(full.limited("shop"), path) == DENIED


# ---------------------------------------------------------------------------------------------- ranges

PARTLY_OUTSIDE = [
    (b"shop/", b"\0"),
    (b"shop/k", b"\0"),
    (b"/shop/", b"\0"),
    (b"\0", b"shop0"),
    (b"shop", b"shop0"),
    (b"shop", b"shoq"),
    (b"shop/", b"shop0\0"),
    (b"shop/", b"shop0\xff"),
    (b"shop/", b"shop3"),
    (b"shop/", b"\xff"),
    (b"shop/\xff", b"sho\xff"),
    (b"shop.\xff", b"shop0"),
    (b"shop\xff", b""),
    (b"/shop/", b"shop0"),
    (b"shop2/k", b"shop/"),
    (b"shop/" + b"k" * 2000, b"t" * 2000),
]
WHOLLY_INSIDE = {
    (b"shop/", b"shop0"): [b"shop/k"],
    (b"/shop/", b"/shop0"): [b"/shop/k"],
    (b"shop/", b"shop/\xff"): [b"shop/k"],
    (b"shop/", b"shop/" + b"\xf4\x8f\xbf\xbf" * 500): [b"shop/k"],
    (b"shop/\xff", b"shop0"): [],
    (b"shop/\xff", b""): [],
    (b"shop/" + b"k" * 2000, b""): [],
    (b"shop/k", b"/"): [],
    (b"shop/k", b"\0\0"): [],
    (b"shop/k", b"shop/k"): [],
}
"""With the keys that each has.  A reversed range has none."""


async def test_a_range_is_refused_unless_all_of_it_is_inside(raft_cluster, applied):
    async with gateway(raft_cluster) as full:
        await fill(full)
        shop = full.limited("shop")
        async with nothing_logged(applied):
            for key, end in PARTLY_OUTSIDE:
                keys = {"key": key, "range_end": end}
                for call, request in [*reads_of(keys), *deletes_of(keys)]:
                    assert is_refusal(call, await ask(shop, f"/v3/{call}", request)), (call, request)
            for end in b"", b"\0", b"shop0":
                assert is_refusal("watch", await ask(shop, "/v3/watch", {"create_request": {"range_end": end}}))
                assert (await shop.error("kv/range", {"range_end": end}))[2] == "etcdserver: key is not provided"
        for (key, end), expected in WHOLLY_INSIDE.items():
            keys = {"key": key, "range_end": end}
            assert keys_of((await shop.ok("kv/range", keys)).get("kvs", ())) == expected
            answer = await ask(shop, "/v3/watch", {"create_request": keys | {"start_revision": 1}})
            assert not is_refusal("watch", answer)  # Patroni would spin.
            events = [event for each in answer[1] for event in each["result"].get("events", ())]
            assert keys_of(each["kv"] for each in events) == expected
        for key, end in WHOLLY_INSIDE:
            await shop.ok("kv/deleterange", {"key": key, "range_end": end})
        assert keys_of((await full.ok("kv/range", EVERYTHING))["kvs"]) == sorted(each + b"k" for each in OUTSIDE)


async def test_a_transaction_is_refused_whole_for_one_part_or_for_both_prefixes(raft_cluster, applied):
    async with gateway(raft_cluster) as full:
        await fill(full)
        async with nothing_logged(applied):
            for other in b"shop2/k", b"/shop/k":
                puts = [{"request_put": {"key": key}} for key in (b"shop/a", other, b"shop/b")]
                assert await ask(full.limited("shop"), "/v3/kv/txn", {"success": puts}) == DENIED


async def test_a_range_in_pages_stays_inside(raft_cluster, monkeypatch):
    monkeypatch.setattr(transactions, "READ_BYTES", 2000)
    async with gateway(raft_cluster) as full:
        await fill(full)
        keys, pages = [b"shop/%03d" % number for number in range(100)], []
        await full.ok("kv/txn", {"success": [{"request_put": {"key": key}} for key in keys]})
        reader = full.limited("shop", may_write=False)

        async def change_the_neighbours():
            pages.append(await full.ok("kv/put", {"key": b"shop0", "value": SECRET}))
            await full.ok("kv/deleterange", {"key": b"shop0k"})

        reader.after_page = change_the_neighbours
        answer = await reader.ok("kv/range", all_under(b"shop/"))
        assert (keys_of(answer["kvs"]), answer["count"], len(pages) > 3) == ([*keys, b"shop/k"], "101", True)
        assert await ask(reader, "/v3/kv/range", {"key": b"shop/", "range_end": b"\0", "limit": 30}) == DENIED


async def test_a_watch_has_only_its_part_of_a_revision_that_others_have_fetched(raft_cluster):
    async with gateway(raft_cluster) as full:
        shop = full.limited("shop")
        everything, own = await full.watch(**EVERYTHING), await shop.watch(**all_under(b"shop/"), prev_kv=True)
        assert is_refusal("watch", await ask(shop, "/v3/watch", {"create_request": EVERYTHING}))
        await fill(full)
        assert has_secret(await everything.receive())
        assert keys_of(each["kv"] for each in (await own.receive())["result"]["events"]) == [b"shop/k"]


# ---------------------------------------------------------------------------------------------- leases


async def test_a_lease_has_its_namespace_from_the_grant_on(raft_cluster):
    async with gateway(raft_cluster) as full:
        shop, other = full.limited("shop"), full.limited("shop2")
        lease = int((await shop.ok("lease/grant", {"TTL": 60}))["ID"])
        assert await ask(other, "/v3/lease/revoke", {"ID": lease}) == DENIED
        assert await ask(other, "/v3/kv/put", {"key": b"shop2/k", "lease": lease}) == DENIED
        for prefix in INSIDE:
            await shop.ok("kv/put", {"key": prefix + b"k", "lease": lease})
        await shop.ok("lease/revoke", {"ID": lease})
        assert "kvs" not in await full.ok("kv/range", EVERYTHING)
        # Patroni takes a new lease after these answers, but gives up after a refusal.
        assert "TTL" not in (await shop.ok("lease/keepalive", {"ID": lease}))["result"]
        assert (await shop.error("kv/put", {"key": b"shop/k", "lease": lease}))[:2] == (404, 5)


@pytest.mark.parametrize("call", LISTS_OF_LEASES)
async def test_a_list_of_leases_has_only_those_of_the_namespace(raft_cluster, call):
    async def listed(client):
        return sorted(int(each["ID"]) for each in (await client.ok(call))["leases"])

    async with gateway(raft_cluster) as full:
        await fill(full)
        assert await listed(full) == sorted([OWN, FOREIGN, OF_FULL_CLIENT])
        assert [await listed(full.limited("shop", may_write=each)) for each in (True, False)] == [[OWN], [OWN]]
        assert [*await full.limited("blog").ok(call)] == ["header"]


async def test_a_lease_does_not_show_a_key_that_a_full_client_has_attached_from_outside(raft_cluster):
    async with gateway(raft_cluster) as full:
        await fill(full)
        for key in b"/shop/k", b"shop/k", b"shop2/k":
            await full.ok("kv/put", {"key": key, "lease": OWN})
        request = {"ID": OWN, "keys": True}
        assert len((await full.ok("lease/timetolive", request))["keys"]) == 3
        shown = (await full.limited("shop").ok("lease/timetolive", request))["keys"]
        assert [*map(base64.b64decode, shown)] == [b"/shop/k", b"shop/k"]


async def test_a_random_id_of_a_lease_is_drawn_again_if_it_is_in_use(raft_cluster, monkeypatch):
    async with gateway(raft_cluster) as full:
        await fill(full)
        shop, drawn = full.limited("shop"), iter([1, 1, 2, 2, 3])
        monkeypatch.setattr(secrets, "randbits", lambda _: next(drawn))
        assert (await shop.ok("lease/grant", {"TTL": 60}))["ID"] == str(OWN + 1)
        assert (await shop.error("lease/grant", {"ID": OWN, "TTL": 60}))[2] == "etcdserver: lease already exists"
        async with use_store(full.store.node, namespace="shop") as store:
            assert await RawStore(store).grant(60) == OWN + 2


# ---------------------------------------------------------------------------------------------- random requests

NEIGHBOURS = b"shop2/", b"/shop2/", b"shop.", b"shop0", b"sho"


def placed(request, pick, home):
    """A request of ``Requests`` with most keys under ``home`` and most leases its own, and the rest nearby."""
    if isinstance(request, list | tuple):
        return type(request)(placed(each, pick, home) for each in request)
    if not isinstance(request, dict):
        return request
    changed = {name: placed(value, pick, home) for name, value in request.items()}
    for name in sorted(request.keys() & {"key", "range_end"}):
        if request[name] == b"\0" and name == "range_end":
            changed[name] = pick([all_under(home)["range_end"]] * 8 + [b"\0", b"shop3"])
        elif request[name]:
            inside = 12 if "target" in request else 60  # A comparison reveals so little that more must try.
            changed[name] = pick([home] * inside + [*NEIGHBOURS, *INSIDE, b""]) + request[name][:1000]
    for name in sorted(request.keys() & {"ID", "lease"}):
        if request[name]:
            changed[name] = pick([OWN + LEASES.index(request[name])] * 10 + [*FOREIGN_LEASES])
    return changed


def timeless(answer):
    """Without what differs between two runs by chance."""
    if isinstance(answer, list):
        return [*map(timeless, answer)]
    if not isinstance(answer, dict):
        return answer
    by_chance = "cluster_id", "member_id", "raft_term", "ID", "TTL"
    return {name: name in by_chance or timeless(value) for name, value in answer.items()}


async def random_answers(raft_cluster, seed, *, has_neighbours):
    async with gateway_of(raft_cluster, ["follower", "leader"][seed % 2]) as full:
        puts = [{"key": b"/"}]
        if has_neighbours:
            for lease in FOREIGN, OF_FULL_CLIENT:
                await full.ok("lease/grant", {"ID": lease, "TTL": LONG_TTL})
            keys = [prefix + key[:1000] for prefix in NEIGHBOURS for key in KEYS]
            puts += [{"key": key, "value": SECRET, "lease": FOREIGN * (at % 2)} for at, key in enumerate(keys)]
        await full.ok("kv/txn", {"success": [{"request_put": each} for each in puts]})
        before = (await full.ok("kv/range", EVERYTHING))["kvs"]
        await trio.sleep(5)

        requests, answers = Requests(random.Random(seed)), []
        clients = [full.limited("shop")] * 9 + [full.limited("shop", may_write=False)]
        for _ in range(500):
            pick, (call, request) = requests.random.choice, requests.any()
            body = requests.spelled(placed(request, pick, pick(INSIDE)))
            status, messages = await ask(pick(clients), f"/{pick(['v3', 'v3beta'])}/{call}", body)
            answers.append((call, body, status, timeless(messages)))
            if status == 200 and call.startswith("kv/"):
                requests.revision = int(messages[0]["header"]["revision"])

        after = (await full.ok("kv/range", EVERYTHING))["kvs"]
        assert [each for each in after if not base64.b64decode(each["key"]).startswith(INSIDE)] == before
        for lease in (FOREIGN, OF_FULL_CLIENT) if has_neighbours else ():
            answer = await full.ok("lease/timetolive", {"ID": lease, "keys": True})
            assert 0 < int(answer["TTL"]) < LONG_TTL - 5
            assert answer.get("keys", []) == [each["key"] for each in before if each.get("lease") == str(lease)]
        return answers


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(20))
async def test_random_requests_neither_change_nor_reveal_other_namespaces(raft_cluster, seed):
    """Each answer is the same as in a store without them, so not even a count or a comparison tells of them."""
    answers = await random_answers(raft_cluster, seed, has_neighbours=True)
    for shared, alone in zip(answers, await random_answers(raft_cluster, seed, has_neighbours=False), strict=True):
        assert shared == alone
        assert not has_secret(shared[3])
    statuses = Counter(status for _, _, status, _ in answers)
    assert min(statuses[200], statuses[403]) > 50, statuses
