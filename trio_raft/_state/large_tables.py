"""Replaces each large table by a digest of its text, because a syntax tree takes 200 times its source's memory.

A *table* is whatever stands between an outermost pair of brackets.  The names in it stay beside the digest, so that a
command still reaches what they refer to::

    ZONES = {10001: Zone("NY", BASE), ...}    becomes    ZONES = {"9f86d0...", BASE, Zone}

House rule: only regular expressions read the source, because ``tokenize`` differs between Pythons.
"""

import hashlib
import keyword
import re
from collections.abc import Iterator

MIN_TABLE_TOKENS = 10_000
"""The size from which a table is replaced.  Its tree would take about 5 MB.  Comments and blanks do not count."""

# The atomic groups keep ``re`` from storing a state for each escape.  A possessive ``*+`` is faulty in Python 3.11.2.
_QUOTED = (
    rb'"""[^"\\]*(?>(?:(?:\\[\s\S]|"(?!""))[^"\\]*){1,1000})*"""',
    rb"'''[^'\\]*(?>(?:(?:\\[\s\S]|'(?!''))[^'\\]*){1,1000})*'''",
    rb'"[^"\\\n]*(?>(?:\\[\s\S][^"\\\n]*){1,1000})*"',
    rb"'[^'\\\n]*(?>(?:\\[\s\S][^'\\\n]*){1,1000})*'",
)
_TEXT = b"(?:%b)" % b"|".join(_QUOTED)
_BRACKET = re.compile(rb"#.*|%b|(?P<opening>[(\[{])|(?P<closing>[)\]}])" % _TEXT)

_NAME = rb"[A-Za-z_\x80-\xff][\w.\x80-\xff]*"
_TOKEN = re.compile(
    rb"(?P<comment>#.*)|(?P<last_comma>,(?=(?:\s|#.*\n)*(?:[)\]}]|\Z)))|(?P<prefix>[A-Za-z]{0,2})(?P<text>%b)"
    rb"|\d[\w.]*|%b *=(?!=)|(?P<name>\.?%b)|\S" % (_TEXT, _NAME, _NAME)
)


def without_tables(source: bytes) -> bytes:
    """Return ``source`` with each large table replaced."""
    source = source.replace(b"\r\n", b"\n")
    parts: list[bytes] = []
    copied = 0
    for start, end in _outermost_brackets(source):
        if end - start >= MIN_TABLE_TOKENS:
            parts += source[copied:start], _shortened(source[start:end])
            copied = end
    return b"".join([*parts, source[copied:]])


def _outermost_brackets(source: bytes) -> Iterator[tuple[int, int]]:
    """Yield where the content of each outermost pair of brackets starts and ends."""
    depth = 0
    start = 0
    for found in _BRACKET.finditer(source):
        if found.lastgroup == "opening":
            start = start if depth else found.end()
            depth += 1
        elif found.lastgroup == "closing":
            depth -= 1
            if not depth:
                yield start, found.start()


def _shortened(table: bytes) -> bytes:
    """The digest of a table and the expressions in it that use names; the table itself if it is small."""
    digest = hashlib.sha256()
    expressions: set[bytes] = set()
    count = 0
    for token in _tokens_of(table):
        spelling = _spelling(token)
        digest.update(spelling + b"\n")
        count += 1
        if token.lastgroup == "name" and not keyword.iskeyword(spelling.decode("latin-1")):
            expressions.add(b'""' + spelling if spelling.startswith(b".") else spelling)
        elif token.lastgroup == "text" and b"f" in token["prefix"].lower():
            expressions.add(spelling)
    if count < MIN_TABLE_TOKENS:
        return table
    return b", ".join([b'"%b"' % digest.hexdigest().encode(), *sorted(expressions)])


def _tokens_of(table: bytes) -> Iterator[re.Match[bytes]]:
    """Yield all but the comments, and the last commas that a formatter adds.  That of ``(1,)`` makes the tuple."""
    needs_comma = [False]  # For each open bracket.
    follows_name = False
    for token in _TOKEN.finditer(table):
        if token.lastgroup == "comment" or (token.lastgroup == "last_comma" and not needs_comma[-1]):
            continue
        word = token[0]
        if word in (b"(", b"[", b"{"):
            needs_comma.append(word == b"(" and not follows_name)
        elif word in (b")", b"]", b"}"):
            needs_comma.pop()
        elif word == b",":
            needs_comma[-1] = False
        follows_name = token.lastgroup == "name"
        yield token


def _spelling(token: re.Match[bytes]) -> bytes:
    """A token as a formatter would leave it: without blanks around it, and a plain text in double quotes."""
    text = token["text"]
    if text is None:
        return token[0].replace(b" ", b"")
    if text.startswith(b"'") and text.count(b"'") == 2 and b'"' not in text:
        text = text.replace(b"'", b'"')
    return token["prefix"] + text
