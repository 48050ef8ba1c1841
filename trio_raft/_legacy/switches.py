"""Before format 6, a switch is a no-op whose data is a text: ``version N``, words that tell the format, and the secret.

A release that does not know the words cannot read the number, and stops.  It would pass over any other no-op.  Its
error shows the first 200 bytes, so from format 5 on the words are long enough to keep the secret out of it.
"""

from trio_raft._types.agreement import Agreement, Secret

_SWITCH = b"version "
_SECRET = b" secret "

_WORDS = {
    1: b"",
    2: b" needs trio_raft 0.7",
    3: b" needs trio_raft 0.8",
    4: b" needs trio_raft 0.10",
    5: (
        b" needs trio_raft 0.19. The cluster has switched to format 5, so an earlier release cannot apply this log "
        b"entry or later ones. Nothing is lost. Start this member with trio_raft 0.19 or later again."
    ),
}

STOP_NOTICE = _SWITCH + (
    b"? This needs trio_raft 0.20. The cluster has switched to format 6, so an earlier release cannot apply this log "
    b"entry or later ones. Nothing is lost. Start this member with 0.20 or later."
).ljust(200)
"""This precedes the record in a switch of format 6, only to stop release 0.19.0.  Later releases skip it."""


def switch_as_text(switch: Agreement) -> bytes:
    """The data of the no-op for a switch in a format before 6."""
    secret = switch.secret.digits.encode()
    return _SWITCH + b"%d" % switch.version + _WORDS[switch.format] + (secret and _SECRET + secret)


def switch_in_text(data: bytes) -> Agreement | None:
    """The switch in a no-op's data; None if it has none.  Raises ValueError for unknown words."""
    if not data.startswith(_SWITCH):
        return None
    text, _, digits = data.removeprefix(_SWITCH).partition(_SECRET)
    number = max(number for number, words in _WORDS.items() if text.endswith(words))
    return Agreement(version=int(text.removesuffix(_WORDS[number])), format=number, secret=Secret(0, digits.decode()))
