"""Build the URLs of API requests from a path under ``/api`` and query parameters."""

import re
from collections.abc import Mapping
from urllib.parse import quote, urlencode

from hivemind.client.named_paths import NOUNS, OTHERS
lazy from hivemind.client.models import Scalar

# These patterns are not precompiled: compiling takes longer than a request, and most requests need none of them.
_QUALIFIED_NAME = rf"^({'|'.join(NOUNS)})/([a-z0-9._-]+)%2F(?=[a-z0-9._-]+(/|$))"
_CONTAINER_PATH = r"(/containers/|/health/container/)(?:([a-z0-9._-]+)%2F)?([^/]+)(/.*)?"
_CONTAINER_ID = r".+\.\d+\.(?!\d{1,9}$)[0-9a-f]+"
"""Matches a full container ID, as opposed to a short name such as ``web-1``, which needs a namespace."""
_NAMESPACED_PATH = rf"({'|'.join(NOUNS)})(/.*)?|{'|'.join(OTHERS)}"

USER_AGENT = "hivemind-client"
"""The client's User-Agent. Nodes give it a higher rate limit for reads and WebSockets."""


def path_part(text: str) -> str:
    """Percent-encode `text` for use as one segment of a URL path."""
    # Unescaped dot segments would resolve to a parent resource, such as a run's job.
    return text.replace(".", "%2E") if text in (".", "..") else quote(text, safe="")


def address(server: str, path: str, params: Mapping[str, Scalar] = {}, namespace: str | None = None) -> str:
    """Return the URL of the API path `path` on `server`, with `params` appended to any existing query.

    A parameter that is in both is sent twice, which the API rejects. None values are omitted, and booleans become
    ``true`` or ``false``. An encoded qualified name in `path`, such as ``shop/web``, becomes `web` with
    ``?namespace=shop``. For paths that look up a resource by name, `namespace` is added as a query parameter, unless
    the request already specifies a namespace.
    """
    added = {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in params.items()
        if value is not None
    }
    path, _, query = path.replace("#", "%23").partition("?")
    container = re.fullmatch(_CONTAINER_PATH, path) if path.count("/") > 1 else None
    if container is not None and not re.fullmatch(_CONTAINER_ID, container[3]):
        path = f"{container[1]}{container[3]}{container[4] or ''}"
        if (given := container[2] or namespace) is not None:
            added.setdefault("namespace", given)
    qualified = re.search(_QUALIFIED_NAME, path) if "%2F" in path else None
    if qualified is not None:
        path = re.sub(_QUALIFIED_NAME, r"\1/", path, count=1)
        added["namespace"] = qualified[2]
    elif namespace is not None and re.fullmatch(_NAMESPACED_PATH, path) and "namespace=" not in query:
        added.setdefault("namespace", namespace)
    query = "&".join(part for part in (query, urlencode(added, quote_via=quote)) if part)
    return f"{server}/api{path}?{query}" if query else f"{server}/api{path}"
