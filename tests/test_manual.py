"""The README, the manual and help(trio_raft) agree with the code: their programs run, their tables are complete."""

import re
import signal
import textwrap
from ast import PyCF_ALLOW_TOP_LEVEL_AWAIT, literal_eval
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, cast
from unittest.mock import AsyncMock

import attrs
import pytest
import trio.testing

import trio_raft
from tests.simulation.test_fixtures import run_pytest
from tests.support.manual import DOCS, blocks, counter_of_three, section
from trio_raft import store
from trio_raft._cli.serve import settings as serve_settings
from trio_raft.store._machine.snapshot_timing import SNAPSHOTS
from trio_raft.testing._world.environment import test_environment
from trio_raft.testing._world.network import MemoryNetwork


@pytest.mark.parametrize("settings", [trio_raft.Timeouts, trio_raft.Limits, trio_raft.Snapshots])
def test_settings_have_their_defaults(settings):
    """Each table has a row for each setting, with the default that is in force."""
    rows = re.findall(r"^\| `(\w+)` \| (\S+) \|", section("settings", settings.__name__), flags=re.MULTILINE)
    assert [name for name, _ in rows] == list(attrs.fields_dict(settings))
    assert settings(**{name: text if text.endswith("B") else literal_eval(text) for name, text in rows}) == settings()


def test_no_setting_of_a_node_is_missing():
    """The table names each field of Config and TLS that has no table of its own."""
    names = set(attrs.fields_dict(trio_raft.Config)) - {"tls", "timeouts", "limits", "snapshots"}
    assert _first_column("settings", "Node") == names | {f"tls.{name}" for name in attrs.fields_dict(trio_raft.TLS)}


def test_serve_has_its_defaults():
    """The table has each setting that only `serve` has, or whose default differs there, with the default in force."""

    def read(flags):
        return serve_settings.read_settings(None, {}, flags, snapshots=SNAPSHOTS)

    rows = dict(re.findall(r"^\| `([\w.]+)` \| (\S+) \|", section("settings", "Settings of serve"), re.MULTILINE))
    plain, own = attrs.asdict(trio_raft.Snapshots()), attrs.asdict(SNAPSHOTS)
    thresholds = {f"snapshots.{name}" for name in own if own[name] != plain[name]}
    assert rows.keys() == {"node_id", "address", "tls", *serve_settings.DEFAULTS, *serve_settings.OWN, *thresholds}
    shown, default = read({name: text.strip("`") for name, text in rows.items() if text != "none"}), read({})
    assert attrs.evolve(shown, config=attrs.evolve(shown.config, address=default.config.address)) == default
    assert (default.config.tls, default.http) == (None, None)


@pytest.mark.parametrize(("page", "module"), [("clients", trio_raft), ("store", store)])
def test_no_error_is_missing(page, module):
    """The tables name exactly the public errors."""
    names = _public_subclasses(module, trio_raft.RaftError)
    assert _first_column(page, "Errors") == names - set(trio_raft.__all__ if module is store else ())


def _public_subclasses(module, base):
    return {name for name in module.__all__ if base in getattr(getattr(module, name), "__mro__", ())[1:]}


def _first_column(page, title):
    cells = re.findall(r"^\|([^|]+)", section(page, title), flags=re.MULTILINE)
    return set(re.findall(r"`([\w.]+)`", "".join(cells)))


