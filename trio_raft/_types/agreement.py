"""What the members agree on, apart from who they are and their state machine's state (C7).

From format 6 on, these facts travel as one record, a msgpack map without the fields that are at their defaults::

    in                              the record has                          see
    a snapshot's header             all facts, as of the last entry         ``_storage/snapshot_format.py``
    the no-op of a switch           version, format, secret and code        ``_calls/versions.py``
    the no-op that opens a term     the code
    the no-op of a deploy           the deploy                              ``_server/rollout/``
    a configuration entry           the pause                               ``_types/configuration.py``

A pause must count from the moment it is appended, and a start must find it without reading the log.  Raft and every
``LogStore`` do that for configurations only.

Earlier formats have the layouts in ``_legacy/switches.py`` and ``_legacy/marks.py``.  So does a plain store, which
stays in format 1.

House rule: no message shows the secret.
"""

import attrs
import msgpack
from cattrs.gen import make_dict_unstructure_fn

from trio_raft._formats import FIRST_FORMAT, rules_of
from trio_raft._types.entry import LogIndex
from trio_raft._values.strict import Numbers, require, strict_converter


@attrs.frozen
class Secret:
    """The cluster's secret, without which nobody can compute the random values of an entry (``_types/draws.py``).

    Each switch that names format 5 or a later one offers one, because a leader may not have applied its log yet.  The
    first counts, for good.
    """

    since: int = 0
    """The index of that switch; 0 in the switch itself."""
    digits: str = attrs.field(default="", repr=False)
    """256 bits in hexadecimal; empty before format 5."""

    @classmethod
    def of(cls, text: str) -> "Secret":
        """Parse a secret's ``text``."""
        since, _, digits = text.partition(" ")
        return cls(int(since or 0), digits)

    @property
    def text(self) -> str:
        """The form in ``SnapshotMeta.secret``: ``since``, a space and ``digits``.  Empty if there is no secret."""
        return self.digits and f"{self.since} {self.digits}"


@attrs.frozen
class Pause:
    """The last pause of the cluster's writes (``_server/deploys/pause.py``).  All zero if there was none."""

    version: int = 0
    """The state version in which it began.  Commands wait until a later one is in force.  A resume sets this to 0."""
    since: LogIndex = LogIndex(0)
    """The index of the entry that began it."""


@attrs.frozen
class Deploy:
    """The build of a database that is in force, and so runs the commands (``_server/rollout/``)."""

    build: str = ""
    """Empty before the first deploy."""
    index: LogIndex = LogIndex(0)
    """The entry that has brought it into force."""
    date: float = 0.0
    """When a member started with it, in seconds since 1970 on that member's clock."""
    earlier: tuple[str, ...] = ()
    """The builds that were in force before, the latest first."""


@attrs.frozen(kw_only=True)
class Agreement:
    """The facts that the members agree on.  In a log entry, a field at its default changes nothing."""

    version: int = 0
    """The state version in force; 0 in an entry that is no switch."""
    format: int = FIRST_FORMAT
    """The format of the program's state machine."""
    secret: Secret = Secret()
    pause: Pause = Pause()
    lineage: str = ""
    """The cluster's ancestry through restores and recoveries, unless its first configuration still tells it."""
    guest_version: int = 1
    """The ``state_version`` of the program's own machine beside a store."""
    code: bytes = attrs.field(default=b"", repr=False)
    """The code hashes of the leader that has logged the entry; empty if they are unknown."""
    deploy: Deploy = Deploy()

    @property
    def is_typed(self) -> bool:
        """Does this format store the facts as one record?"""
        return rules_of(self.format).has_agreement


_CONVERTER = strict_converter(Numbers(lowest=0, highest=(1 << 63) - 1, finite=True), detailed=False)
_to_plain = make_dict_unstructure_fn(Agreement, _CONVERTER, _cattrs_omit_if_default=True)


def encode_agreement(agreement: Agreement) -> bytes:
    """The record as msgpack."""
    return msgpack.packb(_to_plain(agreement))


def decode_agreement(data: bytes) -> Agreement:
    """Decode a record.  Raises ValueError if it is invalid.

    Unknown fields are skipped.  They come with a later ``format``, which the caller must refuse by its number.
    """
    try:
        plain = msgpack.unpackb(data)
        require(plain, dict)
        return _CONVERTER.structure(plain, Agreement)
    except Exception as error:
        # msgpack and cattrs raise many different exceptions, and their texts might show the secret.
        raise ValueError(f"the record of what the members agree on is invalid ({type(error).__name__})") from None
