"""Parses container image manifests. Does no I/O.

Sources: OCI image specification, "Image Manifest" and "Image Index"; Docker's image manifest, version 2, schema 2.
"""

import msgspec
from msgspec import Struct, field

DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
OCI_INDEX = "application/vnd.oci.image.index.v1+json"
_DOCKER_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
_MANIFESTS = (DOCKER_MANIFEST, OCI_MANIFEST, OCI_INDEX, _DOCKER_INDEX, "")
MAX_BYTES = 4 * 1024 * 1024
"""The OCI distribution specification asks registries to accept manifests of this size."""


class ManifestInvalid(Exception):
    """A manifest is malformed. The message gives the reason."""


class Platform(Struct, frozen=True):
    architecture: str = ""
    os: str = ""


class Descriptor(Struct, frozen=True):
    """An OCI descriptor: a reference to a blob or manifest.

    `urls` lists external download locations for a layer that registries may not redistribute.
    """

    digest: str
    size: int
    media_type: str = field(name="mediaType", default="")
    urls: list[str] = []
    platform: Platform | None = None


class Manifest(Struct, frozen=True, rename="camel"):
    """An image manifest (with `config` and `layers`), or an index of per-architecture `manifests`.

    In a cache stored by BuildKit, the entries in `manifests` are blobs.
    """

    schema_version: int
    media_type: str = ""
    config: Descriptor | None = None
    layers: list[Descriptor] = field(default_factory=list)
    manifests: list[Descriptor] = field(default_factory=list)

    @property
    def blobs(self) -> list[Descriptor]:
        """The blobs that must be uploaded before this manifest, excluding child manifests."""
        layers = [layer for layer in self.layers if not layer.urls]
        others = [part for part in self.manifests if part.media_type not in _MANIFESTS]
        return [*([] if self.config is None else [self.config]), *layers, *others]

    @property
    def child_manifests(self) -> list[Descriptor]:
        """The child manifests that must be uploaded before this manifest."""
        return [part for part in self.manifests if part.media_type in _MANIFESTS]

    @property
    def type(self) -> str:
        """The media type. It is inferred if missing, since the field is optional in OCI manifests."""
        return self.media_type or (OCI_INDEX if self.manifests else OCI_MANIFEST)


def parse_manifest(data: bytes) -> Manifest:
    """Parse a manifest or an index. Raises ManifestInvalid if it is malformed."""
    try:
        manifest = msgspec.json.decode(data, type=Manifest)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise ManifestInvalid(f"expected an image manifest: {error}") from None
    if manifest.schema_version != 2:
        raise ManifestInvalid(f"schemaVersion: expected 2, got {manifest.schema_version}")
    if manifest.config is None and not manifest.manifests:
        raise ManifestInvalid("expected `config` or `manifests`")
    return manifest


class _ContainerConfig(Struct, frozen=True):
    labels: dict[str, str] | None = field(name="Labels", default=None)


class ImageConfig(Struct, frozen=True):
    """An image's configuration. For an artifact that is not an image, all these fields may be absent."""

    architecture: str = ""
    config: _ContainerConfig | None = None

    @property
    def labels(self) -> dict[str, str]:
        return {} if self.config is None else self.config.labels or {}


def parse_image_config(data: bytes) -> ImageConfig:
    """Parse an image configuration, returning an empty one if `data` is malformed."""
    try:
        return msgspec.json.decode(data, type=ImageConfig)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return ImageConfig()
