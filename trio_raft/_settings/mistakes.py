"""Errors about wrong settings.

House rule: a value gets into an error only through ``shown``, because a private key may be pasted into any setting.
"""

import re
import reprlib

from trio_raft._errors import ConfigurationError

HIDDEN = "<what may be a private key>"

_KEY = re.compile(
    r"""
    -----BEGIN | PRIVATE\ KEY-----                                # PEM
    | LS0tLS1CRUdJT | 0tLS0tQkVHSU | tLS0tLUJFR0lO                # PEM in base64, at each of the three offsets
    | \b(M[C-H].CAQ | MI[GH].AgE | MII...IBA) [\w+/-]{50}         # DER in base64: a sequence, then a version
    | \b30(.. | 81.. | 82....)02010[01] [0-9a-fA-F]{80}           # the same in hex
    | ["']kty["']                                                 # JWK
    """,
    re.VERBOSE,
)

_REPR = reprlib.Repr()
_REPR.maxstring = _REPR.maxother = 200
"""Shortens values for error messages: a whole address fits, but not a whole table."""


def is_key(text: str) -> bool:
    """Does the text contain a key or a certificate in a known format?  Certain enough to refuse a setting."""
    return _KEY.search(text) is not None


def may_be_key(text: str) -> bool:
    """Might the text be a private key, even as bare bytes, or in base64 or hex?

    This guess is certain enough only to keep the text out of a message, not to refuse a setting.
    """
    encoded = re.fullmatch(r"[\w+/=\s'\"-]{43,}", text) and re.search(r"(?=[A-Za-z+]*\d)[A-Za-z0-9+]{20}", text)
    return is_key(text) or bool(encoded) or text.count("\\x") >= 8


def shown(value: object) -> str:
    """A shortened ``repr`` of the value for an error message, or a placeholder if it may be a private key."""
    return HIDDEN if may_be_key(repr(value)) or may_be_key(str(value)) else _REPR.repr(value)


def shown_text(value: object) -> str:
    """A path or a name without quotes, for an error."""
    return HIDDEN if may_be_key(str(value)) else str(value)


def must_be(key: str, expected: str, value: object) -> ConfigurationError:
    """The error for a wrong value."""
    return ConfigurationError(key, f"must be {expected}, not {shown(value)}")


def require(key: str, value: object, kind: type | tuple[type, ...], expected: str) -> None:
    """Raise ConfigurationError unless the value has that type; ``expected`` describes it."""
    if not isinstance(value, kind):
        raise must_be(key, expected, value)


def combined(mistakes: list[ConfigurationError]) -> ConfigurationError:
    """One error that names every mistake, so that all can be corrected at once.  Its key is that of the first."""
    first, *others = mistakes
    return ConfigurationError(first.key, "; ".join([first.problem, *map(str, others)]))
