"""The page of recipes quotes the files in examples/.  processes/test_recipes.py and test_job_recipes.py run them."""

import re

from tests.support.manual import DOCS, blocks, section

EXAMPLES = DOCS.parent / "examples"
PAGE = (DOCS / "recipes.md").read_text(encoding="utf-8")


def linked_files(text):
    return {EXAMPLES / name for name in re.findall(r"\(\.\./examples/(\S+\.py)\)", text)}


def test_the_page_links_each_file():
    linked = linked_files(PAGE + section("database-tools", "Load a CSV file"))
    assert linked >= {EXAMPLES / "fastapi_store.py", *EXAMPLES.glob("recipes/**/[!_]*.py")}


def test_each_excerpt_is_part_of_a_file_that_its_recipe_links():
    shown = [(title, code) for title in re.findall(r"\n## (.*)", PAGE) for code in blocks("recipes", title)]
    assert len(shown) == PAGE.count("```python") > 0
    for title, code in shown:
        assert any(code in file.read_text(encoding="utf-8") for file in linked_files(section("recipes", title))), title


def test_django_needs_few_lines_that_are_not_the_applications_own():
    """Imports count.  Blank lines and the modules' docstrings do not."""
    shop = EXAMPLES / "recipes" / "shop"
    glue = "".join(
        (shop / name).read_text(encoding="utf-8").split('"""\n\n', 1)[1] for name in ("glue.py", "worker.py")
    )
    assert len([line for line in glue.splitlines() if line]) <= 25
    for file in shop.glob("*.py"):
        assert not re.search(r"\b(while|threading|sleep\()", file.read_text(encoding="utf-8")), file
