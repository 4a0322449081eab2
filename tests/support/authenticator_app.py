"""Computes codes as an authenticator app does, by RFC 6238 alone: the product uses a library for that."""

import base64
import hmac
from urllib.parse import parse_qs, urlsplit


def compute_code(otpauth_url: str, time_s: float) -> str:
    """Return the code that an app which has scanned this URL shows at this Unix time."""
    secret = base64.b32decode(parse_qs(urlsplit(otpauth_url).query)["secret"][0])
    digest = hmac.digest(secret, int(time_s // 30).to_bytes(8, "big"), "sha1")
    start = digest[-1] & 15
    return f"{(int.from_bytes(digest[start : start + 4], 'big') & 0x7FFFFFFF) % 10**6:06}"
