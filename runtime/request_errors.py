"""The errors of HTTP requests, and when to try again."""

from __future__ import annotations

import h11
import httpx2

REQUEST_ERRORS = (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError, OverflowError, h11.LocalProtocolError)
"""The last three mean a request that cannot be sent: with two dots in a row in its host name, a port of thirty digits,
or a Content-Length without a body."""


def parse_retry_after_s(response: httpx2.Response) -> float:
    """Return the pause that the header Retry-After asks for, without a limit; 0 if it has none in seconds."""
    header = response.headers.get("retry-after", "").strip()
    return float(header) if header.isdecimal() else 0.0
