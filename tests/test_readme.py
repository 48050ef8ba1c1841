"""README, docs/operations.md and help(trio_raft) agree with the code: their programs run, their tables are complete."""

import re
import signal
import textwrap
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, cast

import attrs
import pytest
import trio.testing

import trio_raft
from tests.simulation.test_fixtures import run_pytest
from trio_raft._config import Snapshots, Timeouts
from trio_raft._errors import HandshakeRefused, ProtocolError, RaftError
from trio_raft.testing._world.environment import test_environment
from trio_raft.testing._world.network import MemoryNetwork

ROOT = Path(__file__).parent.parent
README = (ROOT / "README.md").read_text()
OPERATIONS = (ROOT / "docs" / "operations.md").read_text()


def test_timeouts_table_holds_every_timeout_with_its_default() -> None:
    """The table of timeouts has a row for each setting, in order, with the default that is in force."""
    assert _rows(_section("## Timeouts", OPERATIONS)) == list(attrs.asdict(Timeouts()).items())


def test_snapshots_table_holds_every_setting_with_its_default() -> None:
    """The table of snapshots has a row for each setting, in order, with the default that is in force."""
    assert _rows(_section("## Snapshots", OPERATIONS)) == list(attrs.asdict(Snapshots()).items())


def test_saved_counter_comes_back() -> None:
    """The two methods that the README shows save the counter of the first program, and restore it."""
    first, saved = re.findall(r"```python\n(.*?)```", README, flags=re.DOTALL)[:2]
    names: dict[str, Any] = {"__name__": "readme"}
    exec(compile(first.partition("async def work")[0] + saved, "README.md", "exec"), names)
    counter, other = names["SavedCounter"](), names["SavedCounter"]()
    counter.value = 42
    state = trio_raft.SavedState(trio_raft.LogIndex(1), trio_raft.Term(1), 1, iter(counter.snapshot()))
    other.restore(state)
    assert other.value == 42


def _section(title: str, page: str = README) -> str:
    begin = page.index(title + "\n")
    return page[begin : page.index("\n## ", begin)]


def _rows(section: str) -> list[tuple[str, float]]:
    rows = re.findall(r"^\| `(\w+)` \| ([\d.]+) \|", section, flags=re.MULTILINE)
    return [(name, float(value)) for name, value in rows]


def test_errors_table_names_every_public_error() -> None:
    """The table of errors names each error that a caller can meet."""
    section = _section("## When something goes wrong")
    # These two are between servers: a caller sees them only as events.  The simulation kit has errors of its own.
    named = {error for error in _subclasses(RaftError) if error.__module__ == RaftError.__module__}
    public = named - {ProtocolError, HandshakeRefused}
    assert {error.__name__ for error in public if f"`{error.__name__}`" not in section} == set()


def _subclasses(error: type[RaftError]) -> list[type[RaftError]]:
    return [found for child in error.__subclasses__() for found in (child, *_subclasses(child))]


async def test_first_program_runs(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Three nodes run the first program of the README as printed: the leader adds one, and a signal closes each."""
    source = re.search(r"```python\n(.*?)```", README, flags=re.DOTALL)
    assert source is not None
    # The test of the README imports this program, so importing it must not start a node.
    assert source[1].endswith('\nif __name__ == "__main__":\n    trio.run(main, sys.argv[1])\n')
    main = cast(Callable[[str], Awaitable[None]], _run_in_memory(source[1], monkeypatch)["main"])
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


async def test_transfer_example_runs(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The function that hands over runs as printed, on the first program's state machine (T1)."""
    async with _shown_program("## Planned restarts", monkeypatch) as (names, nodes):
        prepare = cast(Callable[[object], Awaitable[None]], names["prepare_maintenance"])
        leader = await nodes[0].wait_leader()
        for node in nodes:
            assert await node.wait_leader() == leader
        [old] = [node for node in nodes if node.node_id == leader]
        await prepare(old)
        assert capsys.readouterr().out == f"{old.leader} leads now\n"
        assert old.leader != leader


async def test_job_example_runs(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The job that the README shows runs on one of three nodes, once a day."""
    async with _shown_program("## Jobs that only one server runs", monkeypatch) as (names, nodes):
        work = cast(Callable[[object], Awaitable[None]], names["work"])
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(work, node)
            await trio.sleep(60)
            nursery.cancel_scope.cancel()
    assert re.fullmatch(r"cleaning up with token \(1, \d+\)\n", capsys.readouterr().out)


async def test_client_example_runs(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The client that the README shows adds to the counter of three nodes, and asks for its value."""
    async with _shown_program("## Programs outside the cluster", monkeypatch) as (names, _):
        await cast(Callable[[], Awaitable[None]], names["use_counter"])()
    assert capsys.readouterr().out == "added 1: the counter is 1\nasked: 1\n"


async def test_key_example_runs(autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """The function with a key adds once, although it runs twice."""
    async with _shown_program("## Repeat a command after your program restarts", monkeypatch) as (names, nodes):
        await nodes[0].wait_leader()
        saved: dict[str, str] = {}
        for _ in range(2):
            async with nodes[0].session() as session:
                await cast(Callable[..., Awaitable[None]], names["add_despite_crashes"])(session, saved)
        assert saved["result"] == "1"
        assert await nodes[0].read(lambda counter: counter.value) == 1


@asynccontextmanager
async def _shown_program(
    title: str, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[tuple[dict[str, object], list[trio_raft.Node[Any]]]]:
    """The names of the first program with the code of a section below it, and three nodes that run its machine."""
    [shown] = re.findall(r"```python\n(.*?)```", _section(title), flags=re.DOTALL)
    program = re.findall(r"```python\n(.*?)```", README, flags=re.DOTALL)[0]
    names = _run_in_memory(f"{program}\n{shown}", monkeypatch)
    machine = cast(Callable[[], trio_raft.StateMachine[object, int]], names.get("PublicCounter", names["Counter"]))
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
            transport=network.transport(config.node_id),
            environment=test_environment(int(config.node_id[1:])),
        )

    open_client = partial(trio_raft.open_client, transport=network.transport("client"), environment=test_environment(9))
    monkeypatch.setattr(trio_raft, "open_client", open_client)
    monkeypatch.setattr(trio_raft, "open_node", open_in_memory)
    names: dict[str, object] = {"__name__": "program"}
    exec(compile(program, "program", "exec"), names)
    return names


def test_kit_example_passes(tmp_path: Path) -> None:
    """The README's tests pass with the README's own first program, saved and run as the README says."""
    programs = re.findall(r"```python\n(.*?)```", README, flags=re.DOTALL)
    machine, shown = re.findall(r"```python\n(.*?)```", _section("## Test your own program"), flags=re.DOTALL)
    (tmp_path / "counter.py").write_text(programs[0])
    (tmp_path / "test_machine.py").write_text(machine)
    (tmp_path / "test_counter.py").write_text(shown)
    code, output = run_pytest(tmp_path, "test_machine.py", "test_counter.py")
    assert "2 passed" in output, output
    assert "warning" not in output, output
    assert code == 0
    assert shown == (ROOT / "examples" / "test_counter.py").read_text()
    assert machine in (ROOT / "docs" / "testing.md").read_text()


def test_toml_example_is_a_configuration(tmp_path: Path) -> None:
    """The settings file that the README shows can be read."""
    shown = re.findall(r"```toml\n(.*?)```", README, flags=re.DOTALL)[0]
    path = tmp_path / "n1.toml"
    path.write_text(shown)
    assert trio_raft.Config.from_toml(path).members["n2"] == "10.0.0.2:7101"  # type: ignore[index]
