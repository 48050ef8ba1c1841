"""The manual links each recipe in examples/.  processes/test_recipes.py and test_job_recipes.py run them."""

import re

from tests.support.manual import EXAMPLES, section


def test_the_manual_links_each_recipe():
    text = section("examples", "Recipes") + section("database-tools", "Load a CSV file")
    linked = {EXAMPLES / name for name in re.findall(r"\(\.\./examples/(\S+?\.py)\)", text)}
    recipes = {file for file in EXAMPLES.glob("recipes/**/*.py") if file.parent.name != "shop"}
    assert linked == recipes | {EXAMPLES / "fastapi_store.py", EXAMPLES / "recipes" / "shop" / "__init__.py"}


def test_django_needs_few_lines_that_are_not_the_applications_own():
    """Imports count.  Blank lines and the modules' docstrings do not."""
    shop = EXAMPLES / "recipes" / "shop"
    glue = "".join(
        (shop / name).read_text(encoding="utf-8").split('"""\n\n', 1)[1] for name in ("glue.py", "worker.py")
    )
    assert len([line for line in glue.splitlines() if line]) <= 25
    for file in shop.glob("*.py"):
        assert not re.search(r"\b(while|threading|sleep\()", file.read_text(encoding="utf-8")), file
