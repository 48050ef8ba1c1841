"""Reads a folder of migrations, with the names that goose, dbmate, golang-migrate, sqlx and Flyway give them.

House rule: a file that may be meant as a migration is taken or refused, never passed over.
"""

import codecs
import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from trio_raft._errors import ConfigurationError
from trio_raft._sqlite.script_text import FileScript, with_line_feeds

_FIRST_TIMESTAMP = 10_000_000
"""A date has eight digits."""

_FIRST_YEAR = 1970
"""As in ``V2024.01.31__users.sql``."""

_NUMBER = re.compile(r"[vu](\d+(?:[._]\d+)*)(?:__|\.sql$)|v?(\d+)[-_. ]", re.IGNORECASE | re.ASCII)
_DOWN = re.compile(r"u\d.*|.*\.(down|rollback)\.sql", re.IGNORECASE)
_OF_EDITORS = (".", "#", "~")
"""The beginnings of the names of their locks and copies.  Others do not end with ``.sql``."""
_OTHER_MIGRATIONS = (".go", ".py", ".java", ".sql.txt")


class _File(NamedTuple):
    number: tuple[int, ...]
    """Flyway's may have several parts."""
    name: str

    @property
    def is_dated(self) -> bool:
        return self.number[0] >= (_FIRST_YEAR if len(self.number) > 1 else _FIRST_TIMESTAMP)


def scripts_in_folder(folder: Path) -> list[str]:
    """In the order of their numbers.  Raises ConfigurationError."""
    try:
        return [_read(folder / file.name) for file in _files_in(folder)]
    except OSError as error:
        advice = 'Pass a folder of .sql files, such as Path(__file__).parent / "migrations"'
        raise ConfigurationError(
            "", f"the migrations in {folder.absolute()} cannot be read: {error}. {advice}"
        ) from None
    except ValueError as error:
        raise ConfigurationError("", f"in the migrations in {folder.absolute()}, {error}") from None


def _files_in(folder: Path) -> list[_File]:
    """Raises OSError and ValueError."""
    found = sorted(_numbered(path.name) for path in folder.iterdir() if _is_script(path))
    files = [each for each in found if not _DOWN.fullmatch(each.name)]
    numbers = {each.number for each in files}
    for each in found:
        if each.number not in numbers:
            raise ValueError(f"{each.name} undoes a migration that is missing. Add that file, or remove this one")
    if not files:
        raise ValueError("there is no .sql file. Add one, such as 0001_tables.sql")
    for earlier, later in pairwise(files):
        if earlier.number == later.number:
            raise ValueError(f"{earlier.name} and {later.name} have the same number. Renumber the one that has not run")
    _require_no_gap([each for each in files if not each.is_dated])
    return files


def _is_script(path: Path) -> bool:
    name = path.name.lower()
    if name.startswith(_OF_EDITORS):
        return False
    if path.is_dir():
        if any(path.glob("*.sql")):
            raise ValueError(f"the folder {path.name} has .sql files. Move them up and number them, or move it away")
        return False
    if name.endswith(_OTHER_MIGRATIONS) and _NUMBER.match(name):
        raise ValueError(f"{path.name} is no .sql file. Write it as one, with other code in switch_version")
    return name.endswith(".sql")


def _numbered(name: str) -> _File:
    match = _NUMBER.match(name)
    if match is None:
        raise ValueError(f"{name} has no number. Name it like 0001_tables.sql or V1__tables.sql, or move it away")
    number = [int(part) for part in re.split(r"[._]", match[1] or match[2])]
    while len(number) > 1 and number[-1] == 0:  # To Flyway, 1.0 is 1.
        number.pop()
    return _File(tuple(number), name)


def _require_no_gap(files: list[_File]) -> None:
    last = 0
    for file in files:
        if file.number[0] > last + 1:
            raise ValueError(f"number {last + 1} is missing before {file.name}. Add its file; it may be empty")
        last = file.number[0]


def _read(path: Path) -> str:
    """Raises OSError and ValueError."""
    if not path.is_file():
        raise ValueError(f"{path.name} is no regular file, or a link to one that is gone. Replace it")
    data = path.read_bytes()
    encoding = "utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8"
    try:
        text = with_line_feeds(data.decode(encoding))
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} of {path.name} is not {encoding.upper()}. Save the file as UTF-8") from None
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise ValueError(f"line {line} of {path.name} has a null character. Save the file as UTF-8")
    return FileScript.of(path.name, text)
