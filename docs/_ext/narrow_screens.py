"""Markup with which ``manual.css`` fits code and tables to a narrow screen."""

import re
from collections.abc import Iterator

from docutils import nodes
from pygments.formatters.html import HtmlFormatter
from sphinx.application import Sphinx
from sphinx.highlighting import PygmentsBridge
from sphinx.util.typing import ExtensionMetadata

PHONE_CHARACTERS = 40
"""About so many characters fit across a table on a phone."""

TWO_COLUMNS = re.compile(r"(?P<code>\S.*?) {2,}(?P<text>\w.*)")


class IndentedLines(HtmlFormatter):
    """Gives each line its indentation, so that a wrapped line continues to the right of where it began."""

    def wrap(self, source: Iterator[tuple[int, str]]) -> Iterator[tuple[int, str]]:
        return super().wrap((is_code, _with_indentation(line) if is_code else line) for is_code, line in source)


def _with_indentation(line: str) -> str:
    text = re.sub(r"<[^>]*>", "", line)
    return f'<span class="code-line" style="--indent:{len(text) - len(text.lstrip(" "))}ch">{line}</span>'


def tabulate_columns(app: Sphinx, document: nodes.document) -> None:
    """For ``help``, docstrings align code and its meaning in a block.  Wrapping its lines would mix the two columns."""
    if not app.env.current_document.docname.startswith("api/"):
        return
    for block in list(document.findall(nodes.literal_block)):
        lines = [TWO_COLUMNS.fullmatch(line) for line in block.astext().splitlines()]
        if not all(lines):
            continue
        body = nodes.tbody()
        for line in lines:
            cells = nodes.literal(text=line["code"]), nodes.Text(line["text"])
            body += nodes.row("", *(nodes.entry("", nodes.paragraph("", "", cell)) for cell in cells))
        group = nodes.tgroup("", nodes.colspec(colwidth=1), nodes.colspec(colwidth=1), body, cols=2)
        block.replace_self(nodes.table("", group))


def label_cells(_app: Sphinx, document: nodes.document, _page: str) -> None:
    """A phone shows each row of a wide table as a block.  Each cell then needs the heading of its column."""
    for table in document.findall(nodes.table):
        rows = list(table.findall(nodes.row))
        if not _is_wide(rows):
            continue
        table["classes"].append("wide")
        if table.next_node(nodes.thead) is None or len(rows[0]) < 3:
            continue
        for row in rows[1:]:
            for heading, cell in list(zip(rows[0], row, strict=True))[1:]:
                if heading.astext() and cell.astext():
                    cell[0].insert(0, nodes.inline(text=f"{heading.astext()}: ", classes=["column-label"]))


def _is_wide(rows: list[nodes.row]) -> bool:
    """A column needs room for its padding, for its longest word, and for its longest text in four lines."""
    columns = [[cell.astext() for cell in column] for column in zip(*rows, strict=True)]
    widths = [max(max([len(text) / 4, *map(len, text.split())]) for text in column) + 2 for column in columns]
    return sum(widths) > PHONE_CHARACTERS


def setup(app: Sphinx) -> ExtensionMetadata:
    PygmentsBridge.html_formatter = IndentedLines
    app.connect("doctree-read", tabulate_columns)
    app.connect("doctree-resolved", label_cells)
    return {"parallel_read_safe": True}
