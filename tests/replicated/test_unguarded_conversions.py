"""A ``switch_version`` that would convert the state again at each later version is refused at the start."""

import textwrap

import pytest

import trio_raft
from tests.replicated.test_evolution import files_in
from trio_raft.testing import NodeFailed, check_machine

CONVERT = "self.amounts[0] *= 100"
GUARD = "self.state_version < 2 <= entry.version"


def till(body, version=3):
    return f"""
import logging, trio_raft
import warnings
CENTS = 2
def announce(text):
    logging.getLogger("till").log(logging.DEBUG, text)
def scale(amounts):
    amounts[0] *= 100
class Item:
    def validate(self):
        assert self.price
    def upgrade(self):
        raise NotImplementedError
def discounted():
    class Discounted(Item):
        def upgrade(self):
            self.price *= 100
            return True
    return [Discounted]
KINDS = discounted()
class Base(trio_raft.Replicated):
    amounts: list[int] = [5]
    @trio_raft.command
    def first(self) -> int:
        return self.amounts[0]
    def convert(self, entry=None):
        if entry is None or {GUARD}:
            {CONVERT}
    def convert_always(self, entry):
        {CONVERT}
    def convert_once(self):
        if self.state_version < 2 <= self.entry.version:
            {CONVERT}
    def crosses(self, version):
        return self.state_version < version <= self.entry.version
    def require_positive(self):
        total = 0
        seen = set()
        for amount in self.amounts:
            total += amount
            seen.add(amount)
        self.require(all(each > 0 for each in seen) and total >= self.first())
    @staticmethod
    def require(holds):
        if not holds:
            raise ValueError
    def count_upgrades(self):
        logging.info(sum(item.upgrade() for item in self.amounts))
    def drop_last(self):
        assert self.amounts.pop()
    def convert_alias(self):
        amounts = self.amounts
        amounts += [1]
    def check_and_convert(self):
        self.require_positive()
        return self.convert()
    def delegate(self):
        return self.amounts.__imul__(2)
    def info(self, text):
        self.amounts.append(len(text))
class App(Base):
    state_version = {version}
    def switch_version(self, entry):
{textwrap.indent(body, " " * 8)}
"""


@pytest.mark.parametrize(
    "body",
    [
        f"{CONVERT}  # here",
        "self.convert()  # here",
        "return self.convert()  # here",
        "self.delegate()  # here",
        "self.drop_last()  # here",
        "self.count_upgrades()  # here",
        "for item in self.amounts:\n  item.upgrade()  # here",
        "self.convert_alias()  # here",
        "self.check_and_convert()  # here",
        "self.info('switched')  # here",
        "scale(self.amounts)  # here",
        "self.journal.log('switched')  # here",
        "self.db.execute('update amounts set cents = 100 * cents')  # here",
        "self.convert_always(entry)  # here",
        f"version = entry.version\nif version >= 2:\n  {CONVERT}  # here",
        f"if self.entry.version >= 2:\n  {CONVERT}  # here",
        f"def is_due():\n  return self.amounts\nif is_due():\n  {CONVERT}  # here",
        "self.amounts[0] += int(entry.time)  # here",
        f"if self.amounts:\n  {CONVERT}  # here",
        f"if entry.version >= 2:\n  {CONVERT}  # here",
        f"if 1 < entry.version and self.amounts:\n  {CONVERT}  # here",
        f"if entry.version >= CENTS:\n  {CONVERT}  # here",
        f"if self.amounts or {GUARD}:\n  {CONVERT}  # here",
        f"if entry.version < 2:\n  return\n{CONVERT}  # here",
        f"if entry.version == 1:\n  pass\nelse:\n  {CONVERT}  # here",
        f"if {GUARD}:\n  {CONVERT}\nself.amounts.append(0)  # here",
        f"for _ in [1]:\n  logging.info('%d', entry.version)\n  {CONVERT}  # here",
        f"try:\n  assert entry.version\n  {CONVERT}  # here\nfinally:\n  pass",
    ],
)
def test_the_refusal_names_the_line(load, body):
    source = till(body)
    line = source[: source.index("# here")].count("\n") + 1
    app = load(source)
    with pytest.raises(trio_raft.ConfigurationError, match=rf"line {line} of App\.switch_version would run again"):
        check_machine(app, [app.first()])


