"""The rules of docs/contributing/rules.md have tests.

A test names the rules it proves in its docstring: `(R2)` or `(S3, S4)`.
"""

import ast
import re
from pathlib import Path

TESTS = Path(__file__).parent


def rules_named_in(path):
    for node in ast.parse(path.read_bytes()).body:
        for test in node.body if isinstance(node, ast.ClassDef) else [node]:
            if isinstance(test, ast.FunctionDef | ast.AsyncFunctionDef) and test.name.startswith("test"):
                for group in re.findall(r"\(([A-Z]\d+(?:,\s+[A-Z]\d+)*)\)", ast.get_docstring(test) or ""):
                    yield from re.split(r",\s+", group)


def test_each_rule_has_a_test():
    """Each rule is stated once and named by a test, and no test names an unknown rule."""
    page = (TESTS.parent / "docs" / "contributing" / "rules.md").read_text(encoding="utf-8")
    stated = re.findall(r"^- \*\*([A-Z]\d+)\*\* ", page, flags=re.MULTILINE)
    tested = {rule for path in TESTS.rglob("test_*.py") for rule in rules_named_in(path)}
    assert set(stated) == tested
    assert len(stated) == len(tested) > 0
