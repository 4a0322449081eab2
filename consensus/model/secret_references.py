"""References in the texts of a spec, which stand for secret values until a node starts or probes a container.

A reference such as ``$(HIVEMIND_SECRET_PASSWORD)`` names a variable that the container gets from a secret.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from consensus.model.expansion import get_allowance

PREFIX = "HIVEMIND_SECRET_"
REFERENCE = re.compile(rf"\$\(({PREFIX}\w+)\)")
VARIABLES_SECRET = "hivemind.variables"
"""The secret with the values for the references in a namespace's files, in the form of ``.env``."""
GROWTH = "secret variables"
SHORTEST = 4
"""A shorter value is in too many texts by chance. The logs of runs have the same limit."""
SHORTEST_NUMBER = 6
"""Numbers with fewer digits are ports, sizes and counts rather than passwords."""
EXPANDED_FIELDS = frozenset({
    "command", "args", "entrypoint", "env", "labels", "health_check", "startup_check", "readiness_check", "post_start",
    "pre_stop", "http", "path", "headers", "update_strategy", "hooks", "pre", "post", "rollback",
})  # fmt: skip
"""The fields in which nodes expand references, with the fields that lead to them."""


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Return `text` with the values of its references. Raises TooLarge.

    Unknown ones stay: the API refuses them, but apps that version 0.5.0 accepted must still start.
    """
    if PREFIX not in text:
        return text
    allowance = get_allowance(GROWTH)
    return REFERENCE.sub(lambda found: allowance.spend_text(variables.get(found[1], found[0])), text)
