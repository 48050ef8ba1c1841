"""What format 4 adds to the commands and queries of ``commands_v3.py``.

Only ``StoreFormatV4`` changes a store to format 4.  The leader refuses it while a member knows only format 3.  From
then on, earlier commands follow these rules, too::

    rule                                                where
    only a death earns a job spare attempts             ``_machine/attempts.py`` and ``_machine/workers.py``
    what a failure adds to a job depends on the quota   ``_machine/failure_quota.py``

House rule: once released, the names of these classes and fields never change, and neither do these rules.
"""

import attrs

from trio_raft.store._format import commands_v3 as v3

# ---------------------------------------------------------------------------------------------- commands


@attrs.frozen
class StoreFormatV4:
    """Change the store to format 4, from any earlier one.  Repeating it does no harm."""

    def validate(self) -> None:
        pass


NewCommand = StoreFormatV4
Command = v3.Command | NewCommand

# ---------------------------------------------------------------------------------------------- queries

Query = v3.Query