@pytest.mark.parametrize(
    "body",
    [
        f'"""Cents."""\nlogging.info("switch")\nfirst = self.amounts[0]\nif {GUARD}:\n  self.amounts = [100 * first]',
        f"if self.state_version < CENTS:\n  {CONVERT}",
        f"if self.state_version >= 2:\n  return\n{CONVERT}",
        f"if not {GUARD}:\n  return\n{CONVERT}",
        f"if self.amounts and {GUARD}:\n  {CONVERT}",
        f"if entry.version == 3:\n  {CONVERT}",
        f"old, new = self.state_version, entry.version\nif old < 2 <= new:\n  {CONVERT}",
        "for version in range(self.state_version, entry.version):\n  self.amounts[0] *= 10",
        f"match entry.version:\n  case 3:\n    {CONVERT}",
        f"if not self.amounts:\n  raise ValueError\nfor _ in [1]:\n  if {GUARD}:\n    {CONVERT}",
        "super().switch_version(entry)\nself.convert(entry)",
        "self.convert_once()",
        "self.convert_once()\nfor item in self.amounts[1:]:\n  item.validate()\nBase.require_positive(self)",
        "self.convert_once()\nlogging.getLogger().log(level=0, msg='switched')",
        "self.convert_once()\nself.require_positive()\nself.require(self.amounts)",
        "self.convert_once()\nannounce('switched')\nlogging.log(0, 'switched')",
        "self.convert_once()\nif not self.amounts:\n  logging.exception('')\n  warnings.warn('')",
        f"if self.crosses(2):\n  {CONVERT}",
        f"def crosses(version):\n  return self.state_version < version <= entry.version\nif crosses(2):\n  {CONVERT}",
        f"if (old := self.state_version) > 9:\n  pass\nif old < 2:\n  {CONVERT}",
        f"if {GUARD}:\n  pass\nelse:\n  return\n{CONVERT}",
        f"first, factor = 0, 100\nif {GUARD}:\n  self.amounts[first] *= factor",
        f"self.amounts.append(entry.version)\nif self.state_version < entry.version:\n  {CONVERT}",
    ],
)
async def test_a_guarded_conversion_runs(load, raft_cluster, body):
    app = load(till(body))
    async with raft_cluster(app, size=1) as cluster:
        assert await cluster.client().propose(app.first()) == 500


@pytest.mark.real_clock
async def test_a_refused_deploy_leaves_the_data_for_the_guarded_class(load, one_node, config):
    """Version 2 has a single switch, so it needs no guard."""
    app = load(till(CONVERT, version=2))
    async with one_node(app()) as node:
        assert await node.propose(app.first()) == 500
    before = files_in(config.data_directory)
    with pytest.raises(trio_raft.ConfigurationError, match=r"if self\.state_version < N <= entry\.version"):
        async with one_node(load(till(CONVERT))()):
            pytest.fail("it has started")
    assert files_in(config.data_directory) == before
    app = load(till(f"if {GUARD}:\n  {CONVERT}"))
    async with one_node(app()) as node:
        await node.migrate()
        assert (await node.propose(app.first()), node.machine.state_version) == (500, 3)


async def test_the_hook_of_a_base_counts_only_if_it_is_called(load, raft_cluster):
    base = load(till(CONVERT, version=2))

    class Calling(base):
        state_version = 3

        def switch_version(self, entry):
            super().switch_version(entry)

    class Replacing(Calling):
        def switch_version(self, entry): ...

    with pytest.raises(NodeFailed, match=r"of App\.switch_version would run again"):
        async with raft_cluster(Calling):
            pytest.fail("it has started")
    async with raft_cluster(Replacing, size=1) as cluster:
        assert await cluster.client().propose(base.first()) == 5
