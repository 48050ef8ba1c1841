"""The wheel decides whether a module is the program's own, and so whether a code hash covers it."""

import marshal
import runpy
import sys
from importlib.util import MAGIC_NUMBER
from pathlib import Path

import pytest

from tests.replicated.test_code_hashes import hashes_of

APP = """
import trio_raft
from rules.prices import price
from bundled.client import call

class App(trio_raft.Replicated):
    @trio_raft.command
    def sell(self) -> int:
        return price() + call() + 100
"""
OWN = {"pricing/__init__.py": "", "pricing/app.py": APP}
SECOND = {"rules/__init__.py": "", "rules/prices.py": "def price():\n    return 3\n"}
CLIENT = "def call():\n    return 50\n"
BUNDLED = {"bundled/__init__.py": "", "bundled/client.py": CLIENT}
EDITS = {"own": ("+ 100", "+ 101"), "second": ("return 3", "return 4"), "bundled": ("return 50", "return 51")}


def wheel(name, *packages):
    files = {path: source for each in packages for path, source in each.items()}
    return files | {f"{name}-1.0.dist-info/RECORD": "".join(f"{path},sha256=x,1\r\n" for path in files)}


def hashed(load, files, place):
    shop = "from pricing.app import App"
    return hashes_of(load(shop, files) if place == "target" else load(shop, libraries=files))


def counted(load, files, place="site-packages"):
    """The edits that change the command's hash."""
    before = hashed(load, files, place).methods["sell"]
    found = []
    for name, (old, new) in EDITS.items():
        edited = {path: each if isinstance(each, bytes) else each.replace(old, new) for path, each in files.items()}
        if hashed(load, edited, place).methods["sell"] != before:
            found.append(name)
    return " ".join(found)


@pytest.mark.parametrize("place", ["site-packages", "target"])
def test_a_second_package_counts_and_another_wheel_does_not(load, place):
    files = wheel("shop", OWN, SECOND) | wheel("library", BUNDLED)
    assert counted(load, files, place) == "own second"
    assert not hashed(load, files, place).left_out


def test_a_wheel_from_a_path_counts_outside_site_packages(load):
    files = OWN | wheel("second", SECOND) | {"second-1.0.dist-info/direct_url.json": "{}"} | wheel("library", BUNDLED)
    assert counted(load, files, "target") == "own second"


def test_without_a_record_only_the_classs_package_counts(load):
    assert counted(load, OWN | SECOND | BUNDLED) == "own"


def compiled(source):
    return MAGIC_NUMBER + bytes(12) + marshal.dumps(compile(source, "client.py", "exec"))


@pytest.mark.parametrize(
    "client",
    [
        {"bundled/client.py": CLIENT + "#" * 600_000},
        {"bundled/client.pyc": compiled(CLIENT)},
        {"bundled/client.py": CLIENT + 'T = "' + '\\"' * 1_100_000 + '"'},
    ],
    ids=["too large", "no source", "a text beyond the limit"],
)
def test_a_module_that_cannot_be_hashed_is_left_out_alone(load, client):
    files = wheel("shop", OWN, SECOND, {"bundled/__init__.py": ""}, client)
    assert counted(load, files) == "own second"
    assert hashed(load, files, "site-packages").left_out == ["bundled.client"]


def test_a_module_that_was_compiled_after_its_install_is_named_as_left_out(load):
    files = wheel("shop", OWN, SECOND, BUNDLED) | {"bundled/client.pyc": compiled(CLIENT)}
    del files["bundled/client.py"]
    assert hashed(load, files, "site-packages").left_out == ["bundled.client"]


def test_second_packages_that_are_too_large_together_are_all_left_out(load):
    padded = {path: source + "#" * 300_000 for path, source in (SECOND | BUNDLED).items()}
    files = wheel("shop", OWN, padded)
    assert counted(load, files) == "own"
    assert set(hashed(load, files, "site-packages").left_out) <= {"bundled", "rules"}
    assert hashed(load, files, "site-packages").left_out


@pytest.mark.soak
def test_a_large_table_in_a_second_package_counts(load):
    table = {"bundled/client.py": f"ROWS = {[1234567] * 70_000}\n\ndef call():\n    return 50 + ROWS[0]\n"}
    assert counted(load, wheel("shop", OWN, SECOND, BUNDLED | table)) == "own second bundled"


