"""Limited clients of any machine: their sessions, the machine's decision, and their certificates (A7)."""

import json
import logging
from contextlib import suppress
from itertools import product

import attrs
import pytest
import trio

from tests.store.limited import SETTINGS, caught_up, limited_client, send, sessions_of
from tests.support.extent import extent
from tests.support.scenario import Journal
from trio_raft import HandshakeRefused, NoLeader, PermissionDenied, SessionExpired, StateMachine, Timeouts
from trio_raft._calls.command_encoder import QUICK_BYTES
from trio_raft._calls.session_table import encode_lifetime
from trio_raft._client.client import settings_of
from trio_raft._client.members import Members, handshake_of
from trio_raft._server.requests.client_guard import RightsGuard
from trio_raft._transport.channel import dial
from trio_raft._types.entry import OPEN_SESSION
from trio_raft._types.messages import CLIENT, Purpose
from trio_raft._types.rights import Rights
from trio_raft.store import StoreMachine, use_store
from trio_raft.store._format import commands_v2 as v2
from trio_raft.store._format.own import OwnMachineCommand
from trio_raft.testing import OwnStorage
from trio_raft.testing._world.environment import test_environment as make_environment
from trio_raft.testing._world.member import CLUSTER_ID

SHOP = Rights("shop", may_write=True).uri
LARGE = "x" * QUICK_BYTES


class Undecided(StateMachine[str, int]):
    """Counts each command.  Its storage is a list with the counts and the index after each."""

    def __init__(self, disk=None):
        self.disk = disk or [[{}, 0]]

    def __eq__(self, other):
        return self.disk[-1][0] == other.disk[-1][0]

    __hash__ = None

    def apply(self, entry):
        count = self.query(entry.command) + 1
        self.disk.append([self.disk[-1][0] | {entry.command: count}, entry.index])
        return count

    def query(self, name: str) -> int:
        return self.disk[-1][0].get(name, 0)

    def snapshot(self):
        return [json.dumps(self.disk[-1][0]).encode()]

    def restore(self, state):
        self.disk.append([json.loads(b"".join(state)), state.index])


class Counts(Undecided):
    def permits_client(self, namespace, call):
        if call.startswith("raise"):
            raise KeyError(call)
        return {"one": 1, "yes": "yes", "none": None}.get(call, call.startswith(f"{namespace}/"))


class InThread(Counts):
    runs_in_thread = True


class Stored(Counts):
    def applied_index(self):
        return self.disk[-1][1]


class StoredInThread(Stored):
    runs_in_thread = True


