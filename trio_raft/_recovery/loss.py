"""What a recovery may lose.  ``--help`` shows it, so this module imports nothing."""

LOSS = (
    "entries after the survivor's last entry may be lost, even acknowledged writes; uncommitted entries in the "
    "survivor's log become committed; all members of the old cluster must stay down permanently"
)
"""What an operator accepts with a recovery."""

LATER_ENTRIES = (
    "the new cluster lacks all later entries, even acknowledged writes; uncommitted entries up to that point become "
    "committed"
)
"""What an operator accepts by going back in time."""