def test_what_builds_a_second_packages_global_does_not_count(load):
    """Such globals are settings, loggers and web applications, whose edits need no pause."""
    client = {"bundled/client.py": "def build():\n    return 50\n\nLOG = build()\n\ndef call():\n    return LOG\n"}
    assert counted(load, wheel("shop", OWN, SECOND, BUNDLED | client)) == "own second"


SCRIPT = """
import trio_raft
from rules import price

class App(trio_raft.Replicated):
    def rate(self):
        return 3

    @trio_raft.command
    def sell(self) -> int:
        return price(self)

def hashes():
    return App.__new__(App).__raft_declaration__.code_hashes

HASHES = hashes()
"""
HELPER = """
from typing import TYPE_CHECKING
if TYPE_CHECKING:
    from shop import App

def price(app: "App"):
    return app.rate()
"""


def test_a_script_has_the_hashes_of_its_import(load):
    load(SCRIPT, {"rules.py": HELPER})
    imported = sys.modules.pop("shop")
    assert imported.HASHES.methods
    assert runpy.run_path(imported.__file__, run_name="__main__")["HASHES"] == imported.HASHES


def test_so_has_a_script_of_a_wheel_behind_a_link(load, tmp_path):
    """Its package is unknown, and its path is not that of its imports."""
    script = {"pricing/app.py": SCRIPT.replace("from rules", "from pricing.helper")}
    helper = {"pricing/helper.py": "def price(app):\n    return 2"}
    load("from pricing.app import App", wheel("shop", OWN, script, helper))
    imported = sys.modules["pricing.app"]
    (tmp_path / "current").symlink_to(Path(imported.__file__).parents[1])
    assert runpy.run_path(f"{tmp_path}/current/pricing/app.py", run_name="__main__")["HASHES"] == imported.HASHES


INSTALLED_SCRIPT = SCRIPT.replace("from rules", "from pricing.helper")
BUILT_RATE = "def build():\n    return 2\nRATE = build()\ndef price(app):\n    return RATE\n"
BASE = """
import trio_raft

class Base(trio_raft.Replicated):
    @trio_raft.command
    def ping(self) -> None:
        pass
"""


def hashes_of_script(path):
    return runpy.run_path(str(path), run_name="__main__")["HASHES"]


@pytest.mark.parametrize("has_base", [False, True], ids=["one package", "a base in another package"])
def test_the_package_of_an_installed_script_is_no_second_package(load, tmp_path, has_base):
    """In a second package, the function that builds a global would not count."""
    script = INSTALLED_SCRIPT
    if has_base:
        script = script.replace("class App(trio_raft.Replicated)", "from rules import Base\nclass App(Base)")
    files = {"pricing/app.py": script, "pricing/helper.py": BUILT_RATE, "rules/__init__.py": BASE}
    load("from pricing.app import App", libraries=wheel("shop", OWN, files))
    imported = sys.modules["pricing.app"]
    file = Path(imported.__file__)
    (tmp_path / "link.py").symlink_to(file)
    (tmp_path / "current").symlink_to(file.parent)
    for path in file, tmp_path / "link.py", tmp_path / "current/app.py":
        assert hashes_of_script(path) == imported.HASHES


@pytest.mark.parametrize(
    "helper",
    [
        {"pricing/helper.py": BUILT_RATE + "#" * 2_200_000},
        {"pricing/helper/__init__.pyc": compiled(BUILT_RATE)},
    ],
    ids=["too large", "no source"],
)
def test_a_package_that_cannot_be_hashed_leaves_its_script_checked(load, helper):
    def hashes_with(rate):
        script = {"pricing/app.py": INSTALLED_SCRIPT.replace("price(self)", f"price(self) * {rate}")}
        load("from pricing.app import App", libraries=wheel("shop", OWN, script, helper))
        return hashes_of_script(sys.modules["pricing.app"].__file__)

    before = hashes_with(1)
    assert before.left_out == ["pricing"]
    assert before.methods["sell"] == hashes_with(1).methods["sell"] != hashes_with(2).methods["sell"]
