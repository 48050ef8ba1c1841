"""The short way of plain threads, on real sockets.

Here a loan lasts until something ends it, a thread waits long for its reply, and there are no beats.  So the way that
a call takes does not depend on the load of the machine.
"""

import os
import random
import signal
import sys
import threading
import time
from contextlib import ExitStack, contextmanager

import attrs
import pytest
import trio

import trio_raft
from tests.aio.support import PATIENCE, Board
from tests.support.extent import seeds
from tests.support.ports import held_ports
from tests.support.relay import Relay
from tests.support.tls import Authority
from tests.sync.support import commands_of, in_thread
from trio_raft import NoLeader, OutcomeUnknown, SyncClient, sync
from trio_raft._bridge.blocking import call_now
from trio_raft._client import direct as short_way
from trio_raft._client import loan as loans
from trio_raft._server.requests import client_heartbeats, client_service
from trio_raft._types.rights import Rights
from trio_raft.store import Add, Delete, Put
from trio_raft.store._client import lease_renewer

SLOW = trio_raft.Timeouts(heartbeat_timeout=100, election_timeout=100, replication_stall_timeout=1000)
BRIEF = 0.01


@pytest.fixture(autouse=True)
def long_loans(monkeypatch):
    monkeypatch.setattr(short_way, "LOAN", 1000)
    monkeypatch.setattr(short_way, "MAX_GAP_SECONDS", 1000)
    monkeypatch.setattr(short_way, "REPLY_WAIT_SECONDS", PATIENCE / 2)
    monkeypatch.setattr(short_way, "STUCK", PATIENCE * 5)
    monkeypatch.setattr(client_heartbeats, "PROBE_INTERVAL", 1000)
    monkeypatch.setattr(client_service, "FEW_CLIENTS", 0)  # As in a fleet, the member's shared reader gets the faults.


@contextmanager
def behind_relay(directory, tls=None):
    """The settings of a member, and the relay by which alone it is known."""
    with held_ports(2) as [port, known], Relay(known, port) as relay:
        place = {"members": {"n1": relay.address}, "listen": f"127.0.0.1:{port}", "data_directory": directory}
        timeouts = trio_raft.Timeouts(replication_stall_timeout=1000)
        yield trio_raft.Config(node_id="n1", cluster_id="c", timeouts=timeouts, tls=tls, **place), relay


@attrs.define
class Scene:
    node: object
    relay: Relay
    client: SyncClient

    @property
    def direct(self):
        return self.client._open()[1]

    def lend(self, patience=None):
        """Afterwards the next call takes the short way."""
        self.client.propose("first", timeout=PATIENCE)
        lend(self.direct, lambda: self.client.query("first", timeout=PATIENCE), patience)

    def commands(self):
        return [command for command in commands_of(self.node) if command != "first"]


def lend(direct, call, patience=None):
    before = direct.answered
    wait_until(lambda: [call(), direct.answered > before + 2][1])
    direct._patience = patience or direct._patience


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


@pytest.fixture(params=["plain", "tls"])
def scene(request, tmp_path):
    authority = Authority(tmp_path / "tls")
    own, clients = (authority.issue(name) if request.param == "tls" else None for name in ("n1", "client"))
    with (
        behind_relay(tmp_path / "n1", own) as (config, relay),
        sync.open_node(attrs.evolve(config, max_clients=2), Board()) as node,
    ):
        node.barrier(timeout=PATIENCE)
        with SyncClient([relay.address], "c", Board, tls=clients, timeouts=SLOW) as client:
            yield Scene(node, relay, client)
            relay.release()


@contextmanager
def open_stores(directory, *, certificate=None, **options):
    """A member, its relay, and a client."""
    authority = Authority(directory.with_name(f"{directory.name}-tls"))
    own = certificate and authority.issue("n1")
    tls = certificate and authority.issue("client", certificate)
    with (
        behind_relay(directory, own) as (config, relay),
        sync.open_store(attrs.evolve(config, max_clients=100), machine=Board()) as member,
    ):
        member.propose("first", timeout=PATIENCE)
        settings = {"tls": tls, "timeouts": SLOW, "machine": Board}
        with sync.connect_store([relay.address], "c", **settings | options) as store:
            store.get("ready", timeout=PATIENCE)
            yield member, relay, store
            relay.release()


