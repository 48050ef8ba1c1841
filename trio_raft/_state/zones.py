"""Finds the closest standard zone for a time zone of another library, whose class a snapshot cannot name."""

import datetime
import zoneinfo
from contextlib import suppress
from operator import attrgetter
from typing import Any

DATETIME = datetime.datetime
"""The real ``datetime`` class, even while a test has patched it to fake the clock."""

_ZONE = attrgetter("tzinfo")
_ALWAYS_EXACT = {type(None), datetime.timezone}


def are_standard(values: list[Any]) -> bool:
    """Has each of these datetimes or times no zone, a ``timezone``, or a ``ZoneInfo`` with a key?"""
    zones = list(map(_ZONE, values))
    if _ALWAYS_EXACT.issuperset(map(type, zones)):
        return True
    return all(type(zone) in _ALWAYS_EXACT or (type(zone) is zoneinfo.ZoneInfo and zone.key) for zone in zones)


def with_foreign_zones(values: list[Any]) -> list[Any]:
    """Return one of the datetimes ``values`` for each time zone whose rules or class a restore would change."""
    if are_standard(values):
        return []
    by_zone = dict(zip(map(id, map(_ZONE, values)), values, strict=True))
    return [each for each in by_zone.values() if not _is_kept(each)]


def _is_kept(value: datetime.datetime) -> bool:
    zone = value.tzinfo
    if zone is None or (type(zone) is zoneinfo.ZoneInfo and zone.key):
        return True
    with suppress(Exception):  # A zone's ``utcoffset`` may not accept None.
        seasons = {value.replace(month=month, day=1).utcoffset() for month in (1, 7)}
        return seasons == {zone.utcoffset(None)}  # Only a fixed offset needs no date.
    return False


def in_standard_zone(value: datetime.datetime) -> datetime.datetime:
    """Return ``value`` with its dateutil zone replaced by the ``ZoneInfo`` of the same zone file.

    Returns ``value`` unchanged if it has no such zone, or if the replacement would give another offset.
    """
    zone: Any = value.tzinfo
    if type(zone).__module__.startswith("dateutil."):
        with suppress(AttributeError, ValueError, OSError, zoneinfo.ZoneInfoNotFoundError):
            key = zone._filename.rpartition("zoneinfo/")[2]  # noqa: SLF001  # It has no public name.
            standard = value.replace(tzinfo=zoneinfo.ZoneInfo(key))
            if standard.utcoffset() == value.utcoffset():
                return standard
    return value
