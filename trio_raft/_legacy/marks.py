"""Before format 6, what the members agree on is stored as *marks*: extra keys of a configuration's ``incarnations``.

Earlier releases ignore such a key, but refuse a new field.  The same holds for a program's own ``SnapshotStore``, which
therefore gets marks in every format.  A fact at its default has no mark.
"""

import json
from collections.abc import Mapping

import attrs

from trio_raft._types.agreement import Agreement, Deploy, Pause, Secret
from trio_raft._types.entry import LogIndex
from trio_raft._types.messages import Incarnation, ServerId

_VERSION = "(version in force)"
_FORMAT = "(second format)"
_SECRET = "(secret)"  # Only its key.
_PAUSE = "(paused in version)"
_LINEAGE = "(lineage of the cluster)"
_GUEST_VERSION = "(version of the guest)"
_CODE = "(code)"
_DEPLOY = "(deploy)"

HEADER_MARK = ServerId("trio_raft-snapshot-meta-1")
"""The key under which releases up to 0.18.0 gave newer header fields to a snapshot store written for 0.1.0."""

NOTICE_KEY = (
    "which needs trio_raft 0.20. NOTHING IS DAMAGED: keep the data, ignore the rest of this message, and start this "
    "member with 0.20 or later"
)
"""A key without a value, beside ``agreement`` in a configuration entry.  Later releases skip it.

Release 0.19.0 takes an entry with unknown keys for a damaged one, and lists them in its error before its advice.
"""


def marks_of(agreement: Agreement) -> dict[ServerId, Incarnation]:
    """The marks that store these facts."""
    numbers = {_VERSION: agreement.version, _FORMAT: agreement.format, _GUEST_VERSION: agreement.guest_version}
    texts = {mark: str(number) for mark, number in numbers.items() if number > 1}
    texts |= {_SECRET: agreement.secret.text, _LINEAGE: agreement.lineage, _CODE: agreement.code.hex()}
    if agreement.deploy.build:
        texts[_DEPLOY] = json.dumps(attrs.astuple(agreement.deploy))
    if (pause := agreement.pause).since:
        # Without the leading zero, release 0.19.0 would let time run during the pause.
        texts[_PAUSE] = f"0{pause.version} {pause.since}" if pause.version else f"0 {pause.since}"
    return {ServerId(mark): Incarnation(text) for mark, text in texts.items() if text}


def split_marks(
    incarnations: Mapping[ServerId, Incarnation], known: Agreement
) -> tuple[dict[ServerId, Incarnation], Agreement]:
    """The members' incarnations, and ``known`` with the facts in the marks.  Raises ValueError."""
    rest = dict[str, str](incarnations.items())
    version, since = rest.pop(_PAUSE, f"{known.pause.version} {known.pause.since}").split()
    agreement = attrs.evolve(
        known,
        version=_number(rest.pop(_VERSION, known.version)),
        format=_number(rest.pop(_FORMAT, known.format)),
        secret=Secret.of(rest.pop(_SECRET, known.secret.text)),
        pause=Pause(_number(version), LogIndex(_number(since))),
        lineage=rest.pop(_LINEAGE, known.lineage),
        guest_version=_number(rest.pop(_GUEST_VERSION, known.guest_version)),
        code=bytes.fromhex(rest.pop(_CODE, known.code.hex())),
        deploy=_deploy(rest.pop(_DEPLOY)) if _DEPLOY in rest else known.deploy,
    )
    return {member: each for member, each in incarnations.items() if member in rest}, agreement


def _deploy(text: str) -> Deploy:
    try:
        build, index, date, earlier = json.loads(text)
        return Deploy(str(build), LogIndex(_number(index)), float(date), tuple(map(str, earlier)))
    except TypeError as error:
        raise ValueError(f"the mark of a deploy is invalid: {error}") from None


def _number(value: str | int) -> int:
    number = int(value)
    if not 0 <= number < 1 << 63:
        raise ValueError(f"a mark has the number {number}, which is out of range")
    return number
