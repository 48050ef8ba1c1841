"""A large table is hashed without its syntax tree, and still counts as the code that it is."""

import ast
import decimal
import sys
import tracemalloc

import pytest

from tests.replicated.test_code_hashes import hashes_of
from trio_raft._state.large_tables import without_tables
from trio_raft._state.modules import imported_from

SHOP = """
import trio_raft
import rules

class App(trio_raft.Replicated):
    @trio_raft.command
    def sell(self, code: int) -> None:
        rules.fee(code)
"""

RULES = '''
"""Zones (by code."""
from decimal import Decimal

BASE = 7
SUFFIX = "!"
UNUSED = 1

class Zone:
    def __init__(self, name, *, UNUSED=0):
        self.name = name

    def loud(self):
        return self.name.upper()

{table}

def fee(code):
    return Zones.ALL if "Zones" in globals() else ZONES
'''

ROWS = "".join(f"    {number}: ('NY #{number}]', Decimal('1.5'), None),\n" for number in range(1000))
LAST = """    -1: [BASE, (1,), f"{SUFFIX}", Zone("it's", UNUSED=2).loud()],  # The end }\n"""
TABLES = {
    "a dict": f"ZONES = {{\n{ROWS}{LAST}}}",
    "in a call": f"ZONES: dict[int, tuple] = dict({{\n{ROWS}{LAST}}})",
    "in a class": f"class Zones:\n    ALL = {{\n{ROWS}{LAST}}}",
}


def peak_of(function):
    tracemalloc.start()
    try:
        function()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def hash_with(load, table, old="", new=""):
    source = RULES.format(table=table)
    assert old in source
    found = hashes_of(load(SHOP, {"rules.py": source.replace(old, new).encode()}))
    return found.methods["sell"]


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("table", TABLES.values(), ids=TABLES)
def test_a_large_table_takes_a_fraction_of_its_trees_memory(load, table):
    source = RULES.format(table=table.replace(ROWS, ROWS * 4))
    cls = load(SHOP, {"rules.py": source})
    assert 4 * peak_of(lambda: hashes_of(cls)) < peak_of(lambda: ast.parse(source))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("NY #500]", "NY  #500]"),
        ("    500:", "    5000:"),
        ("it's", "its"),
        ("(1,)", "(1)"),
        ("(1,)", "(\n1\n)"),
        ("UNUSED=2", "UNUSED=3"),
        ("BASE = 7", "BASE = 8"),
        ('SUFFIX = "!"', 'SUFFIX = "?"'),
        ("upper()", "lower()"),
    ],
)
def test_an_edit_of_a_table_or_of_what_it_names_counts(load, old, new):
    assert hash_with(load, TABLES["a dict"], old, new) != hash_with(load, TABLES["a dict"])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("# The end }", ""),
        ("'1.5'", '"1.5"'),
        ("\n", "\r\n"),
        (", None),", ",\n        None,  # No tax\n    ),"),
        ("loud()],", "loud()]"),
        ("(1,)", "(\n1,\n)"),
        ("'1.5')", "'1.5',\n)"),
        ("UNUSED=2", "UNUSED = 2"),
        ("UNUSED = 1", "UNUSED = 2"),
    ],
)
def test_the_formatting_of_a_table_does_not_count(load, old, new):
    assert hash_with(load, TABLES["a dict"], old, new) == hash_with(load, TABLES["a dict"])


def test_a_tables_hash_is_the_same_on_every_python(load):
    assert tuple(hash_with(load, TABLES["a dict"])) == (109529406106267, 0)


@pytest.mark.parametrize("quote", ['"', "'", '"""', "'''"])
def test_a_long_text_takes_no_memory_for_its_escapes(quote):
    source = f"TEXT = {quote}".encode() + b"\\n(" * 100_000 + f"{quote}\nZONES = {{{ROWS}}}".encode()
    assert peak_of(lambda: without_tables(source)) < 10 * len(source)
    assert without_tables(source).endswith(b", Decimal}")


def test_a_long_list_of_parameters_is_no_table(load):
    parameters = ", ".join(f"p{number}=1" for number in range(4000))
    table = f"def ZONES({parameters}): pass"
    assert hash_with(load, table, "p77=1", "p77=2") != hash_with(load, table)


def test_the_memory_for_a_table_of_statements_is_linear(load):
    """Each of these statements defines the table, and also uses it."""

    def peak_with(count):
        table = "ZONES = {}\n" + "".join(f"ZONES[{number}] = 1\n" for number in range(count))
        cls = load(SHOP, {"rules.py": RULES.format(table=table)})
        return peak_of(lambda: hashes_of(cls))

    assert peak_with(800) < 6 * peak_with(200)


@pytest.mark.gate_cases(1)
@pytest.mark.parametrize("end", ["", "import math"], ids=["imports first", "a late import"])
def test_the_search_for_a_modules_imports_parses_no_table(load, end):
    source = f"from decimal import Decimal\nZONES = {{\n{ROWS * 4}}}\ndef fee(code): pass\n{end}"
    load(SHOP, {"rules.py": source})
    rules = sys.modules["rules"]
    assert 4 * peak_of(lambda: imported_from(rules)) < peak_of(lambda: ast.parse(source))
    assert imported_from(rules) == [decimal]


def test_the_search_for_a_modules_imports_scans_no_text_without_its_end(load):
    """A cut at ``@media`` would leave this text open.  Its scan would take hours, and so fail by the tests' limit."""
    text = '\\"' * 300_000
    load(SHOP, {"rules.py": f'from decimal import Decimal\nPAGE = """{text}\n@media print\n"""\ndef fee(code): pass'})
    assert imported_from(sys.modules["rules"]) == [decimal]
