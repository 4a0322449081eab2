"""Serves the static files of the dashboard and the manual, without authentication.

Only the dashboard's API requests need credentials.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache

import trio

from api.deps import StaticFile
from api.http import compression
from api.http.errors import MethodNotAllowed
from api.http.request import Request
from api.http.responses import Reply, make_reply
from api.resources import etags

_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
"""The default Content Security Policy: same-origin resources only, no inline scripts, and no framing."""
_BASE = b'<base href="./">'


_compressed = lru_cache(512)(compression.compress_sync)
"""Cached compression, because the same files are served repeatedly."""


class LazyStaticFiles:
    """Static files that are built lazily, by calling `make` in a worker thread on the first request.

    The files take up megabytes, and most nodes never serve them.
    """

    def __init__(self, make: Callable[[], Mapping[str, StaticFile]]) -> None:
        self._make = make
        self._files: Mapping[str, StaticFile] | None = None
        self._lock = trio.Lock()

    async def load(self) -> Mapping[str, StaticFile]:
        """Return the files, keyed by path. Errors from `make` propagate, and the next call retries."""
        if self._files is None:
            async with self._lock:
                if self._files is None:
                    self._files = await trio.to_thread.run_sync(self._make)
        return self._files


def _make_csp_header(file: StaticFile, members: Callable[[], Iterable[str]]) -> str:
    """Return the Content Security Policy for a file.

    `members` returns the origins of all nodes. A single-page app fails over to another node when the node that served
    it goes down.
    """
    if not (file.app or file.framed):
        return _CONTENT_SECURITY_POLICY
    nodes = ("'self'", *members())
    if file.framed:
        changed = {"style-src": "'self' 'unsafe-inline'", "frame-ancestors": " ".join(nodes)}
    else:
        sockets = (node.replace("http", "ws", 1) for node in nodes if node != "'self'")
        changed = {"connect-src": " ".join((*nodes, *sockets)), "frame-src": " ".join(nodes), "base-uri": "'self'"}
    parts = dict(part.split(" ", 1) for part in _CONTENT_SECURITY_POLICY.split("; "))
    return "; ".join(f"{name} {values}" for name, values in {**parts, **changed}.items())


def _find_static_file(files: Mapping[str, StaticFile], path: str) -> StaticFile | None:
    """Return the file at `path`, falling back to the single-page app at the path's first segment."""
    file = files.get(path)
    if file is None:
        first = files.get(path[: path.find("/", 1)] if path.count("/") > 1 else path)
        file = first if first is not None and first.app else None
    return file


def serve_static_file(
    files: Mapping[str, StaticFile], request: Request, members: Callable[[], Iterable[str]] = tuple
) -> Reply | None:
    """Serve the requested static file, or return None if there is no such file.

    Args:
        members: returns the origins of all nodes.

    Raises:
        MethodNotAllowed: the method is neither GET nor HEAD.
    """
    file = _find_static_file(files, request.path)
    if file is None:
        return None
    if request.method not in ("GET", "HEAD"):
        raise MethodNotAllowed("this path does not support this method", headers={"Allow": "GET, HEAD"})
    body, policy = file.body, _make_csp_header(file, members)
    if file.app:
        # Relative links work at any depth, also behind a proxy that adds a prefix.
        body = body.replace(_BASE, b'<base href="%s">' % (b"../" * (request.path.count("/") - 1) or b"./"))
    # Include the policy in the ETag, because browsers keep the cached headers of an unchanged file.
    tag = etags.make_etag(etags.digest_body(body + policy.encode()), "")
    headers = {
        "ETag": tag,
        "Cache-Control": "public, max-age=31536000, immutable" if file.lasting else "no-cache",
        "Content-Security-Policy": policy,
        "Referrer-Policy": "no-referrer",
        "X-Content-Type-Options": "nosniff",
    }
    if etags.matches_if_none_match(request.headers.get("if-none-match"), tag):
        return Reply(304, headers, b"")
    if len(body) >= compression.MIN_BYTES and file.content_type.startswith(("text/", "image/svg")):
        headers["Vary"] = "Accept-Encoding"
        coding = compression.choose_content_coding(request.headers.get("accept-encoding"))
        if coding is not None:
            body = _compressed(body, coding)
            headers |= {"Content-Encoding": coding, "ETag": f"W/{tag}"}
    return make_reply(200, body, file.content_type, headers)
