"""Route defaults for files written for Traefik: compose labels, Ingresses, and Coolify and Dokploy templates."""

from __future__ import annotations

from collections.abc import Mapping

from consensus.model.http_route import NO_TIMEOUT

TRAEFIK_DEFAULTS: Mapping[str, str] = {"timeout": NO_TIMEOUT}
"""The route fields whose default differs in Traefik. It waits for a response without a limit."""
ASSUMED_PORT = 80
"""The container port if a file names none, and the image's ``EXPOSE``, which Traefik uses, is unknown."""
