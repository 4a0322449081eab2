"""Suggests the right name when a user types a docker compose name such as ``shop_data`` or ``shop-web-1``.

Hivemind uses no project prefix: these are ``data`` and ``web-1`` in the namespace ``shop``.
"""

import re
from collections.abc import Callable

from hivemind.client import ApiError, ClientError
from hivemind.client.error_text import find_missing_object

_REPLICA = re.compile(r"[-_](.+)[-_](\d+)")


def suggest_unprefixed_name(error: ApiError, list_namespaces: Callable[[], list[str]]) -> str | None:
    """Return a hint if a name that was not found starts with a namespace prefix, and otherwise None."""
    kinds, name = find_missing_object(error) or ("", "")
    if not ("_" in name or _REPLICA.search(name)):
        return None
    try:
        namespaces = list_namespaces()
    except ClientError:
        return None  # The caller reports the first error, which matters more.
    for namespace in sorted(namespaces, key=len, reverse=True):
        if not name.startswith((f"{namespace}_", f"{namespace}-")):
            continue
        rest = name.removeprefix(namespace)
        replica = _REPLICA.fullmatch(rest) if "container" in kinds else None
        own = rest[1:] if replica is None else f"{replica[1]}-{replica[2]}"
        return f"names have no project prefix here: try `-n {namespace} {own}`"
    return None
