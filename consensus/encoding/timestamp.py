"""Points in time in the API's format."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta


def format_utc(time_s: float) -> str:
    """Return Unix seconds as RFC 3339 in UTC, with milliseconds unless they are zero: `2025-06-01T12:00:00Z`."""
    moment = datetime.fromtimestamp(round(time_s, 3), UTC)
    precision = "milliseconds" if moment.microsecond else "seconds"
    return moment.isoformat(timespec=precision).replace("+00:00", "Z")


def parse_deadline(text: str) -> float:
    """Return Unix seconds of a time, or of the end of a day such as `2027-06-30`. Raises ValueError, OverflowError."""
    end = datetime.fromisoformat(text)
    if "T" not in text and " " not in text:
        end += timedelta(days=1)
    return (end if end.tzinfo else end.replace(tzinfo=UTC)).timestamp()
