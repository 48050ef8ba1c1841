"""docs/status.md lists what the code reports."""

import ast
import re
from pathlib import Path

from tests.support.manual import section

ROOT = Path(__file__).parent.parent


def problems_in_the_code():
    """Each (code, effect)."""
    packages = ("_server/status", "_server/trust", "store/_host")
    for path in [path for package in packages for path in ROOT.glob(f"trio_raft/{package}/*.py")]:
        for call in ast.walk(ast.parse(path.read_bytes())):
            makes = isinstance(call, ast.Call) and ast.unparse(call.func) in ("Problem", "self._own")
            if makes and isinstance(call.args[0], ast.Constant):
                yield call.args[0].value, "notice" if "degrades=False" in ast.unparse(call) else "degrades"


def test_page_has_each_problem():
    lists = section("status", "Problems").split("These are only notices:")
    listed = [
        (code, effect)
        for effect, text in zip(("degrades", "notice"), lists, strict=True)
        for codes in re.findall(r"^- ([^:]*):", text, flags=re.MULTILINE)
        for code in re.findall(r"`(\w+)`", codes)
    ]
    assert sorted(listed) == sorted({*problems_in_the_code()} - {("joiner_waits", "degrades")})
