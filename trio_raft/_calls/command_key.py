"""The key of a command: a value that a program stores, so that it can repeat the command after a restart (C1).

A key names a session and a number in it.  This session belongs to no process: the end of a client does not close it,
and no command without a key uses it.

House rule: a command with a key is only ever sent under this key.  An earlier process may have sent it already.
"""

import re

import attrs

_NUMBER = "([1-9][0-9]{0,18})"
"""The pattern of a number in a key's text: below 2^64, and not 0, which would open or close a session."""

ORIGIN_DIGITS = 16
"""How many hex digits a key holds of its cluster's origin, the value that tells clusters with the same id apart."""


@attrs.frozen
class CommandKey:
    """Names one command, so that it is applied once even if your program restarts (dissertation 6.3).

    1. Get a key from ``new_key`` of a ``Session``, a ``Client`` or a ``SyncClient``.
    2. Store ``str(key)`` and the command durably.
    3. Call ``propose(command, key=key)``.  After a crash, repeat this step with ``CommandKey.parse(text)``, in any
       process.  The command is applied once, and each call gets the first result.
    4. Store that the command is done.  Then go to step 2 with ``key.next()``, or call ``release_key(key)``.

    A key and its successors serve one command at a time.  Each concurrent task needs its own ``new_key``.

    The repeated command must be the same, also in the order of its dictionaries.  A refusal by ``StateMachine.check``
    is not stored, so the repeated command is checked again.

    To refuse another command under a used key, the cluster stores a CRC-32 of the command, even if it logs no
    arguments.  Whoever reads a data directory or a backup can test guesses with it, so send a password without a key.

    A cluster that was created again under the same ``cluster_id`` refuses the keys of the old one, by their ``origin``.
    """

    cluster_id: str
    """The id of the cluster that issued the key.  Other clusters refuse the key."""
    session: tuple[int, int]
    """Index and term of the entry that opened the key's session."""
    number: int
    """The number of the command in this session, from 1 on."""
    origin: str = ""
    """Tells apart clusters that have the same ``cluster_id``.

    Empty, and not checked, in a saved key from a cluster that had a member of 0.2.0.
    """

    def next(self) -> "CommandKey":
        """The key for the next command.  Once that command is applied, the cluster refuses all earlier keys."""
        return CommandKey(self.cluster_id, self.session, self.number + 1, self.origin)

    def __str__(self) -> str:
        """One line of text, which ``parse`` reads."""
        text = f"{self.cluster_id}:{self.session[0]}:{self.session[1]}:{self.number}"
        return f"{text}.{self.origin}" if self.origin else text

    @classmethod
    def parse(cls, text: str) -> "CommandKey":
        """The key that ``str(key)`` wrote.  Raises ValueError for a text of another form."""
        found = re.fullmatch(f"(.+):{_NUMBER}:{_NUMBER}:{_NUMBER}(?:[.]([0-9a-f]{{{ORIGIN_DIGITS}}}))?", text)
        if found is None:
            raise ValueError(f"{text!r} is not the text of a CommandKey")
        return cls(found[1], (int(found[2]), int(found[3])), int(found[4]), found[5] or "")
