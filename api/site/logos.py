"""Serves the logos of the app catalog's templates at ``/logos/SOURCE/KEY/TEMPLATE``.

An ``<img>`` request carries no token, so the path contains a secret key that only users of the catalog receive.
"""

import hmac

from api.dispatch.call import SharedApiServices
from api.http.errors import NotFound
from api.http.request import Request
from api.http.responses import Reply, make_reply
from runtime.preloading import load
lazy from api.stacks.catalog import logo_cache, logo_files

_HEADERS = {
    # An SVG that is opened directly is a document. Its scripts could otherwise read the dashboard's token.
    "Content-Security-Policy": "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "private, max-age=31536000, immutable",
}


async def serve_template_logo(services: SharedApiServices, request: Request) -> Reply | None:
    """Serve the requested logo. Return None for other paths and for a wrong key. Raises ApiError."""
    parts = request.path.split("/")
    if len(parts) != 5 or parts[1] != "logos" or request.method not in ("GET", "HEAD"):
        return None
    source = services.deps.replica.state.catalog_sources.get(parts[2])
    if (
        source is None
        or not source.files
        or not parts[3].isascii()
        or not hmac.compare_digest(parts[3], source.logo_url_token)
    ):
        return None
    await load(lambda: (logo_cache, logo_files))
    data = await services.get_or_create_singleton(logo_cache.LogoCache).read(services, source, parts[4])
    if (media_type := logo_files.detect_media_type(data)) is None:
        raise NotFound(f"this node has no logo of template {parts[4]!r}")
    return make_reply(200, data, media_type, dict(_HEADERS))
