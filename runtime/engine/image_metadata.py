"""Read an image's declared volumes, ports and command from its registry, without pulling the image."""

import posixpath
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
from msgspec import Struct

from runtime.engine.registry_client import MAX_DOCUMENT_BYTES, RegistryClient, RegistryError


class ImageFacts(Struct, frozen=True, kw_only=True):
    """The metadata declared in an image's configuration.

    Attributes:
        volumes: the paths of its `VOLUME` instructions.
        ports: the TCP ports of its `EXPOSE` instructions, the lowest first.
        env: only its environment variables that begin with PG, which describe a PostgreSQL image.
        entrypoint, command: its `ENTRYPOINT` and `CMD`.
    """

    volumes: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    env: Mapping[str, str] = {}
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()


class _RuntimeConfig(Struct, frozen=True, rename="pascal"):
    volumes: dict[str, Any] | None = None
    exposed_ports: dict[str, Any] | None = None
    env: list[str] | None = None
    entrypoint: list[str] | None = None
    cmd: list[str] | None = None


class _Config(Struct, frozen=True):
    config: _RuntimeConfig | None = None


def build_image_facts(
    volumes: Iterable[str] | None, ports: Iterable[str] | None, env: Iterable[str] | None
) -> ImageFacts:
    """Build `ImageFacts` from the `Volumes`, `ExposedPorts` and `Env` fields of an image's configuration."""
    texts = (text.removesuffix("/tcp") for text in ports or ())
    numbers = {int(text) for text in texts if text.isdecimal() and len(text) <= 5}
    variables = (text.partition("=") for text in env or ())
    return ImageFacts(
        # The engine resolves a relative path against the root directory.
        volumes=tuple(sorted({posixpath.normpath("/" + path.lstrip("/")) for path in volumes or ()})),
        ports=tuple(sorted(number for number in numbers if 0 < number < 65536)),
        env={name: value for name, _, value in variables if name.startswith("PG")},
    )


async def fetch_image_facts(client: RegistryClient, repository: str, digest: str) -> ImageFacts:
    """Fetch the metadata of an image, or of the first Linux image in an index. Raises RegistryError."""
    manifest = await client.fetch_manifest(repository, digest)
    if inner := [each for each in manifest.manifests or () if each.platform and each.platform.get("os") == "linux"]:
        manifest = await client.fetch_manifest(repository, inner[0].digest)
    if manifest.config is None:
        raise RegistryError("has no Linux image with this name")
    return parse_image_config(await client.fetch_blob(repository, manifest.config, max_bytes=MAX_DOCUMENT_BYTES))


def parse_image_config(content: bytes) -> ImageFacts:
    """Parse an image's JSON configuration into `ImageFacts`. Raises RegistryError."""
    try:
        process = msgspec.json.decode(content, type=_Config).config or _RuntimeConfig()
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise RegistryError(f"sent no valid image configuration: {error}") from None
    facts = build_image_facts(process.volumes, process.exposed_ports, process.env)
    return msgspec.structs.replace(facts, entrypoint=tuple(process.entrypoint or ()), command=tuple(process.cmd or ()))
