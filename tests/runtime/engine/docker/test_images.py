"""Tests tag lookups in a registry and pulls by digest, with a real engine."""

import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from typing import Any

import pytest
from msgspec.structs import replace

from consensus.model.image import ImageFound
from runtime.engine.base import ContainerSpec
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker.image_conversion import (
    PresentImage,
    image_layers,
    parse_present_image,
    parse_registry_lookup,
)
from runtime.engine.docker_api import Docker, DockerError
from runtime.engine.errors import EngineError, ImageNotFound, InvalidSpec
from tests.support.addresses import refusing_server
from tests.support.engine_api import EngineApi
from tests.support.images import BUSYBOX_IMAGE, busybox_archive
from tests.support.registry import Registry


@pytest.fixture
def registry() -> Iterator[Registry]:
    with Registry() as started:
        yield started


@pytest.fixture
async def docker(docker_host: str) -> AsyncIterator[Docker]:
    api = EngineApi(docker_host)
    if not api.has_image(BUSYBOX_IMAGE):
        api.load_image(busybox_archive())
    async with Docker(docker_host) as client:
        yield client


_ID, _DIGEST, _OTHER = (f"sha256:{digit * 64}" for digit in "012")


@pytest.mark.parametrize(
    ("name", "digests", "of_registry"),
    [
        ("nginx:1.27", {_DIGEST}, True),
        ("docker.io/library/nginx", {_DIGEST}, True),
        ("quay.io/team/web:3", {_OTHER}, True),
        ("web:3", set(), False),
    ],
)
def test_local_images_are_recognized(name: str, digests: set[str], of_registry: bool) -> None:
    """A local image that was tagged or loaded under a name has no digest in that name's repository."""
    pulled = {"Id": _ID, "RepoDigests": [f"nginx@{_DIGEST}", f"quay.io/team/web@{_OTHER}"]}
    assert parse_present_image(name, pulled) == PresentImage(frozenset(digests), of_registry)
    assert parse_present_image(name, {"Id": _ID, "RepoDigests": None}) == PresentImage(frozenset(), False)


_BUILT = {"Id": _DIGEST, "RepoDigests": [f"127.0.0.1:5000/web@{_DIGEST}"]}


@pytest.mark.parametrize(
    ("identity", "of_registry"),
    [
        (None, None),
        ({"Build": [{"Ref": "b"}]}, None),
        ({"Pull": [{"Repository": "127.0.0.1/web"}]}, True),
        ({"Pull": [{"Repository": "docker.io/library/web"}]}, None),
    ],
)
def test_image_origin_is_detected_with_the_containerd_store(
    identity: dict[str, Any] | None, of_registry: bool | None
) -> None:
    """Every image has a digest under its name, wherever it is from. `Identity` can prove only that it was pulled."""
    assert parse_present_image("127.0.0.1:5000/web:1", {**_BUILT, "Identity": identity}).of_registry is of_registry


@pytest.mark.parametrize(
    ("name", "listed"),
    [
        ("nas:5000/team/app", "docker.io/nas/team/app"),
        ("nas:5000/app", "docker.io/nas/app"),
        ("nas.test:5000/app", "nas.test/app"),
        ("localhost:5000/app", "localhost/app"),
        ("ghcr.io/team/app", "ghcr.io/team/app"),
        ("nginx", "docker.io/library/nginx"),
    ],
)
def test_a_pulled_image_is_recognised_by_the_name_that_docker_lists(name: str, listed: str) -> None:
    document = {"Id": _DIGEST, "RepoDigests": [f"{name}@{_DIGEST}"], "Identity": {"Pull": [{"Repository": listed}]}}
    assert parse_present_image(f"{name}:1", document).of_registry is True


def test_layers_of_reproducible_images_are_identified() -> None:
    """Such images have the same history, without times and commands, but other layers."""
    history = [{"Size": 5}, {"Size": 0, "CreatedBy": "ENV A=1"}, {"Size": 7}]
    one, other = (image_layers({"Id": _ID, "RootFS": {"Layers": ["a", top]}}, history) for top in "bc")
    assert [layer.size_bytes for layer in one] == [7, 5]
    assert one[0] == other[0]
    assert one[1] != other[1]


