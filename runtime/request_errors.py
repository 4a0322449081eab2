"""The errors of HTTP requests, and when to try again."""

from __future__ import annotations

import ssl
import time
from email.utils import mktime_tz, parsedate_tz

import h11
import httpx2

REQUEST_ERRORS = (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError, OverflowError, h11.LocalProtocolError)
"""The last three mean a request that cannot be sent: with two dots in a row in its host name, a port of thirty digits,
or a Content-Length without a body."""
_UNKNOWN_ISSUER = (18, 19, 20, 21)
"""OpenSSL's codes for a chain that leads to no trusted CA."""
_MOST_CAUSES = 8


def parse_retry_after_s(response: httpx2.Response) -> float:
    """Return the pause that the header Retry-After asks for, without a limit; 0 if it asks for none."""
    header = response.headers.get("retry-after", "").strip()
    if header.isdecimal():
        return float(header)
    until_s = _parse_date_s(header)
    # By the server's clock if it tells the time, since ours may differ.
    now_s = _parse_date_s(response.headers.get("date", "")) or time.time()
    return 0.0 if until_s is None else max(0.0, until_s - now_s)


def _parse_date_s(text: str) -> float | None:
    try:
        parts = parsedate_tz(text)
        return None if parts is None else float(mktime_tz(parts))
    except (ValueError, OverflowError):
        return None


def describe_error(error: BaseException) -> str:
    """Return why a request has failed. Errors of connections often have their reason only in their cause."""
    cause: BaseException | None = error
    for _ in range(_MOST_CAUSES):
        if isinstance(cause, ssl.SSLCertVerificationError):
            is_unknown = cause.verify_code in _UNKNOWN_ISSUER
            advice = "; the setting tls.trusted_ca takes a private CA" if is_unknown else ""
            return f"its certificate is not trusted: {cause.verify_message}{advice}"
        if cause is None or str(cause):
            break
        cause = cause.__cause__ or cause.__context__
    return str(cause or "") or type(error).__name__