def logged(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


# ---------------------------------------------------------------------------------------------- sessions


@pytest.mark.soak
@pytest.mark.parametrize("kind", extent([StoredInThread], [Counts, InThread, Stored, StoredInThread]))
async def test_session_keeps_its_owner(raft_cluster, kind):
    """After a restart from the log, the installation of a snapshot, and a restart from that (A7, C1)."""

    async def check(member):
        await caught_up(cluster)
        async with limited_client(cluster, at=member) as shop, limited_client(cluster, "vault", at=member) as vault:
            with pytest.raises(SessionExpired, match="'vault' has no such session"):
                await vault.propose("vault/a", key=key.next())
            await vault.release_key(key)
            assert (await shop.propose("shop/a", key=key), await shop.query("shop/a")) == (1, 1)
        cluster.heal()

    machine = OwnStorage(kind, lambda: [[{}, 0]]) if issubclass(kind, Stored) else kind
    async with raft_cluster(machine, SETTINGS) as cluster:
        await caught_up(cluster)
        await cluster.kill("n3")
        async with limited_client(cluster) as shop:
            await shop.propose("shop/a", key=(key := await shop.new_key()))
        await caught_up(cluster)
        await cluster.kill("n1")
        await cluster.start("n1")
        await check("n1")
        for member in "n1", "n2":
            await cluster.nodes[member].snapshot()
        await cluster.start("n3")
        await check("n3")
        assert cluster.nodes["n3"]._server.snapshots.newest is not None
        await cluster.kill("n1", "n2", "n3")
        await cluster.start()
        await check("n2")

        async with limited_client(cluster) as shop:
            await shop.release_key(key)
            with pytest.raises(SessionExpired):
                await shop.propose("shop/a", key=key)


async def test_owner_cannot_be_forged(raft_cluster):
    async with raft_cluster(Counts, SETTINGS, size=1) as cluster, limited_client(cluster) as shop:
        for data in b"\xff", encode_lifetime(60), encode_lifetime(60) + b"vault", b"\1" * 2 * QUICK_BYTES:
            opened = await send(shop, OPEN_SESSION, data)
            assert sessions_of(cluster, "n1")[opened.index, opened.term][-1] == "shop"


@pytest.mark.parametrize("owner", ["vault", "shop2", None])
async def test_session_of_another_looks_expired(raft_cluster, owner):
    """No answer depends on whether it exists, or on how many commands it has applied (A7)."""

    async def outcomes(session):
        found = []
        for sequence in 0, 1, 2:
            for command in "shop/a", "vault/a", "shop/" + LARGE, "vault/" + LARGE:
                try:
                    data = shop._codecs.commands.encode(command)
                    found.append((await send(shop, (*session, sequence, 5), data)).outcome())
                except (SessionExpired, PermissionDenied) as error:
                    found.append(repr(error))
        return found

    async with raft_cluster(Counts, SETTINGS, size=1) as cluster, limited_client(cluster) as shop:
        async with limited_client(cluster, owner) if owner else cluster.open_client() as other:
            await other.propose(f"{owner}/a", key=(key := await other.new_key()))
        before = sessions_of(cluster, "n1"), cluster.nodes["n1"].last_applied
        assert await outcomes(key.session) == await outcomes((1, key.session[1]))
        assert (sessions_of(cluster, "n1"), cluster.nodes["n1"].last_applied) == before


async def test_command_is_applied_once_through_a_follower_that_lags(raft_cluster, monkeypatch):
    """That member does not know the session yet, and must not call it expired (C1)."""
    in_own_session, refusals = RightsGuard.in_own_session, []

    def noting(guard, data):
        try:
            return in_own_session(guard, data)
        except Exception as error:
            refusals.append(type(error))
            raise

    monkeypatch.setattr(RightsGuard, "in_own_session", noting)
    # Otherwise the member would catch up while it checks that it is no old copy.  Clients of 0.18.0 name no index.
    monkeypatch.setattr(Members, "_seen", lambda _: ("", 0))
    async with raft_cluster(Counts, SETTINGS) as cluster:
        await caught_up(cluster)
        leader, network = cluster.leader().node_id, cluster.network
        current, behind = (each for each in cluster.ids if each != leader)
        async with limited_client(cluster, at=leader, name="app") as shop, trio.open_nursery() as nursery:

            async def propose():
                assert await shop.propose("shop/b") == 1

            network.cut(leader, behind)
            await shop.propose("shop/a")
            network.cut(leader, "app")
            nursery.start_soon(propose)
            await cluster.until(lambda: cluster.machines[leader].query("shop/b"), "the first copy")
            await cluster.kill(leader)
            network.reset(leader, "app")
            network.set_delay(current, behind, 0.1)
            network.stop_refusing(behind, source="app")
        await caught_up(cluster)
        assert (cluster.machines[behind].query("shop/b"), {*refusals}) == (1, {NoLeader})


async def test_each_connection_has_the_rights_of_its_certificate(raft_cluster):
    async def reconnect(name):
        cluster.network.certificates["app"] = name
        cluster.network.reset("app", "n1")
        await trio.sleep(1)

    async with raft_cluster(Counts, SETTINGS, size=1) as cluster, cluster.open_client("app") as client:
        assert await client.propose("vault/a") == 1
        cluster.network.certificates["app"] = SHOP
        assert await client.propose("vault/a") == 2
        for count, (inside, outside) in enumerate([("shop", "vault"), ("vault", "shop")] * 2):
            await reconnect(Rights(inside, may_write=True).uri)
            with pytest.raises(PermissionDenied, match=inside):
                await client.propose(f"{outside}/b")
            assert await client.propose(f"{inside}/b") == count // 2 + 1
        await reconnect(Rights("vault", may_write=False).uri)
        for call in client.propose("vault/b"), client.new_key():
            with pytest.raises(PermissionDenied, match="reading"):
                await call
        await reconnect(CLIENT)
        assert await client.propose("shop/b") == 3


# ---------------------------------------------------------------------------------------------- own machines


@pytest.mark.parametrize(
    ("is_beside_store", "kind"),
    extent(
        [(False, Undecided), (False, InThread), (True, Undecided), (True, Counts)],
        [*product([False, True], [Undecided, Counts, InThread])],
    ),
)
async def test_machine_decides(raft_cluster, kind, is_beside_store):
    """Only True permits a call, and no failure of the method stops a member (A7)."""

    async def check(caller):
        for call in caller.propose, caller.query:
            for name in "vault/a", "vault/" + LARGE, "one", "yes", "none", *["shop/a"] * (kind is Undecided):
                with pytest.raises(PermissionDenied, match="'shop'"):
                    await call(name)
            for name in ["raise", "raise" + LARGE] * (kind is not Undecided):
                with pytest.raises(ValueError, match="KeyError"):
                    await call(name)
        assert not any(getattr(each, "own", each).disk[-1][0] for each in cluster.machines.values())
        for name in ["shop/a", "shop/" + LARGE] * (kind is not Undecided):
            assert (await caller.propose(name), await caller.query(name)) == (1, 1)

    machine = (lambda: StoreMachine(kind())) if is_beside_store else kind
    async with raft_cluster(machine, SETTINGS, size=1) as cluster, limited_client(cluster) as client:
        if not is_beside_store:
            await check(client)
            return
        async with cluster.open_client() as operator, use_store(client, namespace="shop") as store:
            await check(store)
            await operator.propose(v2.StoreLockV2("vault/lease", 60.0, "vault/lock", 1, b"", True))
            with pytest.raises(PermissionDenied):
                await client.propose(OwnMachineCommand("shop/a", holding="vault/lease"))
            with pytest.raises(PermissionDenied):
                await store.usage()
            async with store.lock("a") as lock:
                assert kind is Undecided or await store.propose("shop/a", holding=lock) == 2


class DecidedJournal(Journal):
    def permits_client(self, namespace, call):
        return call.startswith(f"{namespace}/".encode())


@pytest.mark.parametrize("kind", [Journal, DecidedJournal])
async def test_machine_of_bytes_decides(raft_cluster, kind):
    """A member has no other reason to look at such commands."""
    async with raft_cluster(kind, SETTINGS, size=1) as cluster, limited_client(cluster) as client:
        for rest in b"", LARGE.encode():
            for command in [b"vault/", b""] + [b"shop/"] * (kind is Journal):
                with pytest.raises(PermissionDenied):
                    await client.propose(command + rest)
            assert kind is Journal or await client.propose(b"shop/" + rest)
        assert len(cluster.machines["n1"].applied) == 2 * (kind is DecidedJournal)


async def test_commands_of_a_reader_never_reach_the_machine(raft_cluster):
    async with raft_cluster(Counts, SETTINGS, size=1) as cluster, limited_client(cluster, may_write=False) as client:
        for command in "shop/a", "raise", "raise" + LARGE:
            with pytest.raises(PermissionDenied, match="reading"):
                await send(client, (2, 1, 1, 0), client._codecs.commands.encode(command))
        assert await client.query("shop/a") == 0


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize(
    "block",
    [
        lambda store, run: store.worker("mails", run),
        lambda store, run: store.singleton("report", run),
        lambda store, run: store.singleton("report", run, every=10),
        lambda store, run: store.singleton("report", run, cron="* * * * *"),
    ],
    ids=["worker", "singleton", "every", "cron"],
)
async def test_background_work_of_a_reader(raft_cluster, caplog, block):
    """It says once why it does nothing, asks seldom, and has nothing to give back at its end."""

    async def run(_):
        pytest.fail("it ran")

    async with raft_cluster(StoreMachine, SETTINGS, size=1) as cluster:
        async with limited_client(cluster, may_write=False) as client:
            async with use_store(client, namespace="shop") as store, block(store, run):
                await trio.sleep(40)
                calls, left = client._members.link.count_calls(), trio.current_time()
        assert trio.current_time() - left < 0.1
        assert calls <= 10
        [line] = logged(caplog)
        assert "limited to reading in the namespace 'shop'" in line


# ---------------------------------------------------------------------------------------------- certificates


async def refusal_of(cluster, certificate, sender, purpose):
    """The code with which n1 refuses a host that has this certificate; empty if it accepts."""
    cluster.network.certificates["other"] = certificate
    config = settings_of(["n1:1"], CLUSTER_ID, None, Timeouts(), insecure=True)
    config = config if sender == CLIENT else attrs.evolve(config, node_id=sender, address="other:1")
    try:
        channel = await dial(
            cluster.network.transport("other"),
            "n1:1",
            handshake_of(config, boot_id="boot"),
            receiver="n1",
            purpose=purpose,
            environment=make_environment(0),
            timeouts=config.timeouts,
        )
    except HandshakeRefused as error:
        return error.code
    await channel.drop()
    return ""


@pytest.mark.soak
async def test_limited_certificate_is_only_a_client(raft_cluster):
    """It cannot be a member, join, forward or ask for the status, even if its namespace has a member's name (A7)."""
    async with raft_cluster(Counts, SETTINGS) as cluster:
        await caught_up(cluster)
        for namespace in "n2", "n4", CLIENT:
            certificate = Rights(namespace, may_write=True).uri
            for purpose in Purpose:
                for sender in "n2", "n4":
                    assert await refusal_of(cluster, certificate, sender, purpose) == "certificate"
                expected = "" if purpose is Purpose.CLIENT else "purpose"
                assert await refusal_of(cluster, certificate, CLIENT, purpose) == expected


async def test_client_does_not_take_a_limited_certificate_for_a_member(raft_cluster):
    async with raft_cluster(Counts, SETTINGS, size=1) as cluster, cluster.open_client() as client:
        cluster.network.certificates["n1"] = Rights("n1", may_write=True).uri
        with pytest.raises(NoLeader, match="that of a limited client, not of n1"):
            await client.query("a")


async def test_refusals_cannot_fill_the_log(raft_cluster, caplog):
    """Refused calls are not logged at all, and refused certificates seldom (A4, A7)."""
    async with raft_cluster(Counts, SETTINGS, size=1) as cluster, limited_client(cluster) as client:
        await client.propose("shop/a")
        caplog.clear()
        with caplog.at_level(logging.INFO):
            for number in range(50):
                for name in f"vault/{number}", f"raise {number}":
                    for call in client.propose, client.query:
                        with suppress(Exception):
                            await call(name)
            assert caplog.messages == []
            for number in range(100):
                assert await refusal_of(cluster, f"{SHOP}{number}", CLIENT, Purpose.CLIENT) == "certificate"
                assert await refusal_of(cluster, SHOP, f"m{number}", Purpose.JOIN) == "certificate"
        assert 0 < len(caplog.messages) <= 10
        assert "a limited one has a single name" in caplog.messages[0]