def direct_of(store):
    return store._direct.direct


@contextmanager
def signal_when(event, handler):
    """The main thread runs the handler once the event is set."""

    def send():
        assert event.wait(PATIENCE)
        time.sleep(BRIEF)  # Then it usually waits for its reply.
        signal.pthread_kill(main, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, lambda *_: handler())
    main = threading.main_thread().ident
    sent = in_thread(send)
    try:
        yield
    finally:
        sent.result(PATIENCE)
        signal.signal(signal.SIGUSR1, before)


def interrupt():
    raise KeyboardInterrupt


# ------------------------------------------------------------------------------------ both ways are alike


def draw_call(draw, revisions):
    """A method and its arguments; many are refused, in the client or by the store."""
    key = draw.choice(["a", "b", "c", "a", "b", "c", "", 7])
    value = draw.choice([1, "text", None, {"x": [1.5, b"y"]}, "m" * 6000, "l" * 40_000, 2**62, object()])
    expect = draw.choice([..., ..., None, *revisions[-2:]])
    return draw.choice(
        [
            lambda store: store.get(key),
            lambda store: store.get(key, value_type=int, timeout=2 * PATIENCE),
            lambda store: store.get(key, timeout=-1),
            lambda store: store.put(key, value, expect=expect),
            lambda store: store.put(key, value, ttl="1h", timeout="1m"),
            lambda store: store.add(key, 2**62),
            lambda store: store.add("count"),
            lambda store: store.delete(key, expect=expect),
            lambda store: store.commit([Put(key, value), Add("count"), Delete("b")], expect={"c": None}),
            lambda store: store.push("queue", value),
            lambda store: store.queue_length("queue"),
            lambda store: store.propose("refused" if key == "a" else key),
            lambda store: store.query("first"),
        ]
    )


def outcomes_of(seed, store, relay=None, expected=()):
    """Revisions differ between two stores, so each is replaced by the place of its first appearance."""
    draw, faults, revisions, outcomes = random.Random(seed), random.Random(seed), [], []

    def place(revision):
        revisions.extend({revision} - {*revisions})
        return revisions.index(revision)

    for step in range(150):
        call, fault = draw_call(draw, revisions), faults.random()
        if relay is not None:
            # After a lost reply, a refusal leaves the outcome unknown.
            relay.cuts_next_reply = fault < 0.05 and not isinstance(expected[step], list)
            relay.splits_next_reply = fault > 0.95
        try:
            outcome = call(store)
        except Exception as error:
            outcome = [type(error), "" if isinstance(error, trio_raft.store.Conflict) else str(error)]
        if isinstance(outcome, trio_raft.store.Item):
            outcome = outcome.key, outcome.value, place(outcome.revision)
        outcomes.append(place(outcome) if isinstance(outcome, str) else outcome)
    return outcomes


@pytest.mark.soak
@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(1, 25))
@pytest.mark.parametrize(
    "options",
    [
        {},
        pytest.param({"certificate": "client", "fail_fast": True}, marks=pytest.mark.soak),
        pytest.param({"namespace": "shop"}, marks=pytest.mark.soak),
        {"certificate": Rights("shop", may_write=True).uri, "namespace": "shop"},
        pytest.param({"certificate": Rights("shop", may_write=False).uri, "namespace": "shop"}, marks=pytest.mark.soak),
    ],
    ids=["plain", "tls", "namespace", "limited", "reader"],
)
def test_random_calls_end_alike_on_both_ways(tmp_path, monkeypatch, options, seed):
    """On the short way, replies are also lost or arrive in parts."""
    seed = f"{seed} {options}"
    with open_stores(tmp_path / "usual", **options) as (member, _, store):
        monkeypatch.setattr(short_way, "STREAK", sys.maxsize)
        expected = outcomes_of(seed, store)
        items = [(item.key, item.value) for item in member.list().items]
        assert direct_of(store).answered == 0
    with open_stores(tmp_path / "short", **options) as (member, relay, store):
        monkeypatch.setattr(short_way, "STREAK", 1)
        assert expected == outcomes_of(seed, store, relay, expected)
        assert items == [(item.key, item.value) for item in member.list().items]
        assert direct_of(store).answered > 0


