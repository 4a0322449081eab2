"""URLs of requests: a path below ``/api`` with the parameters of its query."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING
from urllib.parse import quote, urlencode

from hivemind.client.named_paths import NOUNS, OTHERS

if TYPE_CHECKING:
    from hivemind.client.models import Scalar

# Not compiled here: that takes longer than a request, and most requests need none of them.
_QUALIFIED = rf"^({'|'.join(NOUNS)})/([a-z0-9._-]+)%2F(?=[a-z0-9._-]+(/|$))"
_CONTAINER = r"(/containers/|/health/container/)(?:([a-z0-9._-]+)%2F)?([^/]+)(/.*)?"
_CONTAINER_ID = r".+\.\d+\.(?!\d{1,9}$)[0-9a-f]+"
"""Containers also have short names, such as ``web-1``, which are unique in a namespace."""
_WITH_NAMES = rf"({'|'.join(NOUNS)})(/.*)?|{'|'.join(OTHERS)}"

USER_AGENT = "hivemind-client"
"""By this name, nodes give reads and WebSockets a larger rate limit."""


def path_part(text: str) -> str:
    """`text` escaped as a variable of a path."""
    # Unescaped, these would lead to the resource above: from a run to its job.
    return text.replace(".", "%2E") if text in (".", "..") else quote(text, safe="")


def address(server: str, path: str, params: Mapping[str, Scalar] = {}, namespace: str | None = None) -> str:
    """The URL of `path` at `server`. `params` are added to the query that `path` may already have.

    A name in both is sent twice, which the API refuses. Parameters that are None are left out; booleans are ``true``
    and ``false``. The quoted name ``shop/web`` in `path` becomes `web` with ``?namespace=shop``. `namespace` is added
    to operations that find rows by name, unless the request has one.
    """
    added = {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in params.items()
        if value is not None
    }
    path, _, query = path.replace("#", "%23").partition("?")
    container = re.fullmatch(_CONTAINER, path) if path.count("/") > 1 else None
    if container is not None and not re.fullmatch(_CONTAINER_ID, container[3]):
        path = f"{container[1]}{container[3]}{container[4] or ''}"
        if (given := container[2] or namespace) is not None:
            added.setdefault("namespace", given)
    qualified = re.search(_QUALIFIED, path) if "%2F" in path else None
    if qualified is not None:
        path = re.sub(_QUALIFIED, r"\1/", path, count=1)
        added["namespace"] = qualified[2]
    elif namespace is not None and re.fullmatch(_WITH_NAMES, path) and "namespace=" not in query:
        added.setdefault("namespace", namespace)
    query = "&".join(part for part in (query, urlencode(added, quote_via=quote)) if part)
    return f"{server}/api{path}?{query}" if query else f"{server}/api{path}"
