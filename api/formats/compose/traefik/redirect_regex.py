"""Translates Traefik's RedirectRegex middleware into redirect routes. Pure.

Typical patterns redirect a whole domain or a few exact paths. Such routes need no running replica.

Source: Traefik 3, "RedirectRegex". A request is not redirected if the replacement leaves its URL unchanged.
"""

from collections.abc import Mapping

from api.formats.compose.traefik.labels import is_true, unescape_dollars
from api.formats.compose.traefik.url_patterns import ANY_SUFFIX, Unreadable, UrlPattern
from consensus.model.http_route import Redirect

WELL_KNOWN = "/.well-known/"
"""Paths with this prefix are public by definition (RFC 8615), so a redirect of them is never access control."""


def translate_redirect(options: Mapping[str, str], domain: str, *, has_tls: bool) -> dict[str | None, Redirect]:
    """Return the redirects that a RedirectRegex middleware with `options` applies to `domain`.

    The result is keyed by exact path, and the key None means all paths. Raises ValueError if route redirects cannot
    express the middleware.
    """
    regex, replacement = (
        unescape_dollars(options.get(f"redirectregex.{name}", "")) for name in ("regex", "replacement")
    )
    pattern, status = UrlPattern(regex), 308 if is_true(options.get("redirectregex.permanent", "")) else 307

    def find_target(path: str) -> str | None:
        # A TLS route also replaces the plain HTTP router, and redirects HTTP clients to HTTPS automatically.
        for scheme in ("https", "http") if has_tls else ("http",):
            url = f"{scheme}://{domain}{path}"
            target = pattern.substitute(url, replacement)
            if target is not None and target not in (url, f"https://{domain}{path}" if has_tls else url):
                return f"{scheme}://{domain}{target}" if target.startswith("/") else target
        return None

    try:
        target = find_target(f"/{ANY_SUFFIX}")
    except Unreadable:
        paths = pattern.list_literal_paths()
        # A pattern anchored at its end protects nothing, because any query string bypasses it.
        if not all(is_whole or path.startswith(WELL_KNOWN) for path, is_whole in paths):
            raise
        targets = {path: find_target(path) for path, _ in paths}
        return {path: _make_exact_path_redirect(to, status) for path, to in targets.items() if to is not None}
    if target is None:
        return {}
    to = target.removesuffix(f"/{ANY_SUFFIX}")
    if ANY_SUFFIX in to:
        raise ValueError("a redirect can keep the path only at the end of its address")
    if to.partition("://")[2].partition("/")[0].lower() == domain:
        raise ValueError(f"{domain} is not redirected to itself")
    return {None: Redirect(to=to, status=status, keep_path=to != target)}


def _make_exact_path_redirect(to: str, status: int) -> Redirect:
    """Return the redirect for one exact path.

    If the target URL has a path, `keep_path` preserves only the request's query string.
    """
    has_path = bool(to.partition("://")[2].partition("/")[2].strip("/"))
    return Redirect(to=to, status=status, keep_path=has_path and not {"?", "#"}.intersection(to))