async def test_first_program_runs(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Three nodes run the program of the tutorial as printed: each adds one, and a signal closes each."""
    main = _run_in_memory(counter_of_three(), monkeypatch)["main"]
    send, receive = trio.open_memory_channel[int](3)
    monkeypatch.setattr(trio, "open_signal_receiver", lambda *_: receive.clone())
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            for node_id in ("n1", "n2", "n3"):
                nursery.start_soon(main, node_id)
            await trio.sleep(10)
            for _ in range(3):
                await send.send(signal.SIGTERM)
    printed = capsys.readouterr().out.splitlines()
    assert sorted(printed[:3]) == [f"{node_id} runs and waits for a leader" for node_id in ("n1", "n2", "n3")]
    leads = [line for line in printed if line.endswith("is the leader")]
    assert len(leads) == 3
    assert len(set(leads)) == 1
    others = sorted(line for line in printed[3:] if line not in leads)
    assert others[:3] == [f"added 1: the counter is {total}" for total in (1, 2, 3)]
    assert [line[:6] for line in others[3:]] == ["read: "] * 3


async def test_events_example_runs(autojump_clock, monkeypatch, capsys):
    """The watcher prints the first leader."""
    async with _shown_program("clients", "Events", monkeypatch) as (names, nodes):
        with trio.move_on_after(5):
            await names["watch"](nodes[0])
        assert capsys.readouterr().out.endswith(f"the leader is {nodes[0].leader}\n")


async def test_join_example_runs(autojump_clock, monkeypatch):
    """A server with the shown settings becomes a voter."""
    async with (
        _shown_program("membership", "Changing the members", monkeypatch) as (names, nodes),
        trio_raft.open_node(names["config"], names["Counter"]()),
    ):
        await nodes[0].wait_leader()
        await nodes[0].add_member("n4", "127.0.0.1:7104")
        assert nodes[0].members["n4"].role == "voter"


async def test_removal_example_runs(raft_cluster, capsys):
    """The first run removes the member, and the second says that it is none."""
    [source] = blocks("membership", "Remove a member")
    code = compile(source, "membership", "exec", flags=PyCF_ALLOW_TOP_LEVEL_AWAIT)
    async with raft_cluster(store.StoreMachine) as cluster:
        await cluster.wait_leader()
        await eval(code, {"node": cluster.nodes["n1"]})
        assert capsys.readouterr().out == ""
        await eval(code, {"node": cluster.nodes["n1"]})
        assert capsys.readouterr().out == "n3 is no member. The members are n1 n2\n"


async def test_guard_of_the_leader_runs(raft_cluster):
    """Only the leader passes the guard that the changelog shows."""
    [source], send_invoices = blocks("../CHANGELOG", "0.2.0"), AsyncMock()
    code = compile(source, "CHANGELOG", "exec", flags=PyCF_ALLOW_TOP_LEVEL_AWAIT)
    async with raft_cluster(store.StoreMachine) as cluster:
        await cluster.wait_leader()
        for node in cluster.nodes.values():
            await eval(code, {"trio_raft": trio_raft, "node": node, "send_invoices": send_invoices})
    send_invoices.assert_awaited_once()


@asynccontextmanager
async def _shown_program(
    page: str, title: str, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[dict[str, object], list[trio_raft.Node[Any]]]]:
    """The names of the first program with the code of a section below it, and three nodes that run its machine."""
    [shown] = blocks(page, title)
    names = _run_in_memory(counter_of_three() + shown, monkeypatch)
    machine = names["Counter"]
    members = cast(dict[str, str], names["MEMBERS"])
    async with AsyncExitStack() as stack:
        nodes: list[trio_raft.Node[Any]] = []
        for node_id in members:
            config = trio_raft.Config(
                node_id=node_id, cluster_id="counter", members=members, data_directory=node_id, max_clients=1
            )
            nodes.append(await stack.enter_async_context(trio_raft.open_node(config, machine())))
        yield names, nodes


async def test_help_program_runs(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The program that help(trio_raft) shows runs as printed."""
    source = re.search(r"::\n\n(    import trio\n.*?)^\S", trio_raft.__doc__ or "", flags=re.DOTALL | re.MULTILINE)
    assert source is not None
    program, _, call = textwrap.dedent(source[1]).rstrip().rpartition("\n")
    assert call == "trio.run(main)"
    main = cast(Callable[[], Awaitable[None]], _run_in_memory(program, monkeypatch)["main"])
    await main()
    assert capsys.readouterr().out == "the counter is 1\n"


def _run_in_memory(program: str, monkeypatch: pytest.MonkeyPatch) -> dict[str, object]:
    """Run the definitions of a program, whose nodes then use simulated networks and clocks; returns its names."""
    network = MemoryNetwork()
    open_node = trio_raft.open_node

    def open_in_memory(config: trio_raft.Config, machine: trio_raft.StateMachine[Any, Any]) -> object:
        return open_node(
            config,
            machine,
            log_store=trio_raft.MemoryLogStore(),
            snapshot_store=trio_raft.MemorySnapshotStore(),
            transport=network.transport(config.node_id),
            environment=test_environment(int(config.node_id[1:])),
        )

    open_client = partial(trio_raft.open_client, transport=network.transport("client"), environment=test_environment(9))
    monkeypatch.setattr(trio_raft, "open_client", open_client)
    monkeypatch.setattr(trio_raft, "open_node", open_in_memory)
    names: dict[str, object] = {"__name__": "program"}
    exec(compile(program, "program", "exec"), names)
    return names


@pytest.mark.real_clock
@pytest.mark.slow
def test_kit_example_passes(tmp_path: Path) -> None:
    """The tutorial's tests pass, saved and run as it says."""
    [shown] = blocks("tutorial", "Test under faults")
    (tmp_path / "counter.py").write_text(counter_of_three())
    (tmp_path / "test_counter.py").write_text(shown)
    code, output = run_pytest(tmp_path, "test_counter.py")
    assert "2 passed" in output, output
    assert "warning" not in output, output
    assert code == 0


def test_toml_example_is_a_configuration(tmp_path: Path) -> None:
    """The settings file that the manual shows can be read."""
    shown = re.findall(r"```toml\n(.*?)```", (DOCS / "settings.md").read_text(), flags=re.DOTALL)[0]
    path = tmp_path / "n1.toml"
    path.write_text(shown)
    assert trio_raft.Config.from_toml(path).members["n2"] == "10.0.0.2:7101"  # type: ignore[index]
