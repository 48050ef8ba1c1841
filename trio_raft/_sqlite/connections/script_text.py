"""This module makes a script's text the same, whichever editor or checkout it comes from.  It needs no ``sqlite3``.

A line end inside quotes is data.  A checkout converts it with all others, but a dump has it as its row had it.  So it
is converted only if the whole script has that kind of line end, also outside quotes.

House rule: members run and store the result of ``normalized``, so a change to it needs a new format.
"""

import re
from collections.abc import Callable
from typing import Self

BYTE_ORDER_MARK = "\ufeff"

QUOTE_OR_COMMENT = re.compile(r"""(?P<quote>'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*])|--[^\r\n]*|/\*.*?(?:\*/|\Z)""", re.DOTALL)

_LINE_END = re.compile(r"\r\n?")


class FileScript(str):
    """The text of an SQL script, which remembers the name of its file so that errors can name it."""

    __slots__ = ("file",)
    file: str
    """The name of the file from which the script was read."""

    @classmethod
    def of(cls, file: str, text: str) -> Self:
        script = cls(text)
        script.file = file
        return script


def file_of(script: str) -> str:
    """The name of the file from which ``script`` was read; empty if the program has passed the text itself."""
    return script.file if isinstance(script, FileScript) else ""


def normalized(script: str) -> str:
    """Return ``script`` with line feeds as its line ends, and without byte order marks outside quotes."""
    text = with_line_feeds(script)
    if BYTE_ORDER_MARK not in text:
        return text
    return _outside_quotes(text, lambda part: part.replace(BYTE_ORDER_MARK, ""))  # Joined files have many marks.


def with_line_feeds(script: str) -> str:
    if "\r" not in script:
        return script
    converted = _outside_quotes(script, _converted)
    if converted == script:
        return script
    if "\n" not in script:
        return script.replace("\r", "\n")
    if script.count("\n") == script.count("\r\n"):
        return _outside_quotes(script.replace("\r\n", "\n"), _converted)
    return converted


def is_same_but_for_line_ends(one: str, other: str) -> bool:
    """Are two scripts equal apart from line ends, even quoted ones, which ``Path.read_text`` converts in any case?"""
    return _converted(normalized(one)) == _converted(normalized(other))


def _converted(text: str) -> str:
    return _LINE_END.sub("\n", text)


def _outside_quotes(script: str, change: Callable[[str], str]) -> str:
    parts: list[str] = []
    start = 0
    for token in QUOTE_OR_COMMENT.finditer(script):
        if token["quote"]:
            parts += change(script[start : token.start()]), token["quote"]
            start = token.end()
    return "".join([*parts, change(script[start:])])