def test_calls_need_no_further_connection_or_session(scene):
    scene.lend()
    before = scene.direct.answered
    first = scene.client.propose("a")
    assert [scene.client.propose("b"), scene.client.query("a")] == [first + 1, first]
    assert scene.direct.answered == before + 3
    server = scene.node._inner._server
    assert [server.clients, len(server.sessions)] == [1, 1]


def test_a_loan_that_is_used_up_is_followed_by_another(scene, monkeypatch):
    for module in (short_way, loans):
        monkeypatch.setattr(module, "MAX_TURNS", 10)
    scene.lend()
    before = scene.direct.answered
    results = [scene.client.propose("a") for _ in range(25)]
    assert results == [*range(results[0], results[0] + len(results))]
    assert scene.direct.answered > before + 20


def test_a_loan_ends_by_itself(scene, monkeypatch):
    monkeypatch.setattr(short_way, "LOAN", 0.05)
    scene.lend()
    wait_until(lambda: scene.direct._loan is None)


def test_move_to_another_connection_does_not_wait_for_the_loan(scene):
    scene.lend()
    link = scene.direct._loan.link
    call_now(scene.direct._bridge, lambda: link.retire("its certificate was renewed"))
    assert scene.client.propose("moved", timeout=PATIENCE) == 2
    assert scene.direct._members.link is not link


# ------------------------------------------------------------------------------------ faults


def test_command_whose_reply_is_lost_is_applied_once(scene):
    scene.lend()
    scene.relay.cuts_next_reply = True
    assert scene.client.propose("once") == 2
    assert scene.commands() == ["once"]


def test_query_whose_reply_is_lost_counts_its_time_from_the_call(scene, monkeypatch):
    scene.lend()
    members, starts = scene.direct._members, []
    monkeypatch.setattr(
        members, "give_up_if_late", lambda _asks, began, *_: starts.append((began, members.clock.now()))
    )
    scene.relay.cuts_next_reply = True
    assert scene.client.query("first") == 1
    assert len({began for began, _ in starts}) == 1
    assert starts[0][0] < starts[0][1]


def test_slow_reply_is_awaited_by_the_client_without_a_second_copy(scene):
    scene.lend(BRIEF)
    before, link = scene.node.statistics().commit_index, scene.direct._members.link
    scene.relay.passes_replies.clear()
    result = in_thread(scene.client.propose, "slow")
    wait_until(lambda: scene.direct._loan is None)
    scene.relay.release()
    assert result.result(PATIENCE) == 2
    assert scene.node.statistics().commit_index == before + 1
    assert scene.direct._members.link is link


def test_timeouts_say_whether_a_write_may_be_applied(scene):
    scene.lend(BRIEF)
    scene.relay.hold()
    with pytest.raises(TimeoutError, match=r"within 0\.1 s; a command may still be applied") as write:
        scene.client.propose("late", timeout=0.1)
    scene.relay.release()
    scene.client.propose("next")
    assert scene.commands() == ["late", "next"]
    scene.direct._patience = PATIENCE / 2
    scene.lend(BRIEF)
    scene.relay.hold()
    with pytest.raises(TimeoutError) as read:
        scene.client.query("first", timeout=0.1)
    assert [isinstance(error.value, NoLeader) for error in (write, read)] == [False, True]


def test_write_after_an_unnoticed_end_of_the_connection_is_not_sent(scene):
    """So it is certainly not applied if the member stays away."""
    scene.lend()
    loan = scene.direct._loan
    left = loan.link.count_calls() + loan.next_turn
    scene.relay.cut()
    assert loan.has_data(PATIENCE)
    assert scene.client.propose("unsent", timeout=PATIENCE) == 2
    assert loan.link.count_calls() == left
    assert loan.ticket.data == b""


@pytest.mark.parametrize("ending", [TimeoutError, KeyboardInterrupt])
def test_late_copy_of_an_abandoned_write_is_refused_after_the_next_write(scene, ending):
    """The copy is held up on its old connection, as it may be at a member that is cut off."""
    scene.lend(BRIEF if ending is TimeoutError else None)
    loan, copies = scene.direct._loan, []
    sent_data = loan.sent_data
    loan.sent_data = lambda call: [copies.append(sent_data(call)), copies[-1]][1]
    scene.relay.hold()
    with ExitStack() as stack, pytest.raises(ending):
        if ending is KeyboardInterrupt:
            stack.enter_context(signal_when(scene.relay.has_held, interrupt))
        scene.client.propose("late", timeout=0.1 if ending is TimeoutError else None)
    scene.relay.cut()
    scene.relay.release()
    scene.client.propose("next")

    async def deliver(client):
        await (await client._members.submit(short_way.COMMAND, False, copies[0])).wait()

    with pytest.raises(trio_raft.SessionExpired):
        scene.client._call(deliver, PATIENCE)
    assert scene.commands() == ["next"]


