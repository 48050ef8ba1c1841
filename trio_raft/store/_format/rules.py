"""The table of what each format of the store changes for commands that an earlier format already had.

A replay of an old log must give the old outcomes, so each such change is a rule with the format in which it began.  A
store changes to a format with that format's first command (``commands_v2.py`` and its successors).

House rules: other modules ask for a rule by its name, and compare no format with a fixed number.  A released format
never changes, so a new rule needs a new format.
"""

import attrs

from trio_raft._formats import since


@attrs.frozen
class StoreRules:
    """The rules that hold in one format of the store."""

    number: int

    # ------------------------------------------------------------------------------------ release 0.4.0

    has_versions: bool = since(2)
    """A key has a version, and the history keeps the record that each change has replaced."""
    has_due_times: bool = since(2)
    """A job has a time at which it is due."""
    charges_overhead: bool = since(2)
    """The quota counts extra bytes for each job, and for each key with a ttl or a lease."""
    records_expiry_errors: bool = since(2)
    """A job whose lease expires gets an error text that says so."""
    counts_only_live_leases: bool = since(2)
    """The store's usage does not count a lease that has been released."""
    saves_jobs_together: bool = since(2)
    """A snapshot has one section for all jobs, also for those that are taken."""

    # ------------------------------------------------------------------------------------ release 0.5.0

    has_schedules: bool = since(3)
    """The state includes schedules, and a snapshot has them and the log time."""
    has_lost_jobs: bool = since(3)
    """A job whose lease expires counts as lost, not as failed."""
    records_holders: bool = since(3)
    """A job records who has held it, since when, and how many attempts it has used."""
    keeps_revisions_small: bool = since(3)
    """The numbers of revisions stay below 10**14, even after a restore (``records.py``)."""

    # ------------------------------------------------------------------------------------ release 0.6.0

    has_namespaces: bool = since(4)
    """The state includes namespaces, groups of locks and the histories of schedules."""
    has_reserves: bool = since(4)
    """Each limit has a reserve for the namespaces that use little (``_machine/tally.py``)."""
    spares_only_deaths: bool = since(4)
    """Only the death of a worker's process earns its job spare attempts (``_machine/attempts.py``)."""
    limits_failures_by_quota: bool = since(4)
    """What a failure adds to a job depends on the quota (``_machine/failure_quota.py``)."""
    follows_calendar: bool = since(4)
    """A cron schedule follows the calendar, and remembers its runs (``_machine/schedules.py``)."""


FIRST_RULES = StoreRules(1)
"""The rules of a store that has applied no command of a later format."""
