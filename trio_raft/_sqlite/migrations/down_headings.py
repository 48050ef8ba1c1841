"""This module refuses a script that seems to go on with its own undoing, under a heading that is no known marker.

A *heading* is a comment in a line of its own between two statements, which says only "down", "rollback" or the like.
It may be an ordinary comment all the same, so the section is not left out: the script must say what it means.  A script
that has a marker of an up or down section (``script_statements.py``) has done so.  One that only adds things, and has
no heading of an up section, cannot undo itself.

A comment that says more, such as "Rollback: drop the table", is more often an ordinary one.  It is a heading if the
script also has the heading of an up section, or if statements below it undo some above it (``undoing.py``):

    the comment                                          is a heading if those above it are undone
    has a title, as in "Down (users)" or "Undo for v3"   by any later statement
    is about the script, as "Revert the changes above"   by any later statement
    is another sentence, such as "Undo the new index"    by the next statement, and not in a way that is usual
    says to "tear down" helpers or temporary things      never

House rule: the refusal is a rule of the sixth format, this table one of the seventh, and both hold in each trial.  So a
script that a cluster ran before still runs in each replay of its log.  A later release may refuse more only in the
trial, or in a new format.
"""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from trio_raft._sqlite.connections.script_text import QUOTE_OR_COMMENT, normalized
from trio_raft._sqlite.migrations.script_statements import (
    Unreadable,
    as_written,
    first_word_in,
    has_section_markers,
    is_preamble,
)
from trio_raft._sqlite.migrations.undoing import undoings_in

KEEP = "-- keep down sections"
"""Lets all earlier scripts run whole in a new database, too.  Once they have run in another, they cannot be edited."""

_UP = r"ups?|upgrades?|forwards?|do|apply|deploy"
_DOWN = r"downs?|downgrades?|backwards?|undo|rollback|roll back|revert|reverse|create above drop below"
_TOOL = r"migrate|migrator|rambler|goose|dbmate"
_FILLER = rf"{_TOOL}|migrations?|sql|schema|script|section|changes|statements|step|begin|start|name"
_UP_WORDS = re.compile(rf"(({_FILLER}) )*(({_UP}) )+(({_FILLER}) )*")
_DOWN_WORDS = re.compile(rf"(({_FILLER}) )*(({_DOWN}) )+(({_FILLER}) )*")
_NAME_OF_TOOL = re.compile(r"[+@][a-z-]+(?=[ :]+[a-z])")
_TITLE = re.compile(r"(?<=[a-z])( *[:(]| +- ).*", re.DOTALL)
_LEAD_IN = rf"{_FILLER}|to|for|on|in case of|how to|the|manual|optional|(if|when) (you )?(need|want) to"
_UNDOING = rf"{_DOWN}|rolling back|reversal|reverting|reversing|undoing|downgrading|teardown|tear(ing)? down"
"""The words of a title."""
_TEARS_DOWN_HELPERS = re.compile(r"\btear(ing)? down .*\b(helpers?|temp|temporary|scratch) ")
_DOWN_SENTENCE = re.compile(rf"(({_LEAD_IN}) )*({_DOWN}) (?!compat).*")
_WHOLE_SCRIPT = r"procedures?|plan|instructions|commands|v|this|these|the|all|everything|above"
_DOWN_PART = rf"(({_UNDOING}) )+(({_FILLER}|{_WHOLE_SCRIPT}) )*((for|of) .*)?"
_FIRST_PART = re.compile(rf"(({_LEAD_IN}) )*{_DOWN_PART}")
_LATER_PART = re.compile(rf"(({_FILLER}) )*{_DOWN_PART}")
_END_OF_PART = re.compile(r"[:(\[|\n\u2013\u2014]|(?<=\S) +-+>? ")
_DENIAL = re.compile(r"[:(-]\s*(not?|none|nothing|n/a|impossible|irreversible|unsupported)\b")
_MENTIONS_DOWN = re.compile(r"down|backward|undo|roll(ing)? ?back|rever[st]|drop below", re.IGNORECASE)
_ADDS = re.compile(r"(create|insert)\b|alter\s+table\s+\S+\s+add\b", re.IGNORECASE)
_END_OF_SQL = re.compile(r"; *(\*/|$)", re.MULTILINE)
_OF_LIQUIBASE = re.compile(r"\s*--\s*liquibase formatted sql", re.IGNORECASE)
_MAX_HEADING_CHARS = 200


class _Comment(NamedTuple):
    """A comment in a line of its own, before a statement."""

    text: str
    line: int
    position: int
    """How many statements come before it."""
    follows_change: bool
    """Does a statement come before it, apart from pragmas and ``begin``?"""
    has_examples: bool
    """Is there SQL in a later comment before the statement?  Then a heading may be about that SQL."""

    def says(self, words: re.Pattern[str], *, with_title: bool) -> bool:
        """Has it only these words?  ``with_title``: a title may follow, as in ``Down: drop the table``."""
        text = _NAME_OF_TOOL.sub("", self.text[:_MAX_HEADING_CHARS].lower())
        forms = [text, _TITLE.sub("", text)] if with_title else [text]
        return any(words.fullmatch(_words_in(each)) for each in forms)

    @property
    def is_sql(self) -> bool:
        return _END_OF_SQL.search(self.text) is not None