@pytest.mark.soak
@pytest.mark.slow
def test_ctrl_c_at_each_line_leaves_a_working_client(scene):
    """The interrupted command is applied once at most, and before the next one."""
    expected = []
    for count in range(1, 1000):
        scene.lend()
        left = count

        def trace(frame, event, _):
            nonlocal left
            if event == "line" and frame.f_code.co_filename.endswith(("direct.py", "loan.py")):
                left -= 1
                if not left:
                    raise KeyboardInterrupt
            return trace

        before = sys.gettrace()
        try:
            sys.settrace(trace)
            scene.client.propose(f"{count} interrupted")
        except KeyboardInterrupt:
            pass
        finally:
            sys.settrace(before)
        scene.client.propose(f"{count} next", timeout=PATIENCE)
        expected += [f"{count} interrupted", f"{count} next"]
        if left > 0:
            break
    applied = scene.commands()
    assert applied == [command for command in expected if command.endswith("next") or command in applied]
    assert 30 < count < 999


def test_signal_handler_may_call_during_a_call(scene):
    def handler():
        scene.relay.release()
        scene.client.propose("inner", timeout=PATIENCE)

    scene.lend(0.1)
    scene.relay.hold()
    with signal_when(scene.relay.has_held, handler):
        place = scene.client.propose("outer")
    assert scene.commands() == (["outer", "inner"] if place == 2 else ["inner", "outer"])


@pytest.mark.parametrize("step", ["sent_data", "_reply_in"], ids=["sending", "reading"])
def test_thread_that_stops_at_the_socket_holds_up_no_other(scene, monkeypatch, step):
    """As under a debugger.  The client reconnects, and finishes the call."""
    has_stopped, may_go_on, original = threading.Event(), threading.Event(), getattr(loans.Loan, step)

    def stop(*arguments):
        if not has_stopped.is_set():
            has_stopped.set()
            may_go_on.wait(PATIENCE)
        return original(*arguments)

    scene.lend()
    monkeypatch.setattr(loans.Loan, step, stop)
    stopped = in_thread(scene.client.propose, "stopped")
    assert has_stopped.wait(PATIENCE)
    scene.direct._patience = BRIEF
    other = scene.client.propose("other", timeout=PATIENCE)
    may_go_on.set()
    assert {stopped.result(PATIENCE), other} == {2, 3}
    assert sorted(scene.commands()) == ["other", "stopped"]


def test_close_ends_a_write_with_an_unknown_outcome(scene, monkeypatch):
    async def keep_session(_):
        """The end of the session would wait for the relay."""

    scene.lend(1)
    monkeypatch.setattr(trio_raft.Client, "end_session", keep_session)
    scene.relay.hold()
    result = in_thread(scene.client.propose, "closed")
    assert scene.relay.has_held.wait(PATIENCE)
    scene.client.close()
    with pytest.raises(OutcomeUnknown):
        result.result(PATIENCE)


def test_query_that_waits_gets_its_answer_and_prevents_loans(scene):
    scene.lend()
    direct = scene.direct
    answer = in_thread(scene.client.query, "awaited")
    wait_until(lambda: direct._members.link._waiting)
    before = direct.answered
    for _ in range(3 * short_way.STREAK):
        scene.client.query("first")
    assert direct.answered == before
    assert scene.node.propose("awaited") == answer.result(PATIENCE)


@pytest.mark.gate_cases(1)
@pytest.mark.slow
def test_threads_that_compete_for_turns_get_their_own_results(scene, monkeypatch):
    def count(name):
        pauses = random.Random(name)
        for number in range(60):
            place = scene.client.propose(f"{name} {number}")
            assert scene.client.query(f"{name} {number}") == place
            time.sleep(pauses.choice([0, 0, 0.001, 0.01]))

    monkeypatch.setattr(short_way, "STREAK", 1)
    scene.lend(0.002)
    for thread in [in_thread(count, name) for name in "abc"]:
        thread.result(4 * PATIENCE)
    for name in "abc":
        assert [each for each in scene.commands() if each[0] == name] == [f"{name} {number}" for number in range(60)]


