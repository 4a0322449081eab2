"""References in the texts of a spec, which stand for secret values until a node starts or probes a container.

A reference such as ``$(HIVEMIND_SECRET_PASSWORD)`` names a variable that the container gets from a secret.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

PREFIX = "HIVEMIND_SECRET_"
REFERENCE = re.compile(rf"\$\(({PREFIX}\w+)\)")


def expand(text: str, variables: Mapping[str, str]) -> str:
    """Return `text` with the values of its references. Unknown ones stay."""
    return REFERENCE.sub(lambda found: variables.get(found[1], found[0]), text) if PREFIX in text else text
