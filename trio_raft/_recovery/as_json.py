"""Convert reports and errors to values that JSON can represent.

House rule: every field is converted, and keeps its name.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, cast

import attrs

from trio_raft._errors import DirectoryMismatch, LogCorrupt, RaftError, SnapshotCorrupt, StorageError, StorageFull
from trio_raft._storage.files import access_advice
from trio_raft._storage.packed_files import NotASnapshot


def plain(value: object) -> Any:
    """Convert a report, an error or a path, and everything in it, to values that JSON can represent."""
    if isinstance(value, RaftError):
        return error_plain(value)
    if attrs.has(type(value)):
        fields = attrs.asdict(cast(attrs.AttrsInstance, value), recurse=False)
        return {name: plain(field) for name, field in fields.items()}
    if isinstance(value, Mapping):
        return {str(key): plain(item) for key, item in cast("Mapping[object, object]", value).items()}
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, Path):
        return str(value)
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return [plain(item) for item in cast("Sequence[object]", value)]
    return value


def error_line(error: RaftError) -> str:
    """The error in one line, without advice about a running node and its settings."""
    match error:
        case StorageError():
            advice = access_advice(error.path, error.__cause__)
            return f"{error.operation} of {error.path} failed: {error.problem}{advice}"
        case StorageFull():
            problem = f"the file system of {error.path} has no space for {error.needed} more bytes"
            return f"{problem}; free some space or inodes, then try again"
        case LogCorrupt():
            where = f"{error.path} is damaged at byte {error.offset}, near log index {error.index}"
            return f"{where}: {error.problem}. A crash cannot cause this damage"
        case SnapshotCorrupt() if not isinstance(error, NotASnapshot):
            return f"snapshot {error.path} is damaged at byte {error.offset}: {error.problem}"
        case DirectoryMismatch():
            others = f"other files in its directory have {error.expected!r}"
            return f"{error.path} has {error.field} {error.found!r}, but {others}"
        case _:
            return str(error)


def error_plain(error: RaftError) -> dict[str, Any]:
    """The error's type, message and attributes."""
    attributes = {name: plain(value) for name, value in vars(error).items() if not name.startswith("_")}
    public_type = SnapshotCorrupt if isinstance(error, NotASnapshot) else type(error)
    return {"type": public_type.__name__, "message": error_line(error), **attributes}
