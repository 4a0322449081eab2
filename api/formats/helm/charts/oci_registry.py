"""Fetches Helm charts from OCI registries, using Helm's reference syntax.

https://helm.sh/docs/topics/registries/
"""

from contextlib import suppress

import httpx2

from api.formats.helm.charts.chart_archive import MAX_BYTES
from api.formats.helm.charts.model import ChartError, ChartRepository
from api.formats.helm.charts.repository_index import make_missing_version_error
from api.formats.helm.charts.versions import find_newest_matching, is_version
from runtime.engine.registry_client import AccessRefused, Manifest, NotInRegistry, RegistryClient, RegistryError

_LAYERS = ("application/vnd.cncf.helm.chart.content.v1.tar+gzip", "application/tar+gzip")
"""The media types of chart layers. Helm pushed the second type before version 3.7."""


async def fetch_from_registry(
    http: httpx2.AsyncClient, repository: ChartRepository, chart: str, version: str, *, devel: bool = False
) -> bytes:
    """Return the archive of `chart`, which is ``NAME[:TAG][@DIGEST]``. Raises ChartError."""
    host, _, folder = repository.url.removeprefix("oci://").partition("/")
    tagged, at, digest = chart.partition("@")
    name, _, tag = tagged.partition(":")
    if at and ":" not in digest:
        raise ChartError(f"expected a digest such as sha256:… after the @ of {chart!r}")
    if tag and version and _convert_version_to_oci_tag(tag) != _convert_version_to_oci_tag(version):
        raise ChartError(f"version: expected none, or the tag in {chart!r}, got {version!r}")
    try:
        client = RegistryClient(http, host, repository.username, repository.password)
        path = f"{folder.strip('/')}/{name}".lstrip("/")
        if digest:
            await _check_tag_matches_digest(client, path, tag or (version if is_version(version) else ""), digest)
            manifest = await client.fetch_manifest(path, digest)
        elif tag:
            manifest = await client.fetch_manifest(path, _convert_version_to_oci_tag(tag))
        else:
            manifest = await _fetch_newest_manifest(client, path, name, version, devel=devel)
        layer = next((each for each in manifest.layers or () if each.media_type in _LAYERS), None)
        if layer is None:
            raise ChartError(f"repository {repository}: expected a Helm chart in {chart!r}")
        return await client.fetch_blob(path, layer, max_bytes=MAX_BYTES)
    except NotInRegistry as error:
        raise ChartError(f"repository {repository} has no chart {chart!r}: it {error}") from None
    except AccessRefused as error:
        is_anonymous = repository.username is None
        advice = f"; check the name {name!r}, or run `hivemind registry login {host}`" if is_anonymous else ""
        raise ChartError(f"repository {repository} {error}{advice}") from None
    except RegistryError as error:
        raise ChartError(f"repository {repository} {error}") from None


async def _check_tag_matches_digest(client: RegistryClient, path: str, tag: str, digest: str) -> None:
    """Raise ChartError if `tag` points to a different digest. As in Helm, the tag need not exist."""
    with suppress(NotInRegistry):
        if tag and (found := await client.resolve(path, _convert_version_to_oci_tag(tag))) not in (None, digest):
            raise ChartError(f"version {tag} has the digest {found}, not {digest}")


async def _fetch_newest_manifest(
    client: RegistryClient, path: str, name: str, version: str, *, devel: bool
) -> Manifest:
    """Return the manifest of the newest version that meets the constraint `version`."""
    is_exact = is_version(version)
    if is_exact:
        # Try without listing tags, which some credentials may not do. The list is needed only for tags such as v1.2.3.
        with suppress(NotInRegistry):
            return await client.fetch_manifest(path, _convert_version_to_oci_tag(version))
    try:
        versions = [tag.replace("_", "+") for tag in await client.list_tags(path)]
    except AccessRefused:
        if is_exact:
            raise ChartError(f"chart {name!r} has no version {version}") from None
        raise
    chosen = find_newest_matching(versions, version, devel=devel)
    if chosen is None:
        raise make_missing_version_error(name, version, versions)
    return await client.fetch_manifest(path, _convert_version_to_oci_tag(chosen))


def _convert_version_to_oci_tag(version: str) -> str:
    """Convert a version to an OCI tag, which cannot contain a plus sign."""
    return version.strip().replace("+", "_")
