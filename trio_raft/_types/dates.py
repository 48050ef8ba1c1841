"""Unix time as a date, without the C library, whose dates end in 2038 on many systems of 32 bits."""

from datetime import UTC, datetime, timedelta


def utc_of(seconds: float) -> datetime:
    """The time ``seconds`` after 1970, in UTC.  Use it in place of ``datetime.fromtimestamp``."""
    return datetime(1970, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds)
