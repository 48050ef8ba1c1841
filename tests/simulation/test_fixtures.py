"""The pytest plugin as users see it: in a separate pytest process, outside of this project."""

import importlib.metadata
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import trio_raft.testing
from tests.simulation.simulated import Counter
from tests.support.extent import extent
from trio_raft.testing import running_cluster

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples" / "test_counter.py"
PLUGIN = "trio_raft.testing._pytest"

MACHINE = """
import pytest, trio, trio_raft

class Counter(trio_raft.StateMachine[int, int]):
    total = 0

    def apply(self, entry):
        self.total += entry.command
        return self.total
"""


def run_pytest(directory: Path, *arguments: str | Path, source: str = "") -> tuple[int, str]:
    """Run pytest in that directory, on a module with this source if there is one.  Returns (exit code, output)."""
    if source:
        (directory / "test_module.py").write_text(MACHINE + source)
    # An installed package is found by pytest itself; otherwise load the plugin by name.
    load = [] if is_installed() else ["-p", PLUGIN]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *load, *map(str, arguments)]
    (directory / "pytest.ini").write_text("[pytest]\n")
    result = subprocess.run(
        command,
        cwd=directory,
        env={"PYTHONPATH": str(ROOT), "PATH": ""},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    return result.returncode, result.stdout + result.stderr


def is_installed() -> bool:
    return any(point.name == PLUGIN for point in importlib.metadata.entry_points(group="pytest11"))


@pytest.mark.real_clock
def test_other_tests_do_not_load_the_library(tmp_path):
    """pytest finds the installed plugin, and imports none of the library for a test without a cluster."""
    if not is_installed():
        pytest.skip("trio_raft is not installed")
    (tmp_path / "test_other.py").write_text("import sys\ndef test(raft_seed): assert 'trio_raft' not in sys.modules")
    code, output = run_pytest(tmp_path)
    assert code == 0, output


@pytest.mark.real_clock
@pytest.mark.parametrize("options", extent([("--disable-plugin-autoload",)], [(), ("--disable-plugin-autoload",)]))
def test_plugin_by_name(tmp_path, options):
    """The plugin can be named with -p, whether or not pytest finds it too."""
    source = "def test(raft_seed): assert raft_seed == 7"
    code, output = run_pytest(tmp_path, *options, "-p", PLUGIN, "--raft-seed=7", source=source)
    assert code == 0, output


@pytest.mark.soak
@pytest.mark.real_clock
def test_examples_pass(tmp_path: Path) -> None:
    """The example passes with plain pytest in any directory, and has less than 20 lines; the example in the
    documentation of ``trio_raft.testing`` passes as it is.
    """
    for example in (EXAMPLE, EXAMPLE.with_name("counter.py")):
        (tmp_path / example.name).write_bytes(example.read_bytes())
    lines = (trio_raft.testing.__doc__ or "").splitlines()
    first = lines.index("    import trio_raft")
    last = next(place for place, line in enumerate(lines) if line.startswith("``raft_cluster`` is"))
    (tmp_path / "test_head.py").write_text(textwrap.dedent("\n".join(lines[first:last])))
    code, output = run_pytest(tmp_path, EXAMPLE.name, "test_head.py")
    assert "2 passed" in output, output
    assert code == 0
    assert len(EXAMPLE.read_text(encoding="utf-8").splitlines()) < 20


@pytest.mark.soak
@pytest.mark.real_clock
def test_failure_says_how_to_repeat_it(tmp_path: Path) -> None:
    """A failed test prints the seed and the command that repeats it."""
    code, output = run_pytest(
        tmp_path,
        "--raft-seed",
        "12",
        source="""
async def test_wrong(raft_cluster):
    async with raft_cluster(Counter) as cluster:
        assert await cluster.client().propose(2) == 3
""",
    )
    assert code == 1, output
    assert "assert 2 == 3" in output
    assert "simulated cluster, seed 12; the last lines of its trace:" in output
    assert "To repeat it: pytest test_module.py::test_wrong --raft-seed 12" in output


@pytest.mark.real_clock
@pytest.mark.soak
def test_fixtures(tmp_path: Path) -> None:
    """The fixture works with and without a clock fixture, with each parametrized seed, and passes on settings; naming
    the plugin in a conftest.py as well does no harm.
    """
    (tmp_path / "conftest.py").write_text(f"pytest_plugins = ['{PLUGIN}']\n")
    code, output = run_pytest(
        tmp_path,
        source="""
@pytest.mark.parametrize("raft_seed", range(3))
async def test_seeds(raft_cluster, raft_seed):
    async with raft_cluster(Counter, size=1) as cluster:
        assert (cluster.seed, cluster.ids) == (raft_seed, ("n1",))
        await trio.sleep(500.0)

async def test_clock(raft_cluster, autojump_clock):
    async with raft_cluster(Counter) as cluster:
        await cluster.wait_leader()
        assert trio.current_time() == autojump_clock.current_time()

@pytest.mark.trio
async def test_marked(raft_cluster):
    async with raft_cluster(Counter) as cluster:
        assert cluster.seed == 0

def test_other():
    pass
""",
    )
    assert "6 passed" in output, output
    assert code == 0


@pytest.mark.real_clock
@pytest.mark.soak
def test_runs_repeat(tmp_path: Path) -> None:
    """The same seed gives the same run under different hash seeds; another seed gives another run."""
    source = """
@pytest.mark.parametrize("raft_seed", [1, 2])
async def test_print(raft_cluster):
    async with raft_cluster(Counter) as cluster:
        client = cluster.client()
        for number in range(5):
            await client.propose(number)
        await cluster.crash(cluster.leader().node_id)
    print("digest", cluster.trace.digest())
"""
    first, again = (
        [word for word in run_pytest(tmp_path, "-s", source=source)[1].split() if len(word) == 64] for _ in range(2)
    )
    assert first == again
    assert len(set(first)) == 2


@pytest.mark.real_clock
@pytest.mark.soak
def test_without_pytest_trio(tmp_path: Path) -> None:
    """Without pytest-trio the fixture says what to install."""
    code, output = run_pytest(
        tmp_path,
        "-p",
        "no:trio",
        source="""
async def test_alone(raft_cluster):
    async with raft_cluster(Counter) as cluster:
        pass
""",
    )
    assert code == 1
    assert "raft_cluster needs the extra 'test', or just: pip install pytest-trio" in output


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("name", ["snapshots", "timeouts"])
async def test_setting_as_an_argument(raft_cluster: trio_raft.testing.StartCluster, name: str) -> None:
    """A setting that is passed as an argument raises an error that says where it belongs."""
    told = re.escape(
        f"raft_cluster() takes no argument '{name}'; it is a setting: raft_cluster(machine, ClusterSettings("
    )
    with pytest.raises(TypeError, match=told):
        raft_cluster(Counter, **{name: None})
    with pytest.raises(
        TypeError, match=r"^running_cluster\(\) takes no argument '.*'; it is a setting: running_cluster"
    ):
        async with running_cluster(Counter, **{name: None}):  # type: ignore[arg-type]
            pass


async def test_argument_that_nobody_knows(raft_cluster: trio_raft.testing.StartCluster) -> None:
    """An unknown argument raises an error that lists the settings, and a seed one that says where seeds come from."""
    with pytest.raises(TypeError, match=r"takes no argument 'sise'; the settings are in ClusterSettings: size"):
        raft_cluster(Counter, sise=3)  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="takes no seed: use --raft-seed, or parametrize raft_seed"):
        raft_cluster(Counter, seed=3)  # type: ignore[call-arg]
