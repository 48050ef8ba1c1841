"""The same random requests go to etcd and to a follower of three.  Statuses, answers and watch streams must be equal.

``--schedule-seed`` chooses the requests, and ``--etcd-seeds`` how many series of them are sent.
"""

import json
import random
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from tests.etcd.random_requests import KEYS, LEASES, LONG_TTL, Requests
from tests.etcd.servers import our_cluster, real_etcd

pytestmark = pytest.mark.real_clock

REQUESTS = 300
DUPLICATE = "etcdserver: duplicate key given in txn request"
EVERYTHING = {"key": b"\0", "range_end": b"\0"}

# ---------------------------------------------------------------------------------------------- intended differences


def identity_and_term(path, request, answer):
    for name in ("cluster_id", "member_id", "raft_term"):
        if "header" in answer:
            answer["header"][name] = int(answer["header"][name]) > 0


def id_that_the_server_chooses(path, request, answer):
    if path == "lease/grant" and "ID" not in request:
        answer["ID"] = int(answer["ID"]) > 0


def remaining_time_and_order_of_keys(path, request, answer):
    if "grantedTTL" in answer:
        answer["TTL"] = 0 <= int(answer["grantedTTL"]) - int(answer["TTL"]) < LONG_TTL / 10
        answer.get("keys", []).sort()


def wording_for_a_malformed_body(path, request, answer):
    if isinstance(request, bytes):
        answer["error"] = answer["message"] = answer["error"] == answer["message"]


def order_in_a_list_of_leases(path, request, answer):
    answer.get("leases", []).sort(key=lambda lease: lease["ID"])


DIFFERENCES = [
    order_in_a_list_of_leases,
    identity_and_term,
    id_that_the_server_chooses,
    remaining_time_and_order_of_keys,
    wording_for_a_malformed_body,
]
"""Each removes one from an answer.  There are two more: how events are grouped into messages (``events_of``), and
transactions that may put and delete one key (``Pair.send``).  What only we refuse is in ``test_protocol.py``."""

# ---------------------------------------------------------------------------------------------- the comparison


@pytest.mark.usefixtures("warm_starts")
def test_random_requests_get_the_answers_of_etcd(tmp_path, pytestconfig):
    with real_etcd(tmp_path) as etcd, our_cluster(tmp_path) as cluster:
        servers, seen = (etcd, cluster.follower()), Counter()
        for series in range(pytestconfig.option.etcd_seeds):
            with ExitStack() as stack:
                requests = Requests(random.Random(f"{pytestconfig.option.schedule_seed}:{series}"))
                run_series(Pair(servers, requests, stack, seen))
    assert min(seen["kv/put", 200], seen["kv/range", 200], seen["kv/txn", 200], seen["events"]) > 0


def run_series(pair):
    pair.send("kv/range", EVERYTHING)
    pair.send("watch", {"create_request": EVERYTHING | {"prev_kv": True}})
    for _ in range(REQUESTS):
        pair.send(*pair.requests.any())
    # Every watch that can have an event gets a last one, after any start in the future.
    for _ in range(3):
        pair.send("kv/txn", {"success": [{"request_put": {"key": key}} for key in KEYS]})
    pair.send("kv/deleterange", EVERYTHING)
    pair.compare_watches()
    pair.send("lease/leases", {})
    for lease in LEASES:
        pair.send("lease/revoke", {"ID": lease})


class Pair:
    def __init__(self, servers, requests, stack, seen):
        self.servers, self.requests, self.stack, self.seen = servers, requests, stack, seen
        self.watches = []

    def send(self, path, request):
        url, body = self.requests.random.choice(["/v3/", "/v3beta/"]) + path, self.requests.spelled(request)
        with ExitStack() as stack:

            def exchange(server, body):
                connection = (self.stack if path == "watch" else stack).enter_context(closing(server.connect()))
                connection.request("POST", url, body)
                response = connection.getresponse()
                lines = [response.readline()] if path == "watch" else response.read().splitlines()
                if path == "lease/grant" and "ID" not in request and response.status == 200:
                    end_short_lease(connection, json.loads(lines[0])["ID"])
                return response, (response.status, [normalised(path, request, json.loads(line)) for line in lines])

            our_stream, ours = exchange(self.servers[1], body)
            if path == "kv/txn" and ours[1][0].get("error") == DUPLICATE:
                # etcd checks a transaction that cannot run, too.
                guarded = self.requests.spelled({"failure": [{"request_txn": request}]})
                _, theirs = exchange(self.servers[0], guarded)
                assert theirs == ours or (theirs[0] == 200 and escapes_the_check_of_etcd(request)), body
                return
            their_stream, theirs = exchange(self.servers[0], body)
        assert ours == theirs, f"{url} {body}"
        status, answers = ours
        self.seen[path, status] += 1
        if path == "watch" and "canceled" not in answers[0]["result"]:
            self.watches.append((request["create_request"], their_stream, our_stream))
        if status == 200 and answers and "header" in answers[0]:
            self.requests.revision = int(answers[0]["header"]["revision"])

    def compare_watches(self):
        for request, their_stream, our_stream in self.watches:
            filters = request.get("filters", [])
            if len(filters) < 2 and any(covers(request | {"key": request["key"] or b"\0"}, key) for key in KEYS):
                last = self.requests.revision - ("NODELETE" in filters)
                theirs = events_of(their_stream, last)
                assert events_of(our_stream, last) == theirs, request
                self.seen["events"] += len(theirs)


def end_short_lease(connection, lease):
    """Left alone, it would expire at a different moment on each server, and their lists of leases could differ."""
    connection.request("POST", "/v3/lease/revoke", json.dumps({"ID": lease}))
    response = connection.getresponse()
    assert response.status == 200 or b"lease not found" in response.read()


def normalised(path, request, answer):
    for remove in DIFFERENCES:
        remove(path, request, answer.get("result", answer))
    return answer


def events_of(stream, last):
    """Each event up to that revision, with the other fields of its message."""
    events = []
    while not events or int(events[-1][0]["kv"]["mod_revision"]) < last:
        message = json.loads(stream.readline())["result"]
        header, found = message.pop("header"), message.pop("events", [])
        assert "canceled" not in message
        assert all(int(event["kv"]["mod_revision"]) <= int(header["revision"]) for event in found)
        events += [(event, message) for event in found]
    return events


def covers(request, key):
    end = request.get("range_end")
    return request["key"] <= key and (end == b"\0" or key < end) if end else key == request["key"]


def escapes_the_check_of_etcd(transaction):
    """etcd overlooks a put in a deleted range without an end, and a nested put before a nested delete."""

    def found(kind, operations):
        for operation in operations:
            yield from [operation[kind]] if kind in operation else []
            for branch in ("success", "failure"):
                yield from found(kind, operation.get("request_txn", {}).get(branch, []))

    for branch in (transaction.get("success", []), transaction.get("failure", [])):
        for here, putting in enumerate(branch):
            if escapes_the_check_of_etcd(putting.get("request_txn", {})):
                return True
            for there, deleting in enumerate(branch):
                are_nested = here < there and "request_txn" in putting and "request_txn" in deleting
                for delete in found("request_delete_range", [deleting]):
                    is_overlooked = here != there and (are_nested or delete.get("range_end") == b"\0")
                    if is_overlooked and any(covers(delete, put["key"]) for put in found("request_put", [putting])):
                        return True
    return False
