"""The code of docs/store.md runs as printed, and the public names are as it shows them."""

import contextlib
import inspect
import re
from typing import get_type_hints
from unittest.mock import AsyncMock

import pytest
import trio

import trio_raft
from tests.store.driving import SETTINGS, client_store
from tests.support.manual import DOCS
from trio_raft import aio, sync
from trio_raft import store as on_trio


async def test_the_examples_run(raft_cluster, capsys):
    names = {"contextlib": contextlib, "trio": trio, "trio_raft": trio_raft}
    names |= {name: getattr(on_trio, name) for name in on_trio.__all__}
    for block in re.findall(r"```python\n(async def .*?)```", (DOCS / "store.md").read_text(), flags=re.DOTALL):
        exec(block, names)
    settings, printer = {}, AsyncMock()
    async with (
        raft_cluster(on_trio.StoreMachine, SETTINGS, size=1) as cluster,
        client_store(cluster) as store,
        client_store(cluster, "worker") as worker,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(names["follow"], store, settings)
        await names["work"](store, printer.mail)
        await names["use_keys"](store)
        await names["print_once"](store, printer)
        assert (capsys.readouterr().out, settings) == ("safe\n", {"config/mode": "safe"})
        printer.mail.assert_awaited_once_with({"to": "ann"})
        printer.send.assert_awaited_once()
        assert await store.get("session/ann") is None
        for error in (ConnectionRefusedError, KeyError):
            await store.push("sms", error.__name__)
            with pytest.raises(error):
                async with store.take("sms", attempts=1):
                    raise error
        with pytest.raises(on_trio.LeaseLost):
            async with worker.lock("stuck/1"):
                await names["repair"](store)
                await trio.sleep(2)
        assert [job.value for job in (await store.list_jobs("sms")).items] == ["ConnectionRefusedError"]
        assert await store.queue_length("sms/failed") == 0
        await store.put("flags/dark", True)
        await store.push("mail", "bob")

        async def handle_requests(flags):
            await trio.sleep(61)
            assert flags == {"dark": True}

        await names["serve"](store, printer.report, printer.job, handle_requests)
        assert (printer.report.await_count, printer.job.await_args.args[0].value) == (2, "bob")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("package", [on_trio, aio, sync])
def test_classes_name_their_public_module(package):
    for name in package.__all__:
        if isinstance(value := getattr(package, name), type):
            home = next(each for each in (trio_raft, on_trio, package) if getattr(each, name, None) is value)
            assert value.__module__ == home.__name__
            get_type_hints(value)


@pytest.mark.parametrize("package", [aio, sync])
def test_each_style_exports_what_its_users_need(package):
    assert set(on_trio.__all__) - set(package.__all__) == {"use_store", "StoreMachine"}
    assert {"NoLeader", "OutcomeUnknown", "RaftError", "Config", "TLS"} < set(package.__all__)


@pytest.mark.parametrize("package", [aio, sync])
def test_calls_have_the_same_parameters_without_trio(package):
    def parameters(function):
        return [(each.name, each.kind, each.default) for each in inspect.signature(function).parameters.values()]

    never_wait = "singleton", "worker"
    added = [("timeout", inspect.Parameter.KEYWORD_ONLY, None)] * (package is sync)
    for name, call in inspect.getmembers(on_trio.Store, inspect.isfunction):
        if not name.startswith("_"):
            assert parameters(getattr(package.Store, name)) == parameters(call) + added * (name not in never_wait)
    for name in ("open_store", "connect_store"):
        assert parameters(getattr(package, name)) == parameters(getattr(on_trio, name))


async def test_the_example_for_outages_starts_in_one(raft_store):
    [block] = re.findall(r"```python\n(async def serve_always.*?)```", (DOCS / "store.md").read_text(), flags=re.DOTALL)
    exec(block, names := {"connect_store": on_trio.connect_store})

    async def handle_requests(store, flags):
        with pytest.raises(on_trio.NoLeader):
            await store.push("mail", 1)
        seen.append((dict(flags), flags.is_current))

    seen = []
    async with raft_store.outage():
        await names["serve_always"](handle_requests)
    assert seen == [({}, False)]
