"""The script of ``trio-raft sql``: from an argument, a file or standard input, as statements with their lines."""

import codecs
import os
import re
import sys
from pathlib import Path
from typing import NamedTuple

from trio_raft._errors import ConfigurationError

MOST_BYTES = 4 << 20
"""As in a command, by default."""

_BYTE_ORDER_MARKS = {
    "utf-32": (codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE),
    "utf-16": (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE),
}

_QUOTE_COMMENT_OR_LINE_END = re.compile(
    r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|--[^\r\n]*|/\*.*?(?:\*/|\Z)|(?P<end>\r\n?|\n)""", re.DOTALL
)
_BEFORE_STATEMENT = re.compile(r"(?:[\s;\ufeff]|--[^\n]*|/\*.*?(?:\*/|\Z))*+", re.DOTALL)
_BEGIN = re.compile(r"begin(\s+(deferred|immediate|exclusive))?(\s+transaction)?[\s;]*", re.IGNORECASE)
_COMMIT = re.compile(r"(commit|end)(\s+transaction)?[\s;]*", re.IGNORECASE)


class Script(NamedTuple):
    source: str
    """The name of its file, if it has one."""
    statements: list[str]
    lines: list[int]
    """Where each begins."""


def read_script(statement: str | None, file: str | None) -> Script:
    """Standard input, if neither is given.  Raises ConfigurationError."""
    if statement not in (None, "-"):
        return _split("", _decoded(os.fsencode(statement or ""), "the SQL"))
    source = "" if file in (None, "-") else str(file)
    name = source or "standard input"
    return _split(source, _with_plain_line_ends(_decoded(_read(source, name), name)))


def _read(source: str, name: str) -> bytes:
    try:
        if source:
            with Path(source).open("rb") as opened:
                data = opened.read(MOST_BYTES + 1)
        else:
            data = sys.stdin.buffer.read(MOST_BYTES + 1) if sys.stdin else b""
    except OSError as error:
        raise ConfigurationError("", f"{name} cannot be read: {error.strerror}") from None
    if len(data) > MOST_BYTES:
        raise ConfigurationError("", f"{name} has more than {MOST_BYTES >> 20} MiB. Split it")
    return data


def _decoded(data: bytes, name: str) -> str:
    encoding = next((each for each, marks in _BYTE_ORDER_MARKS.items() if data.startswith(marks)), "utf-8")
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        line = len((data[: error.start].decode(encoding, "replace") + ".").splitlines())
        raise ConfigurationError("", f"line {line} of {name} is not {encoding.upper()}. Save it as UTF-8") from None
    if "\0" in text:
        raise ConfigurationError("", f"{name} has a NUL character, so it is no SQL in UTF-8. Save it as UTF-8")
    return text.removeprefix("\ufeff").removesuffix("\x1a")  # DOS ends a file with Ctrl-Z.


def _with_plain_line_ends(text: str) -> str:
    """SQLite ends a comment only at LF.  Inside quotes, a CR is data if the file has a line that ends with LF alone."""
    if "\r" not in text:
        return text
    ends = {token["end"] for token in _QUOTE_COMMENT_OR_LINE_END.finditer(text)} - {None}
    if len(ends) == 1:
        return text.replace(ends.pop(), "\n")
    return _QUOTE_COMMENT_OR_LINE_END.sub(lambda token: "\n" if token["end"] else token[0], text)


def _split(source: str, text: str) -> Script:
    from trio_raft._sqlite.scripts import statements_in, without_comments  # noqa: PLC0415  # It needs sqlite3.

    statements: list[str] = []
    lines: list[int] = []
    line = 1
    end = 0
    counted = 0
    for piece in statements_in(text):
        start = text.index(piece, end)
        end = start + len(piece)
        skipped = _BEFORE_STATEMENT.match(text, start, end)
        start = skipped.end() if skipped else start
        line += text.count("\n", counted, start)
        counted = start
        if start < end:
            statements.append(text[start:end])
            lines.append(line)
    if statements and _BEGIN.fullmatch(without_comments(statements[0])):
        if not _COMMIT.fullmatch(without_comments(statements[-1])):
            problem = f"the begin in line {lines[0]} of {source or 'the SQL'} has no commit as the last statement"
            raise ConfigurationError("", f"{problem}. Add it, or remove both: the script is one transaction anyway")
        statements = statements[1:-1]
        lines = lines[1:-1]
    if not statements:
        raise ConfigurationError("", f"{source or 'the SQL'} has no statement")
    return Script(source, statements, lines)
