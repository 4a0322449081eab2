"""Formats and parses timestamps in the API's format, RFC 3339."""

from datetime import UTC, datetime, timedelta
from functools import lru_cache


def format_utc(time_s: float) -> str:
    """Return Unix seconds as RFC 3339 in UTC, with milliseconds unless they are zero: `2025-06-01T12:00:00Z`."""
    seconds, milliseconds = divmod(round(round(time_s, 3) * 1000), 1000)
    return (
        f"{_format_time_without_zone(seconds)}.{milliseconds:03}Z"
        if milliseconds
        else f"{_format_time_without_zone(seconds)}Z"
    )


@lru_cache(maxsize=64)
def _format_time_without_zone(seconds: int) -> str:
    """Format the time without its zone. Cached, because all log entries within one second share the result."""
    return datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")


def parse_deadline(text: str) -> float:
    """Parse a time, or the end of a day such as `2027-06-30`, into Unix seconds.

    Raises ValueError or OverflowError.
    """
    end = datetime.fromisoformat(text)
    if "T" not in text and " " not in text:
        end += timedelta(days=1)
    return (end if end.tzinfo else end.replace(tzinfo=UTC)).timestamp()
