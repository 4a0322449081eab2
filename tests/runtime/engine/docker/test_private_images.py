"""Tests authenticated pulls and lookups by a real engine, against Debian's registry server."""

import secrets
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio

from runtime.engine.base import ContainerSpec, StoredImage
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker.registry_digest import fetch_registry_digest
from runtime.engine.docker_api import Docker
from runtime.engine.errors import ImageInUse, ImageNotFound, RegistryRefused
from runtime.engine.registry_login import RegistryLogin
from runtime.images.image_pulls import ImagePuller, ImageRequest
from tests.support.docker_registry import DockerRegistry

pytestmark = pytest.mark.docker


@pytest.fixture
async def docker(docker_host: str) -> AsyncIterator[Docker]:
    async with Docker(docker_host) as client:
        yield client


class OneLogin:
    """The login of namespace `shop`; others have none."""

    def __init__(self, registry: DockerRegistry, password: str) -> None:
        self.login = RegistryLogin(place=registry.host, username="ann", password=password, source="secret 'ours'")

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        return self.login if namespace == "shop" else None


@pytest.mark.parametrize("tokens", [False, True], ids=["basic", "tokens"])
async def test_a_private_image_needs_valid_credentials(docker: Docker, tmp_path: Path, tokens: bool) -> None:
    with DockerRegistry(tmp_path, tokens=tokens) as registry:
        registry.set_password("ann", "old")
        image = await registry.push(docker, "team/web:1")
        engine, logins = DockerEngine(docker), OneLogin(registry, "wrong")
        pulls = ImagePuller(engine, logins, parallel_pulls=3)

        async def pull(namespace: str = "shop") -> bool:
            return (await pulls.ensure(ImageRequest(image, namespace), lambda _: None)).pulled

        host = registry.host
        with pytest.raises(RegistryRefused, match=f"{host} rejects the credentials of secret 'ours': ") as refused:
            await pull()
        assert "wrong" not in str(refused.value)
        with pytest.raises(
            RegistryRefused, match=f"namespace 'blog' has no credentials for {host}: `hivemind registry"
        ):
            await pull("blog")
        with pytest.raises(RegistryRefused):
            await engine.look_up(image, login=logins.login)
        with pytest.raises(RegistryRefused):
            await engine.check_login(logins.login)

        logins.login = OneLogin(registry, "old").login
        await engine.check_login(logins.login)
        found = await engine.look_up(image, login=logins.login)
        assert found is not None
        assert found.architectures == ["amd64"]
        assert await fetch_registry_digest(image, logins.login) == await fetch_registry_digest(
            f"{image}@{found.digest}", logins.login
        )
        assert await fetch_registry_digest(image, logins.login) == found.digest
        assert await fetch_registry_digest(image) is None
        shared: list[bool] = []

        async def share() -> None:
            shared.append(await pull())

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(share)
        assert shared == [True, True, True], "one pull is shared"
        assert not await pull()

        registry.set_password("ann", "new")
        with pytest.raises(RegistryRefused):
            await pulls.ensure(ImageRequest(image, "shop", "always"), lambda _: None)
        await docker.images.delete(image)
        with pytest.raises(ImageNotFound, match="pull_policy is never"):
            await pulls.ensure(ImageRequest(image, "shop", "never"), lambda _: None)


async def test_private_images_are_listed_and_removed(docker: Docker, tmp_path: Path) -> None:
    """An image with several names is one image, which goes with all of them unless a container uses it."""
    with DockerRegistry(tmp_path) as registry:
        registry.set_password("ann", "pw")
        image = await registry.push(docker, "team/web:1")
        engine, login = DockerEngine(docker), OneLogin(registry, "pw").login
        ref = await engine.ensure_image(image, login=login)
        assert await engine.in_registry(f"{image}@{ref.digest}", login=login)
        assert not await engine.in_registry(f"{registry.host}/team/other:1", login=login)
    assert not await engine.in_registry(image, login=login)
    repository = image.rpartition(":")[0]
    await docker.images.tag(image, repository, tag="2")
    await docker.images.tag(image, "local/copy", tag="3")
    container = await engine.create(ContainerSpec(name=f"t{secrets.token_hex(4)}", image="local/copy:3"))

    async def found() -> list[StoredImage]:
        return [each for each in await engine.list_images() if each.image_id == ref.image_id]

    (stored,) = await found()
    assert {*stored.names} == {image, f"{repository}:2", "local/copy:3"}
    # The containerd store lists the digest under any of the names, and also keeps and counts the compressed layers.
    has_containerd_store = (await engine.info()).has_containerd_store
    repositories = {repository, "local/copy"} if has_containerd_store else {repository}
    assert stored.digests
    assert set(stored.digests) <= {f"{each}@{ref.digest}" for each in repositories}
    assert stored.containers == 1
    unpacked_bytes = sum(layer.size_bytes for layer in await engine.image_layers(ref.image_id))
    assert 0 < unpacked_bytes < stored.size_bytes if has_containerd_store else unpacked_bytes == stored.size_bytes
    with pytest.raises(ImageInUse):
        await engine.remove_image(stored)
    await engine.remove(container)
    (stored,) = await found()
    assert stored.containers == 0
    await engine.remove_image(stored)
    assert not await found()
