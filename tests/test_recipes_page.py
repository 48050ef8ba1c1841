"""The pages of recipes print the files in examples/.  processes/test_recipes.py and test_job_recipes.py run them."""

import re

from tests.support.manual import DOCS

EXAMPLES = DOCS.parent / "examples"


def test_the_page_prints_each_file_without_its_docstring():
    page = "".join((DOCS / name).read_text(encoding="utf-8") for name in ("recipes.md", "job-recipes.md"))
    shown = re.findall(r"\(\.\./examples/(\S+)\):\n\n```python\n(.*?)```", page, flags=re.DOTALL)
    only_linked = {EXAMPLES / "recipes" / "shop" / name for name in ("settings.py", "tests.py")}
    files = {EXAMPLES / "fastapi_store.py", *EXAMPLES.glob("recipes/**/[!_]*.py")} - only_linked
    assert len(shown) == page.count("```python")
    assert {EXAMPLES / name: code for name, code in shown} == {
        file: file.read_text(encoding="utf-8").split('"""\n\n', 1)[1] for file in files
    }


def test_django_needs_few_lines_that_are_not_the_applications_own():
    """Imports count.  Blank lines and the modules' docstrings do not."""
    shop = EXAMPLES / "recipes" / "shop"
    glue = "".join(
        (shop / name).read_text(encoding="utf-8").split('"""\n\n', 1)[1] for name in ("glue.py", "worker.py")
    )
    assert len([line for line in glue.splitlines() if line]) <= 25
    for file in shop.glob("*.py"):
        assert not re.search(r"\b(while|threading|sleep\()", file.read_text(encoding="utf-8")), file