def test_image_architectures_are_read_from_the_registry() -> None:
    """An index made by buildx contains an attestation for each image."""
    platforms = [
        {"architecture": "arm64", "os": "linux", "variant": "v8"},
        {"architecture": "amd64", "os": "linux"},
        {"architecture": "amd64", "os": "windows"},
        {"architecture": "unknown", "os": "unknown"},
        {"architecture": "arm", "os": "linux", "variant": "v6"},
        {"architecture": "arm", "os": "linux", "variant": "v7"},
    ]
    document = {"Descriptor": {"digest": "sha256:1"}, "Platforms": platforms}
    assert parse_registry_lookup(document) == ImageFound("sha256:1", ["amd64", "arm", "arm64"])
    assert parse_registry_lookup({"Descriptor": {"digest": "sha256:1"}, "Platforms": None}).architectures == []


@pytest.mark.docker
async def test_the_image_of_the_process_engine_is_not_pulled(docker: Docker) -> None:
    with pytest.raises(InvalidSpec, match="use an image such as nginx"):
        await DockerEngine(docker).ensure_image("hivemind/whoami:latest")


@pytest.mark.docker
async def test_an_unchanged_tag_is_resolved_without_a_pull(docker: Docker, registry: Registry) -> None:
    """Docker Hub counts each GET of a manifest as a pull."""
    engine, name = DockerEngine(docker), f"t{secrets.token_hex(4)}:1"
    image = f"{registry.host}/{name}"
    old = registry.push(name, VERSION="old")
    assert await engine.look_up(image) == ImageFound(old, ["amd64", "arm64"])
    registry.asked.clear()
    assert await engine.look_up(image) == ImageFound(old, ["amd64", "arm64"])
    assert registry.asked == [f"HEAD {name}"]
    new = registry.push(name, VERSION="new")
    assert await engine.look_up(image) == ImageFound(new, ["amd64", "arm64"])


@pytest.mark.docker
async def test_a_locally_built_image_is_not_looked_up(docker: Docker, registry: Registry) -> None:
    """This holds even if the registry has another image of that name, and for every image store."""
    engine, path = DockerEngine(docker), f"t{secrets.token_hex(4)}"
    name = f"{registry.host}/{path}"
    await docker.images.tag(BUSYBOX_IMAGE, name, tag="1")
    try:
        assert await engine.look_up(f"{name}:1") is None
        registry.push(f"{path}:1", VERSION="foreign")
        assert await engine.look_up(f"{name}:1") is None
        old = registry.push(f"{path}:2", VERSION="old")
        async with docker.images.pull(f"{name}:2") as steps:
            assert [step async for step in steps]
        assert await engine.look_up(f"{name}:2") == ImageFound(old, ["amd64", "arm64"])
        new = registry.push(f"{path}:2", VERSION="new")
        assert await engine.look_up(f"{name}:2") == ImageFound(new, ["amd64", "arm64"])
    finally:
        for tag in ("1", "2"):
            with suppress(DockerError):
                await docker.images.delete(f"{name}:{tag}", force=True)


@pytest.mark.docker
async def test_pinned_images_work_on_a_real_engine(docker: Docker, registry: Registry) -> None:
    engine, name = DockerEngine(docker), f"{registry.host}/t{secrets.token_hex(4)}"
    path = name.removeprefix(f"{registry.host}/")
    old = registry.push(f"{path}:1", VERSION="old")
    assert await engine.look_up(f"{name}:1") == ImageFound(old, ["amd64", "arm64"])
    assert not await docker.images.list(filters={"reference": [name]})
    new = registry.push(f"{path}:1", VERSION="new")
    assert await engine.look_up(f"{name}:1") == ImageFound(new, ["amd64", "arm64"])
    with pytest.raises(ImageNotFound, match="manifest unknown"):
        await engine.look_up(f"{name}:2")
    asked = f"{name}:1@{old}"
    try:
        ref = await engine.ensure_image(asked)
        assert ref.digest == old
        registry.close()
        # The image is present, so the registry is not asked again.
        assert ref.pulled
        assert await engine.ensure_image(asked) == replace(ref, pulled=False)
        engine_id = await engine.create(ContainerSpec(name=path, image=asked, args=("true",)))
        try:
            shown = await docker.containers.container(engine_id).show()
            assert (shown["Config"]["Image"], shown["Image"]) == (asked, ref.image_id)
            assert "VERSION=old" in shown["Config"]["Env"]
        finally:
            await engine.remove(engine_id)
        with refusing_server() as server, pytest.raises(EngineError, match="connection refused"):
            await engine.look_up(f"{server}/{path}:1")
    finally:
        await docker.images.delete(asked, force=True)