def test_calls_that_end_together_make_no_streak(scene):
    async def wait_for_all(client):
        await client.query("first")
        arrived.append(None)
        if len(arrived) == 3 * short_way.STREAK:
            all_arrived.set()
        await all_arrived.wait()

    arrived, all_arrived, client = [], trio.Event(), scene.client._open()[0]
    scene.client.propose("first")
    threads = [in_thread(scene.direct.usual, None, lambda: wait_for_all(client)) for _ in range(3 * short_way.STREAK)]
    for thread in threads:
        thread.result(PATIENCE)
    assert scene.direct._streak <= 2


def test_call_inside_trio_is_refused(scene):
    async def main():
        scene.client.query("first")

    scene.lend()
    with pytest.raises(RuntimeError, match="would block"):
        trio.run(main)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_leaves_the_loan_alone(scene):
    scene.lend()
    loan = scene.direct._loan
    child = os.fork()
    if not child:
        try:
            os._exit(scene.client.propose("child", timeout=PATIENCE))
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 2
    assert scene.client.propose("parent") == 3
    assert scene.direct._loan is loan


# ------------------------------------------------------------------------------------ the store


@pytest.mark.slow
def test_store_with_a_lease_reads_on_the_short_way_but_does_not_write(tmp_path, monkeypatch):
    # Otherwise the holder soon waits for the end of its lease, and a query that waits prevents loans.
    monkeypatch.setattr(lease_renewer, "WATCH_AFTER", 1000)
    with open_stores(tmp_path / "n1") as (_, _, store):
        direct = direct_of(store)
        lend(direct, lambda: store.add("count"))
        with store.lock("lock", ttl=1000) as lock:
            before = direct.answered
            for _ in range(3 * short_way.STREAK):
                store.add("count", holding=lock)
            assert direct.answered == before
            lend(direct, lambda: store.get("count"))
        assert store.holders("lock") == ()


def test_interrupted_write_is_fenced_by_the_end_of_the_next_block(tmp_path):
    with open_stores(tmp_path / "n1") as (_, relay, store):
        lend(direct_of(store), lambda: store.add("count"))
        calls = store._direct._calls
        relay.hold()
        with signal_when(relay.has_held, interrupt), pytest.raises(KeyboardInterrupt):
            store.put("interrupted", 1)
        wait_until(lambda: calls.writes.in_doubt == 1)
        relay.release()
        assert not calls.writes_are_settled
        with store.lock("lock", ttl=1000):
            pass
        wait_until(lambda: calls.writes_are_settled)


def test_fail_fast_ends_a_write_that_the_client_has_taken_over(tmp_path):
    with open_stores(tmp_path / "n1", fail_fast=True) as (member, relay, store):
        direct = direct_of(store)
        lend(direct, lambda: store.add("count"))
        direct._members.outage._seconds = BRIEF
        relay.hold()
        result = in_thread(store.add, "count")
        assert relay.has_held.wait(PATIENCE)
        relay.__exit__()
        with pytest.raises(OutcomeUnknown, match="an outage began"):
            result.result(PATIENCE)
        member.close()


@pytest.mark.slow
def test_block_of_its_namespace_stops_a_client_on_the_short_way(tmp_path):
    limited = {"certificate": Rights("shop", may_write=True).uri, "namespace": "shop"}
    with open_stores(tmp_path / "n1", **limited) as (member, _, store):
        lend(direct_of(store), lambda: store.add("count"), BRIEF)
        loan = direct_of(store)._loan
        member.block_namespace("shop")
        assert loan.has_data(PATIENCE)
        with pytest.raises(TimeoutError):
            store.put("blocked", 1, timeout=0.2)
        assert member.get("shop/blocked") is None


def test_direct_writes_count_against_an_old_copy(scene):
    """The next handshake names them, also if no beat has arrived since."""
    scene.lend()
    before = scene.direct.answered
    scene.client.propose("second", timeout=PATIENCE)
    assert scene.direct.answered == before + 1
    assert scene.direct._members._seen()[1] == scene.node.statistics().commit_index
