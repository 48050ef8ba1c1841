"""Reads the pages of the manual, so that tests run their examples as printed."""

import ast
import re
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
EXAMPLES = DOCS.parent / "examples"


def section(page, title):
    """The text under a second-level heading."""
    _, rest = (DOCS / f"{page}.md").read_text(encoding="utf-8").split(f"\n## {title}\n")
    return rest.partition("\n## ")[0]


def subsection(page, title):
    """The text under a third-level heading."""
    _, rest = (DOCS / f"{page}.md").read_text(encoding="utf-8").split(f"\n### {title}\n")
    return rest.partition("\n##")[0]


def blocks(page, title, language="python"):
    """The code blocks of a section."""
    return re.findall(rf"```{language}\n(.*?)```", section(page, title), flags=re.DOTALL)


def counter_of_three():
    """The tutorial's program, with the line that its second step changes."""
    [program], [members] = blocks("tutorial", "One node"), blocks("tutorial", "Three nodes")
    return re.sub(r"^MEMBERS = .*\n", members, program, flags=re.MULTILINE)


def opening(page, language="python"):
    """The first code block of a page: a guide's whole program, or with "text" its output."""
    return re.findall(rf"```{language}\n(.*?)```", (DOCS / f"{page}.md").read_text(encoding="utf-8"), re.DOTALL)[0]


def commands_of(example):
    """The shell commands in the docstring of a file in examples/, apart from installations."""
    docstring = ast.get_docstring(ast.parse((EXAMPLES / example).read_text(encoding="utf-8")), clean=False)
    return re.findall(r"^    (?!pip )(\S.*)", docstring, flags=re.MULTILINE)
