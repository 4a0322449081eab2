"""Recognises the service that runs Traefik. The command line imports it, so it needs nothing of the daemon. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

_IMAGE = re.compile(r"(?:.*/)?traefik(?:[:@].*)?")
_PROVIDER = re.compile(r"(--|traefik_)providers[._](docker|swarm)", re.IGNORECASE)


def runs_traefik(image: str, words: Iterable[str] = ()) -> bool:
    """Return whether a service runs Traefik. An image of the project's own is known by its flags or variables."""
    return bool(_IMAGE.fullmatch(image) or any(map(_PROVIDER.match, words)))
