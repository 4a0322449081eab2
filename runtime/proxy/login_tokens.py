"""Creates and verifies, for the API, the signed tokens used to log in to protected routes. Does no I/O.

- ticket, ``EXPIRY.STATE.ROUTE.URL``: HAProxy redirects the browser to the dashboard with a ticket. Tickets are issued
  only for URLs that reached a login-protected route, so the dashboard cannot redirect anywhere else.
- code, ``EXPIRY.STATE.RANDOM.SESSION``: the API redirects the browser back to the route with a code.
- session, ``EXPIRY.TOKEN_ID.SUBJECT``: HAProxy exchanges the code for this cookie.

Each token ends with a dot and the HMAC of ``KIND|HOST|FIELDS``; for a ticket, HOST is empty. STATE is the hash of a
random browser cookie, so a code is useless in any other browser. Times are Unix times in whole seconds.
"""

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
"""Rejects backslashes in the path: browsers treat them as slashes, which could select another route."""


class LoginTicket(Struct, frozen=True, kw_only=True):
    """A browser's request to open `url` after login. `route_id` is `compute_route_id` of the matching route."""

    state: str
    route_id: str
    url: str

    @property
    def host(self) -> str:
        return urlsplit(self.url).hostname or ""


def derive_login_signing_key(token_key: bytes) -> bytes:
    """Derive the key that signs tickets, codes and sessions.

    HAProxy holds this key, so it must not reveal the key that signs API tokens.
    """
    return hmac.digest(token_key, b"route logins", hashlib.sha256)


def compute_route_id(route: HttpRoute) -> str:
    return hashlib.blake2s(repr(route.key).encode(), digest_size=16).hexdigest()


def make_session_subject(user: User) -> str:
    """Return the user's session identity, ``NAME~DIGEST``, with NAME in base64url.

    The result changes when the user's tokens are invalidated.
    """
    name = base64.urlsafe_b64encode(quote(user.username, safe="@+").encode()).decode().rstrip("=")
    credentials = repr((user.id, user.credentials_version, user.created_at_s)).encode()
    return f"{name}~{hashlib.blake2s(credentials, digest_size=12).hexdigest()}"


def sign(key: bytes, kind: str, host: str, fields: str) -> str:
    """Return `fields` with their signature."""
    return f"{fields}.{hmac.digest(key, f'{kind}|{host}|{fields}'.encode(), hashlib.sha256).hex().upper()}"


def verify_ticket(text: str, *, key: bytes, now_s: float) -> LoginTicket:
    """Verify and parse a ticket. Raises ValueError with the reason if it is invalid."""
    found = _TICKET.fullmatch(text)
    if found is None or not hmac.compare_digest(text, sign(key, "ticket", "", text.rpartition(".")[0])):
        raise ValueError("expected the ticket from an app's redirect")
    expiry, state, route_id, encoded = found.groups()
    if int(expiry) <= now_s:
        raise ValueError("it has expired")
    url = base64.urlsafe_b64decode(encoded + "==").decode("latin-1")
    if not _URL.fullmatch(url) or re.search(r"[^!-~]|#", url):
        raise ValueError("expected an address as browsers send it")
    return LoginTicket(state=state, route_id=route_id, url=url)


def make_return_url(
    ticket: LoginTicket, user: User, *, token_id: str, expires_at_s: float, key: bytes, now_s: float, random: str
) -> str:
    """Return the ticket's URL with a login code appended.

    The resulting session expires with the user's token. `random` must be hexadecimal.
    """
    session = f"{int(expires_at_s)}.{token_id}.{make_session_subject(user)}"
    code = sign(key, "code", ticket.host, f"{int(now_s) + CODE_LIFETIME_S}.{ticket.state}.{random}.{session}")
    return f"{ticket.url}{'&' if '?' in ticket.url else '?'}{CODE_PARAMETER}={code}"
