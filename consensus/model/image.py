"""Names of images, and the digests to which registries resolved them at the time of a deployment.

Source: the reference grammar of the distribution project, ``[HOST[:PORT]/]PATH[:TAG][@DIGEST]``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Protocol, TypeVar

from msgspec import Meta, Struct
from msgspec.structs import replace

Digest = Annotated[str, Meta(pattern=r"^(sha256:[0-9a-f]{64})?$")]
"""The digest of an image's manifest, or of its index if it has several architectures. "": unknown."""
Architectures = list[Annotated[str, Meta(min_length=1, max_length=32)]]
"""The architectures for which a registry has an image, as GOARCH values such as ``amd64``. Empty: unknown."""

_HUB = "docker.io"


class ImageFound(Struct, frozen=True):
    """The image that a registry has under a name."""

    digest: str
    architectures: list[str]


class NamesImage(Protocol):
    """A spec with the name of an image, and its digest if that is known."""

    @property
    def image(self) -> str | None: ...
    @property
    def image_digest(self) -> str: ...
    @property
    def image_architectures(self) -> list[str]: ...


N = TypeVar("N", bound=NamesImage)


def lacks_digest(one: NamesImage) -> bool:
    """Whether the spec names an image whose digest is not known yet."""
    return one.image is not None and not one.image_digest and not digest_in(one.image)


def with_digest(one: N, resolved: Mapping[str, ImageFound]) -> N:
    """`one` with the digest and architectures in `resolved` for its image. A digest that it already has stays."""
    if one.image is None or one.image not in resolved or not lacks_digest(one):
        return one
    image = resolved[one.image]
    # All these specs are Structs, but a Protocol cannot require that.
    return replace(one, image_digest=image.digest, image_architectures=image.architectures)  # type: ignore[type-var]


def image_fields(one: NamesImage) -> dict[str, Any]:
    """The name, digest and architectures of the image, which must be copied together."""
    names = ("image", "image_digest", "image_architectures")
    return {name: getattr(one, name) for name in names}


def digest_in(image: str) -> str:
    """The digest in the name itself, or ""."""
    return image.partition("@")[2]


def known_digest(image: str, digest: str) -> str | None:
    """`digest`, or the digest in the name itself; None if both are missing."""
    return digest or digest_in(image) or None


def pinned(image: str, digest: str) -> str:
    """The name with the digest. Engines then use the digest, and the tag is only for people."""
    return f"{image}@{digest}" if digest else image


def tag_for_digest(image: str) -> str:
    """Return the name of an image with a digest on an engine that got it from another node.

    An engine knows the digest of an image only if it has pulled that from a registry.
    """
    return f"{repository(image)}:digest-{digest_in(image).partition(':')[2]}"


def repository(image: str) -> str:
    """The full name of the repository, without tag and digest: ``docker.io/library/nginx`` for ``nginx:1.27``."""
    folder, slash, last = image.partition("@")[0].rpartition("/")
    name = folder + slash + last.partition(":")[0]
    host, slash, path = name.partition("/")
    if not slash or not ("." in host or ":" in host or host == "localhost"):
        host, path = _HUB, name
    if host == _HUB and "/" not in path:
        path = f"library/{path}"
    return f"{host}/{path}"


def digest_problems(one: NamesImage) -> Iterator[tuple[str, str]]:
    """Errors in the digest and architectures, as pairs of field and message."""
    for name in ("image_digest", "image_architectures"):
        if getattr(one, name) and one.image is None:
            yield name, "expected image, too"
    if one.image_digest and one.image is not None and digest_in(one.image) not in ("", one.image_digest):
        yield "image_digest", f"expected none, or the digest in the name of the image, got {one.image_digest}"
