"""Route defaults for files written for Traefik: compose labels, Ingresses, and Coolify and Dokploy templates."""

from collections.abc import Mapping

from consensus.model.http_route import NO_TIMEOUT

TRAEFIK_DEFAULTS: Mapping[str, str] = {"timeout": NO_TIMEOUT}
"""The route fields whose defaults differ in Traefik, which waits for a response with no timeout."""
ASSUMED_PORT = 80
"""The fallback container port if a file specifies none and the image's ``EXPOSE``, which Traefik would use, is
unknown.
"""
