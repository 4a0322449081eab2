"""Reads the middleware RedirectRegex of Traefik as redirects of routes. Pure.

Routes have no patterns. The usual ones say which domain is redirected, and whether the path is kept.

Source: Traefik 3, "RedirectRegex". Where a pattern ends before the URL does, the rest of the URL is appended.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import urlsplit

from consensus.model.http_route import Redirect

_REGEX = re.compile(
    r"\^?(?:(?P<all>\.\*)\$?|https?\??://(?P<host>(?:[A-Za-z0-9-]|\\?\.|\[\.\])*)"
    r"(?:(?P<rest>\(\.[*+]\))\$?|(?P<path>/\(\.\*\)|\(/\.\*\)\??)\$?)?)"
)
"""``.*``, or a domain or its beginning. A group for the rest of the URL or for the path may follow."""
_REPLACEMENT = re.compile(r"(?P<to>https?://[^$]*)(?P<group>\$1|\$\{1\})?")


def translate_redirect(options: Mapping[str, str], domain: str) -> Redirect | None:
    """Return how a middleware with `options` redirects the requests to `domain`; None if it does not.

    Raises ValueError if no redirect of a route does the same.
    """
    # `docker compose config` writes a dollar sign as two.
    given = [options.get(f"redirectregex.{name}", "").replace("$$", "$") for name in ("regex", "replacement")]
    source, target = _REGEX.fullmatch(given[0]), _REPLACEMENT.fullmatch(given[1])
    if source is None or target is None or (target["group"] and not (source["rest"] or source["path"])):
        raise ValueError("only domains are redirected, as by ^https?://www\\.(.*)")
    host = re.sub(r"[\\\[\]]", "", source["host"] or "").lower()
    if not (domain == host if source["path"] else domain.startswith(host)):
        return None
    to = target["to"]
    keep_path = bool(target["group"]) or not (source["all"] or source["rest"] or source["path"])
    if keep_path:
        to = (to if source["path"] else to + domain.removeprefix(host)).rstrip("/")
    if urlsplit(to).netloc.lower() == domain:
        raise ValueError(f"{domain} is not redirected to itself")
    is_permanent = options.get("redirectregex.permanent", "").lower() == "true"
    return Redirect(to=to, status=308 if is_permanent else 307, keep_path=keep_path)
