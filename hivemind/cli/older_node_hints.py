"""Explains the errors of a node that is older than this CLI, and so does not know part of a request."""

import re
from collections.abc import Callable

from hivemind.cli.installed_version import read_installed_version
from hivemind.client import ApiError, ClientError
from hivemind.client.error_text import is_anything_unknown


def explain_older_node(error: ApiError, read_node_version: Callable[[], tuple[str, str]]) -> str | None:
    """Return a hint if an older node has rejected a field, parameter or path that it does not know, or else None."""
    if not is_anything_unknown(error):
        return None
    try:
        node_id, version = read_node_version()
    except ClientError:
        # The original error matters more. A tenant's user, for example, may not read the cluster's status.
        return None
    own = read_installed_version()
    if _parse_release(version) >= _parse_release(own):
        return None
    return (
        f"node {node_id} runs version {version}, which may lack an option or command of this CLI ({own}). Select an"
        " upgraded node with --server, or upgrade the nodes: see `hivemind help upgrading`"
    )


def _parse_release(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]+", version)[:3]]