def require_no_down_heading(script: str, later: Sequence[str], *, with_titles: bool) -> None:
    """Raise Unreadable if the script has the heading of a down section, and no later script keeps it.

    ``with_titles``: also look for the headings that only the statements around them give away.
    """
    text = normalized(script)
    if not _MENTIONS_DOWN.search(text) or has_section_markers(text):
        return
    line = _line_of_down_heading(text) or (with_titles and _line_of_titled_heading(text))
    if line and not any(KEEP in each for each in later):
        raise Unreadable(
            'this comment seems to begin a down section, which would run. Replace it with "-- migrate:down". If all '
            'statements must run, begin the script with "-- migrate:up". If a cluster has already run the script, '
            f'leave it, and append the migration "{KEEP}"',
            line,
        )


def _line_of_down_heading(text: str) -> int | None:
    comments = [each for each in _comments_in(text) if not each.is_sql]
    ups = [each for each in comments if each.says(_UP_WORDS, with_title=True)]
    if not ups and _only_adds(text):
        return None
    has_later_up = any(each.follows_change for each in ups)
    opening = [each for each in comments if not each.follows_change]
    if any(each.follows_change and each.text.lower().split() == ["--", "up"] for each in ups):
        # In mid-script, a bare ``-- up`` is an ordinary comment, as on votes.  So is its ``-- down``.
        comments = [each for each in comments if not each.follows_change or each.text.lower().split() != ["--", "down"]]
    for comment in comments:
        if not comment.says(_DOWN_WORDS, with_title=bool(ups) and comment.follows_change):
            continue
        if comment.follows_change:
            is_heading = bool(ups) or not comment.has_examples
        else:  # It only describes the script, unless the down section comes first, or the up section is empty.
            is_heading = has_later_up or (bool(ups) and comment == opening[-1])
        if is_heading:
            return comment.line
    return None


def _line_of_titled_heading(text: str) -> int | None:
    if _OF_LIQUIBASE.match(text):
        return None  # Its ``--rollback`` comments hold the undoing themselves, and the next changeset follows them.
    statements = [sql for sql, _ in as_written(text).statements]
    undoings = list(undoings_in(statements))
    changes = [position for position, sql in enumerate(statements) if _is_change(sql)]
    for comment in _comments_in(text):
        said = _NAME_OF_TOOL.sub("", comment.text[:_MAX_HEADING_CHARS].lower())
        first, *others = map(_words_in, _END_OF_PART.split(said))
        has_title = _FIRST_PART.fullmatch(first) or any(map(_LATER_PART.fullmatch, others))
        words = _words_in(said)
        if not (has_title or _DOWN_SENTENCE.fullmatch(words)) or _TEARS_DOWN_HELPERS.search(words):
            continue
        across = [each for each in undoings if each.earlier < comment.position <= each.later]
        is_note = comment.is_sql or comment.has_examples or _DENIAL.search(said)  # As in "Rollback: not possible".
        if across and has_title and not is_note:
            return comment.line
        following = next((each for each in changes if each >= comment.position), None)
        if any(each.later == following and not each.is_usual for each in across):
            return comment.line
    return None


def _words_in(text: str) -> str:
    return "".join(f"{word} " for word in re.findall(r"[^\W\d_]+", text))


def _is_change(sql: str) -> bool:
    return not is_preamble(sql) and not sql[first_word_in(sql) :].lower().startswith("commit")


def _only_adds(text: str) -> bool:
    changes = [sql[first_word_in(sql) :] for sql, _ in as_written(text).statements if not is_preamble(sql)]
    return all(_ADDS.match(each) or not each or each.lower().startswith("commit") for each in changes)


def _comments_in(text: str) -> Iterator[_Comment]:
    """Yield the comments with words that stand in lines of their own before a statement."""
    lines = text.split("\n")
    follows_change = False
    for position, (sql, line) in enumerate(as_written(text).statements):
        lead = sql[: first_word_in(sql)]
        if lead == sql:  # Only comments are left.
            return
        last_example = max((each.start() for each in _END_OF_SQL.finditer(lead)), default=-1)
        own_line = line - lead.count("\n")
        counted = 0
        for token in QUOTE_OR_COMMENT.finditer(lead):
            own_line += lead.count("\n", counted, token.start())
            counted = token.start()
            comment = token.group()
            is_alone = lines[own_line - 1].lstrip().startswith(comment.partition("\n")[0])
            if is_alone and re.search(r"\w", comment):
                yield _Comment(comment, own_line, position, follows_change, has_examples=last_example > token.start())
        follows_change = follows_change or not is_preamble(sql)
