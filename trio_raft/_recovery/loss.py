"""The texts that say what a recovery may lose.  ``--help`` shows them, so this module imports nothing."""

LOSS = (
    "entries after the survivor's last entry may be lost, even acknowledged writes; uncommitted entries in the "
    "survivor's log become committed; all members of the old cluster must stay down permanently"
)
"""The text that states the possible data loss which an operator accepts with a recovery."""

LATER_ENTRIES = (
    "the new cluster lacks all later entries, even acknowledged writes; uncommitted entries up to that point become "
    "committed"
)
"""The text that states the data loss which an operator accepts by recovering to an earlier point in time."""
