"""Checks the API version that a client requests: ``Accept: application/json; version=1.0``."""

from api.http.errors import NotAcceptable

VERSIONS = ("1.0",)
_KNOWN = frozenset((*VERSIONS, "1"))


def check_requested_version(accept: str | None) -> None:
    """Check the API version in an Accept header. A header without a version gets the newest one.

    Raises:
        NotAcceptable: every media range requests an unknown version.
    """
    if accept is None or "version" not in accept:
        return
    asked = []
    for media_range in accept.split(","):
        version = _parse_version(media_range)
        if version is None or version in _KNOWN:
            return
        asked.append(version)
    raise NotAcceptable(f"there is no version {asked[0][:20]!r} of this API; there are: {', '.join(VERSIONS)}")


def _parse_version(media_range: str) -> str | None:
    for parameter in media_range.split(";")[1:]:
        name, _, value = parameter.partition("=")
        if name.strip().lower() == "version":
            return value.strip().strip('"')
    return None
