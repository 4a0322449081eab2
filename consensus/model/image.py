"""Container image references, and the digests that registries resolved them to at deploy time.

Source: the reference grammar of the distribution project, ``[HOST[:PORT]/]PATH[:TAG][@DIGEST]``.
"""

from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Protocol

from msgspec import Meta, Struct
from msgspec.structs import replace

Digest = Annotated[str, Meta(pattern=r"^(sha256:[0-9a-f]{64})?$")]
"""The digest of an image's manifest, or of its index for a multi-architecture image. Empty if unknown."""
Architectures = list[Annotated[str, Meta(min_length=1, max_length=32)]]
"""The architectures that an image supports, as GOARCH values such as ``amd64``. Empty if unknown."""

_HUB = "docker.io"


class ImageFound(Struct, frozen=True):
    """The result of resolving an image name at a registry: the digest and the supported architectures."""

    digest: str
    architectures: list[str]


class HasImage(Protocol):
    """Any spec that has an image name and, once the name is resolved, a digest."""

    @property
    def image(self) -> str | None: ...
    @property
    def image_digest(self) -> str: ...
    @property
    def image_architectures(self) -> list[str]: ...


def lacks_digest(one: HasImage) -> bool:
    """Return whether the spec has an image whose digest is not yet known."""
    return one.image is not None and not one.image_digest and not get_digest_from_reference(one.image)


def with_digest[N: HasImage](one: N, resolved: Mapping[str, ImageFound]) -> N:
    """Return the spec with its image's digest and architectures filled in from `resolved`.

    An existing digest is kept.
    """
    if one.image is None or one.image not in resolved or not lacks_digest(one):
        return one
    image = resolved[one.image]
    # All these specs are Structs, but a Protocol cannot require that.
    return replace(one, image_digest=image.digest, image_architectures=image.architectures)  # type: ignore[type-var]


def image_fields(one: HasImage) -> dict[str, Any]:
    """Return the spec's image name, digest and architectures, which must always be copied together."""
    names = ("image", "image_digest", "image_architectures")
    return {name: getattr(one, name) for name in names}


def get_digest_from_reference(image: str) -> str:
    """Return the ``@DIGEST`` part of an image reference, or "" if there is none."""
    return image.partition("@")[2]


def known_digest(image: str, digest: str) -> str | None:
    """Return `digest` if set, otherwise the digest in the image reference, otherwise None."""
    return digest or get_digest_from_reference(image) or None


def pinned(image: str, digest: str) -> str:
    """Append `digest`, if set, to the image name.

    Container engines then use the digest, and the tag is only informational.
    """
    return f"{image}@{digest}" if digest else image


def make_local_tag_for_digest(image: str) -> str:
    """Return the local tag for a digest-pinned image that was copied from another node.

    The tag is needed because a container engine knows an image's digest only if it pulled the image from a registry.
    """
    return f"{repository(image)}:digest-{get_digest_from_reference(image).partition(':')[2]}"


def repository(image: str) -> str:
    """Return the fully qualified repository name, such as ``docker.io/library/nginx`` for ``nginx:1.27``."""
    folder, slash, last = image.partition("@")[0].rpartition("/")
    name = folder + slash + last.partition(":")[0]
    host, slash, path = name.partition("/")
    if not slash or not ("." in host or ":" in host or host == "localhost"):
        host, path = _HUB, name
    if host == _HUB and "/" not in path:
        path = f"library/{path}"
    return f"{host}/{path}"


def digest_problems(one: HasImage) -> Iterator[tuple[str, str]]:
    """Yield (field, message) for each error in the spec's image digest and architectures."""
    for name in ("image_digest", "image_architectures"):
        if getattr(one, name) and one.image is None:
            yield name, "expected image, too"
    if (
        one.image_digest
        and one.image is not None
        and get_digest_from_reference(one.image) not in ("", one.image_digest)
    ):
        yield "image_digest", f"expected none, or the digest in the name of the image, got {one.image_digest}"
