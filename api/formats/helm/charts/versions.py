"""Matches Helm chart versions against constraints, following Semantic Versioning (https://semver.org/)."""

from collections.abc import Iterable

from semantic_version import NpmSpec, Version

from api.formats.helm.charts.model import ChartError


def find_newest_matching(versions: Iterable[str], constraint: str = "", *, devel: bool = False) -> str | None:
    """Return the highest of `versions` that satisfies `constraint`, or None. Raises ChartError."""
    return next(iter(filter_versions(versions, constraint, devel=devel)), None)


def filter_versions(versions: Iterable[str], constraint: str = "", *, devel: bool = False) -> list[str]:
    """Return the `versions` that satisfy `constraint` (``^1.2``, ``>=1.2 <2``, ``1.x``), highest first.

    Pre-releases count only with `devel`, or if the constraint names one, as ``>0.0.0-0`` does. Raises ChartError for a
    malformed constraint.
    """
    known = {parsed: text for text in versions if (parsed := _parse_version(text)) is not None}
    exact = _parse_version(constraint) if constraint else None
    if exact in known:
        return [known[exact]]
    try:
        spec = NpmSpec(constraint.replace(",", " ").strip() or "*")
    except ValueError:
        raise ChartError(f"version: expected a version or a constraint such as ^1.2, got {constraint!r}") from None
    devel = devel or "-" in constraint.replace(" - ", " ")

    def meets(version: Version) -> bool:
        return spec.match(version) or (devel and bool(version.prerelease) and spec.match(version.truncate()))

    return [known[version] for version in sorted(known, reverse=True) if meets(version)]


def is_version(text: str) -> bool:
    return _parse_version(text) is not None


def _parse_version(text: str) -> Version | None:
    try:
        return Version(text.strip().removeprefix("v"))
    except ValueError:
        return None
