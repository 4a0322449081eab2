"""Detects whether a compose service runs Traefik. Pure.

The CLI imports this module, so it must not depend on the daemon.
"""

import re
from collections.abc import Iterable

_IMAGE = re.compile(r"(?:.*/)?traefik(?:[:@].*)?")
_PROVIDER = re.compile(r"(--|traefik_)providers[._](docker|swarm)", re.IGNORECASE)


def runs_traefik(image: str, words: Iterable[str] = ()) -> bool:
    """Return whether a service runs Traefik. A custom image is recognised by its flags or variables in `words`."""
    return bool(_IMAGE.fullmatch(image) or any(map(_PROVIDER.match, words)))
