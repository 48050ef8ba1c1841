"""Python's switch interval belongs to the process, so each test is a program."""

import pytest

import trio_raft
from tests.sync.test_programs import run

__all__ = ["run"]

START = """
import asyncio, attrs, os, pathlib, sys, trio, warnings
import trio_raft.aio, trio_raft.sync
from tests.aio.support import Board, config_of

def config(name="n1", **settings):
    return attrs.evolve(config_of(pathlib.Path(sys.argv[1]), sys.argv[2], name), listen="127.0.0.1:0", **settings)

def node(name="n1", **settings):
    return trio_raft.sync.open_node(config(name, **settings), Board())

def show():
    print(round(sys.getswitchinterval() * 1e6), flush=True)
"""


def microseconds(result):
    assert result.returncode == 0, result.stderr
    return [int(line) for line in result.stdout.split()]


def test_interval_is_lower_while_a_node_of_any_style_is_open(run):
    program = """
async def use(style):
    async with style.open_node(config(), Board()):
        show()

with node():
    show()
show()
trio.run(use, trio_raft)
show()
asyncio.run(use(trio_raft.aio))
show()
"""
    assert microseconds(run(START, program)) == [250, 5000] * 3


def test_interval_is_the_lowest_of_the_open_nodes(run):
    program = """
none = node("n1", switch_interval=0)
show()
longer = node("n2", switch_interval="1ms")
usual = node("n3")
show()
usual.close()
show()
longer.close()
show()
"""
    assert microseconds(run(START, program)) == [5000, 250, 1000, 5000]


def test_interval_of_the_program_stays_whenever_it_was_set(run):
    program = """
sys.setswitchinterval(0.00025)
with node():
    show()
show()
sys.setswitchinterval(0.005)
with node():
    sys.setswitchinterval(0.02)
    with node("n2"):
        show()
show()
sys.setswitchinterval(0.00025)
with node():
    pass
show()
"""
    assert microseconds(run(START, program)) == [250, 250, 20_000, 20_000, 250]


def test_default_returns_in_a_forked_child_and_after_an_error(run):
    program = """
warnings.simplefilter("ignore", DeprecationWarning)
try:
    with node():
        if os.fork() == 0:
            show()
            os._exit(0)
        os.wait()
        show()
        raise KeyError
except KeyError:
    show()
"""
    assert microseconds(run(START, program)) == [5000, 250, 5000]


@pytest.mark.parametrize("value", [100, 0.006, 1e-7, -1, True, None, "soon", float("nan")])
def test_interval_in_another_unit_is_refused(value):
    with pytest.raises(trio_raft.ConfigurationError, match=r"switch_interval.*0\.00001 to 0\.005 seconds"):
        trio_raft.Config(node_id="a", cluster_id="c", members={"a": "b:1"}, data_directory="d", switch_interval=value)
