"""This module words the advice for a refused pragma, so that the error says what to do instead.

House rule: a test follows each piece of advice.  A pragma that is not known here gets none but to leave it out.
"""

SETTINGS = frozenset(
    {
        *("analysis_limit", "automatic_index", "busy_timeout", "cache_size", "cache_spill", "case_sensitive_like"),
        *("cell_size_check", "checkpoint_fullfsync", "fullfsync", "hard_heap_limit", "ignore_check_constraints"),
        *("legacy_alter_table", "max_page_count", "mmap_size", "recursive_triggers", "reverse_unordered_selects"),
        *("secure_delete", "soft_heap_limit", "temp_store", "threads", "wal_autocheckpoint"),
    }
)
"""They last if ``connection_opened`` sets them."""

FOREIGN_KEYS_ADVICE = "all members must change pragma foreign_keys at one entry. Put it into a migration"

_FREE_PAGES = "Leave it out: free pages are reused, and trio-raft vacuum gives them back"
_CHECKPOINTS = "Leave it out: the node runs checkpoints, as often as pragma wal_autocheckpoint says"

_ACTIONS = {
    "optimize": "Run analyze in a command instead",
    "incremental_vacuum": _FREE_PAGES,
    "wal_checkpoint": _CHECKPOINTS,
    "shrink_memory": "Leave it out",
}
"""They need no argument."""

_FIXED = {
    "auto_vacuum": _FREE_PAGES,
    "page_size": "Leave it out: all members have the same size, which cannot be changed",
    "encoding": "Leave it out: the database is always in UTF-8",
    "journal_mode": "Leave it out: the database is always in WAL mode",
    "synchronous": "Leave it out: the Raft log is synced, and the node applies again what the file has lost",
    "journal_size_limit": _CHECKPOINTS,
}


def advice_for(pragma: str, argument: str) -> str:
    if pragma in _ACTIONS:
        return _ACTIONS[pragma]
    if not argument:
        return "Read it in a query"
    if pragma in SETTINGS:
        return "Set it in connection_opened"
    if pragma == "defer_foreign_keys":
        return "Set it in the command that needs it"
    return _FIXED.get(pragma, "Leave it out")


def is_in_vain(pragma: str, argument: str) -> bool:
    """Does it ask, in ``connection_opened``, for what the database will not have?"""
    usual = {"auto_vacuum": ("0", "none"), "page_size": ("4096",)}
    return pragma == "optimize" or (pragma in usual and argument not in ("", *usual[pragma]))
