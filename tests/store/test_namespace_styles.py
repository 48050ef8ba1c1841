"""Namespaces on asyncio, in plain Python and on the fixture."""

import pytest

import trio_raft.store
from tests.store.styles import ASYNCIO, PLAIN, TRIO
from tests.store.test_memory_store import impatient, run  # noqa: F401
from tests.store.test_own_machine import Bank, Deposit
from trio_raft import sync
from trio_raft.store import ConfigurationError, LeaseLost
from trio_raft.store.raw import RawStore, Read, Write
from trio_raft.testing import MemoryStore

pytestmark = pytest.mark.real_clock

# ruff: noqa: F811


@pytest.mark.parametrize("style", [TRIO, ASYNCIO, PLAIN], ids=lambda style: style.name)
def test_the_variable_is_the_default(style, raft_store, monkeypatch):
    monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "shop")

    async def put():
        async with style.timeout(30):
            await store.put("key", 1)

    with style.keep_open(style.open("unused:1")) as (store, call):
        call(put)
    with sync.connect_store(namespace="blog") as blog:
        blog.put("key", 2)
    assert {item.key: item.value for item in raft_store.list().items} == {"shop/key": 1, "blog/key": 2}


def test_a_member_ignores_the_variable(tmp_path, monkeypatch):
    monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "no namespace")
    with sync.open_store(tmp_path) as store:
        store.put("key", 1)
        assert [share.key for share in store.list().items] == ["key"]


def test_the_fixture_follows_the_variable(monkeypatch):
    monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "")
    with pytest.raises(ConfigurationError, match="TRIO_RAFT_NAMESPACE"), MemoryStore():
        pass
    monkeypatch.setenv("TRIO_RAFT_NAMESPACE", "shop")
    with MemoryStore() as memory, sync.connect_store() as store:
        memory.put("key", 1)
        assert store.get("key").value == 1
        with pytest.raises(LeaseLost), store.lock("report") as lock:
            memory.end_lease("report")
            lock.check()


def test_time_and_outages(run, raft_store):
    """Renewing step by step would take minutes for this week."""
    reports, mails = {"shop": [], "blog": []}, []

    async def main(connect, _):
        async def send(job):
            mails.append(job.value)

        def report(name):
            async def note(lock):
                reports[name].append(lock)

            return note

        async with (
            connect(namespace="shop") as shop,
            connect(namespace="blog") as blog,
            shop.singleton("report", report("shop"), every="1d"),
            blog.singleton("report", report("blog"), every="4d"),
            shop.worker("mail", send),
        ):
            await shop.push("mail", "later", delay="2d")
            await blog.push("mail", "foreign")
            await raft_store.advance("156h")
            assert (len(reports["shop"]), len(reports["blog"]), mails) == (7, 2, ["later"])
            await shop.push("mail", "after the outage", delay="1m")
            async with raft_store.outage():
                await raft_store.advance("5m")
            await raft_store.advance("1m")
            assert mails == ["later", "after the outage"]

    run(main)


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
def test_ending_leases(run, raft_store):
    async def main(connect, sleep_forever):
        async with connect(namespace="shop", machine=Bank) as shop, connect(namespace="blog") as blog:
            async with blog.lock("bank") as other:
                for by_name in (False, True):
                    with pytest.raises(LeaseLost):
                        async with shop.lock("bank") as lock:
                            await shop.propose(Deposit(1), holding=lock)
                            await raft_store.end_lease("shop/bank" if by_name else lock)
                    with pytest.raises(LeaseLost):
                        await shop.propose(Deposit(1), holding=lock)
                with pytest.raises(LeaseLost):
                    await shop.propose(Deposit(1), holding=other)
                with pytest.raises(LookupError):
                    await raft_store.end_lease("bank")

            async def work(job):
                jobs.append(job)
                await sleep_forever()

            async with shop.worker("mail", work, backoff=0, grace=0):
                job_id = await shop.push("mail", "hello")
                await raft_store.advance()
                await raft_store.end_lease(job_id)
                await raft_store.end_lease(jobs[1])
                await raft_store.end_lease("shop/mail")
                assert [job.attempt for job in jobs] == [1, 2, 3, 4]
                assert [job.lost.is_set() for job in jobs] == [True, True, True, False]

    jobs = []
    run(main)


async def test_raw_calls(raft_store):
    async with trio_raft.store.connect_store(namespace="shop") as store:
        raw = RawStore(store)
        await raw.run(Write("key", b"text", await raw.grant(5)))
        assert [each.key for each in (await raw.run(Read("key"))).records] == ["key"]
        assert raft_store.get("shop/key").value == "text"
