"""The errors of HTTP requests."""

from __future__ import annotations

import h11
import httpx2

REQUEST_ERRORS = (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError, OverflowError, h11.LocalProtocolError)
"""The last three mean a request that cannot be sent: with two dots in a row in its host name, a port of thirty digits,
or a Content-Length without a body."""
