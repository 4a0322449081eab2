"""ETags (RFC 9110, 8.8.3): ``"<row>.<content>"``.

`content` is a digest of the response body; If-None-Match compares the whole tag. `row` is the version of the row that
the response describes, without values that are computed from other data, such as a node's load or an app's running
replicas. If-Match compares only `row`, so an update fails if another client updated the row, but not if a container
started meanwhile.
"""

import hashlib
import re
from collections.abc import Mapping
from typing import Any

from api.http.errors import InvalidRequest
from api.resources.route import Route
from consensus.encoding.row_digest import digest_row
from consensus.model.request_origin import Guard
from consensus.store.state import State

_TAG = re.compile(r'(?:W/)?"([^"]*)"')
ROUTES_NAMING_ROW_IN_BODY = frozenset({"POST /restart", "POST /scale", "POST /volumes/delete"})
"""The routes without a `subject` that support If-Match. Their handlers pass the row to `Call.propose`."""


def digest_body(body: bytes) -> str:
    return hashlib.blake2b(body, digest_size=8).hexdigest()


def make_etag(content: str, row: str) -> str:
    """Return a response's ETag from the body's digest `content` and the row's version `row`, which may be ""."""
    return f'"{row}.{content}"' if row else f'"{content}"'


def digest_route_row(route: Route[Any], path: Mapping[str, str], state: State) -> str:
    """Return the version digest of the row that `route` operates on, or "" if there is none."""
    if route.subject is None:
        return ""
    row = getattr(state, route.subject.table).get(path[route.subject.variable])
    return "" if row is None else digest_row(row)


def matches_if_none_match(if_none_match: str | None, tag: str) -> bool:
    """Return whether the client already has the response with this `tag` (weak comparison)."""
    if not if_none_match:
        return False
    return if_none_match.strip() == "*" or tag.strip('"') in _TAG.findall(if_none_match)


def make_unconditional_error(route: Route[Any]) -> InvalidRequest:
    """Return the error for an If-Match header on a route that has no row to which it could refer."""
    has_version = any(each.name == "version" for each in route.parameters)
    advice = "; pass the file's `version` as a parameter" if has_version else ""
    return InvalidRequest(f"header If-Match: this operation does not change a single resource with an ETag{advice}")


def parse_if_match_guard(if_match: str | None, table: str, key: str) -> Guard | None:
    """Parse an If-Match header into a guard, which is checked when the command is applied.

    Raises:
        InvalidRequest: the header is neither ``*`` nor a single ETag of a resource.
    """
    if if_match is None:
        return None
    if if_match.strip() == "*":
        return Guard(table, key, "*")
    tags = _TAG.findall(if_match)
    row = tags[0].partition(".")[0] if len(tags) == 1 else ""
    if not re.fullmatch(r"[0-9a-f]{12}", row):
        raise InvalidRequest("header If-Match: expected the ETag of the resource, or *")
    return Guard(table, key, row)
