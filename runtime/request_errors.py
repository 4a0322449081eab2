"""Helpers for failed HTTP requests: the exceptions to catch, error messages, and Retry-After parsing."""

import ssl
import time
from email.utils import mktime_tz, parsedate_tz

import h11
import httpx2

REQUEST_ERRORS = (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError, OverflowError, h11.LocalProtocolError)
"""The exceptions that an HTTP request can raise.

The last three mean that the request cannot be sent, for example because of two consecutive dots in the host name, a
thirty-digit port, or a Content-Length without a body.
"""
_UNKNOWN_ISSUER = (18, 19, 20, 21)
"""OpenSSL's error codes for a certificate chain that does not lead to a trusted CA."""
_MAX_CAUSES = 8


def parse_retry_after_s(response: httpx2.Response) -> float:
    """Return the delay in seconds that the Retry-After header requests, without a cap, or 0 if there is none."""
    header = response.headers.get("retry-after", "").strip()
    if header.isdecimal():
        return float(header)
    until_s = _parse_date_s(header)
    # Use the server's clock if it sends the time, since ours may differ.
    now_s = _parse_date_s(response.headers.get("date", "")) or time.time()
    return 0.0 if until_s is None else max(0.0, until_s - now_s)


def _parse_date_s(text: str) -> float | None:
    try:
        parts = parsedate_tz(text)
        return None if parts is None else float(mktime_tz(parts))
    except ValueError, OverflowError:
        return None


def describe_error(error: BaseException) -> str:
    """Return a message for a failed request. Connection errors often have a message only in their cause."""
    cause: BaseException | None = error
    for _ in range(_MAX_CAUSES):
        if isinstance(cause, ssl.SSLCertVerificationError):
            is_unknown = cause.verify_code in _UNKNOWN_ISSUER
            advice = "; the setting tls.trusted_ca takes a private CA" if is_unknown else ""
            return f"its certificate is not trusted: {cause.verify_message}{advice}"
        if cause is None or str(cause):
            break
        cause = cause.__cause__ or cause.__context__
    return str(cause or "") or type(error).__name__
