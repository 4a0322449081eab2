"""The signed values of the login in front of routes, as the API reads and writes them. Pure.

ticket   ``EXPIRY.STATE.ROUTE.URL``: HAProxy sends a browser to the dashboard with it. Only a URL that has reached a
         route with a login gets a ticket, so the dashboard redirects nowhere else.
code     ``EXPIRY.STATE.RANDOM.SESSION``: the API sends the browser back with it.
session  ``EXPIRY.TOKEN_ID.SUBJECT``: HAProxy exchanges the code for this cookie.

Each ends with a dot and the HMAC of ``KIND|HOST|FIELDS``; a ticket's HOST is empty. STATE is the hash of a random
cookie of the browser, so a code is of no use in any other. Times are Unix times in whole seconds.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from urllib.parse import quote, urlsplit

from msgspec import Struct

from consensus.model.http_route import HttpRoute
from consensus.model.user import User

CODE_PARAMETER = "hivemind_code"
CODE_LIFETIME_S = 60
TICKET_LIFETIME_S = 3600
"""How long a user may take to log in."""
_TICKET = re.compile(r"([0-9]{1,12})\.([0-9A-F]{64})\.([0-9a-f]{32})\.([A-Za-z0-9_-]+)\.[0-9A-F]{64}")
_URL = re.compile(r"https://[a-z0-9_.-]+(:[0-9]+)?/[^?\\]*(\?.*)?")
"""Browsers read a backslash in a path as a slash, which could lead them to another route."""


class Ticket(Struct, frozen=True, kw_only=True):
    """A browser's wish to open `url`. `route_id` is the result of `identify_route` for the route that has it."""

    state: str
    route_id: str
    url: str

    @property
    def host(self) -> str:
        return urlsplit(self.url).hostname or ""


def derive_key(token_key: bytes) -> bytes:
    """Return the key of all three values. HAProxy holds it, so it must not reveal the key of the API's tokens."""
    return hmac.digest(token_key, b"route logins", hashlib.sha256)


def identify_route(route: HttpRoute) -> str:
    return hashlib.blake2s(repr(route.key).encode(), digest_size=16).hexdigest()


def make_subject(user: User) -> str:
    """Return ``NAME~DIGEST``. It changes when the user's tokens become invalid. NAME is in base64url."""
    name = base64.urlsafe_b64encode(quote(user.username, safe="@+").encode()).decode().rstrip("=")
    credentials = repr((user.id, user.credentials_version, user.created_at_s)).encode()
    return f"{name}~{hashlib.blake2s(credentials, digest_size=12).hexdigest()}"


def sign(key: bytes, kind: str, host: str, fields: str) -> str:
    """Return `fields` with their signature."""
    return f"{fields}.{hmac.digest(key, f'{kind}|{host}|{fields}'.encode(), hashlib.sha256).hex().upper()}"


def read_ticket(text: str, *, key: bytes, now_s: float) -> Ticket:
    """Check a ticket. Raises ValueError with the reason."""
    found = _TICKET.fullmatch(text)
    if found is None or not hmac.compare_digest(text, sign(key, "ticket", "", text.rpartition(".")[0])):
        raise ValueError("expected the ticket from an app's redirect")
    expiry, state, route_id, encoded = found.groups()
    if int(expiry) <= now_s:
        raise ValueError("it has expired")
    url = base64.urlsafe_b64decode(encoded + "==").decode("latin-1")
    if not _URL.fullmatch(url) or re.search(r"[^!-~]|#", url):
        raise ValueError("expected an address as browsers send it")
    return Ticket(state=state, route_id=route_id, url=url)


def make_return_url(
    ticket: Ticket, user: User, *, token_id: str, expires_at_s: float, key: bytes, now_s: float, random: str
) -> str:
    """Return the ticket's URL with a code, for a session that ends with the user's token. `random` is hexadecimal."""
    session = f"{int(expires_at_s)}.{token_id}.{make_subject(user)}"
    code = sign(key, "code", ticket.host, f"{int(now_s) + CODE_LIFETIME_S}.{ticket.state}.{random}.{session}")
    return f"{ticket.url}{'&' if '?' in ticket.url else '?'}{CODE_PARAMETER}={code}"
