"""Tests image pulls with credentials, on an engine that rejects some of them."""

import pytest
import trio
import trio.testing

from consensus.model.app_spec import AppSpec
from consensus.model.side_container import SideContainer
from runtime.engine.errors import ImageNotFound, ImagePullFailed, RegistryRefused
from runtime.engine.registry_login import RegistryLogin
from runtime.images.image_pulls import REFUSAL_BACKOFF_S, ImagePuller, ImageRequest, PullSource, list_image_requests
from tests.runtime.fake_engine import FakeEngine


class Logins:
    def __init__(self) -> None:
        self.password = "wrong"

    async def login_for(self, image: str, namespace: str) -> RegistryLogin | None:
        return RegistryLogin(place="ghcr.io", username="ann", password=self.password, source="secret 'ghcr'")


async def test_rejected_credentials_are_retried_after_a_delay_or_a_change(
    autojump_clock: trio.testing.MockClock,
) -> None:
    engine, logins = FakeEngine(), Logins()
    pulls = ImagePuller(engine, logins, parallel_pulls=1)
    engine.pull_error = RegistryRefused("unauthorized")

    async def asked(*, by_user: bool = False) -> int:
        """Try to pull. Returns how often the engine has been asked so far."""
        with pytest.raises(RegistryRefused, match=r"ghcr\.io rejects the credentials of secret 'ghcr': unauthorized"):
            await pulls.ensure(ImageRequest("ghcr.io/web:1", "shop", by_user=by_user), lambda _: None)
        return engine.count("ensure_image")

    assert [await asked(), await asked(), await asked(by_user=True), await asked()] == [1, 1, 2, 2]
    await trio.sleep(REFUSAL_BACKOFF_S)
    assert await asked() == 3
    logins.password = "also wrong"
    assert [await asked(), await asked()] == [4, 4]
    engine.pull_error, logins.password = None, "right"
    assert (await pulls.ensure(ImageRequest("ghcr.io/web:1", "shop"), lambda _: None)).image_id


async def test_tags_with_the_same_digest_share_one_pull(autojump_clock: trio.testing.MockClock) -> None:
    engine = FakeEngine()
    engine.pull_s = 1.0
    pulls = ImagePuller(engine, parallel_pulls=3)
    digest = f"sha256:{'1' * 64}"
    async with trio.open_nursery() as nursery:
        for image in (f"web:1@{digest}", f"docker.io/library/web:2@{digest}", f"web@{digest}", "web:1"):
            nursery.start_soon(pulls.ensure, ImageRequest(image, "shop"), lambda _: None)
    assert engine.count("ensure_image") == 2
    assert pulls.resolved(f"web@{digest}", "default") is not None


class FakePullSource:
    """The cluster holds `web:1` for namespace `shop`."""

    def name(self, image: str, namespace: str) -> str | None:
        return "127.0.0.1:4484/shop/web:1" if (image, namespace) == ("web:1", "shop") else None

    def find(self, image: str, namespace: str) -> PullSource | None:
        name = self.name(image, namespace)
        login = RegistryLogin(place="127.0.0.1:4484", username="hivemind", password="x", source="the registry")
        return None if name is None else PullSource(name, login)


async def test_cluster_images_have_a_different_tag_on_the_engine() -> None:
    engine = FakeEngine()
    pulls = ImagePuller(engine, source=FakePullSource(), parallel_pulls=1)
    found = await pulls.ensure(ImageRequest("web:1", "shop"), lambda _: None)
    assert found.image_id == "sha256:127.0.0.1:4484/shop/web:1"
    assert (pulls.resolved("web:1", "shop"), pulls.resolved("web:1", "default")) == (found, None)
    assert pulls.name_on_engine("web:1", "shop") == "127.0.0.1:4484/shop/web:1"
    assert pulls.name_on_engine("web:1", "default") == "web:1"
    assert (await pulls.ensure(ImageRequest("web:1", "default"), lambda _: None)).image_id == "sha256:web:1"
    engine.pull_error = ImagePullFailed("dial tcp 127.0.0.1:4484: connect: connection refused")
    with pytest.raises(ImagePullFailed, match=r"web:1, which the cluster holds: this node's engine does not reach"):
        await pulls.ensure(ImageRequest("web:1", "shop", "always"), lambda _: None)


class EmptyEngine(FakeEngine):
    async def ensure_image(self, image, *, policy="missing", **options):
        if policy == "never":
            raise ImageNotFound(f"image {image} is not on this node, and its pull_policy is never")
        return await super().ensure_image(image, policy=policy, **options)


async def test_pull_policy_never_does_not_apply_to_cluster_images() -> None:
    pulls = ImagePuller(EmptyEngine(), source=FakePullSource(), parallel_pulls=1)
    request = ImageRequest("web:1", "shop", "never")
    assert (await pulls.ensure(request, lambda _: None)).image_id == "sha256:127.0.0.1:4484/shop/web:1"
    with pytest.raises(ImageNotFound):
        await pulls.ensure(ImageRequest("web:1", "blog", "never"), lambda _: None)
    with pytest.raises(ImageNotFound):
        await pulls.ensure(request, lambda _: None, only_local=True)


@pytest.mark.parametrize(("main", "side"), [("never", "missing"), ("missing", "never")])
def test_each_container_has_its_own_pull_policy(main, side) -> None:
    sidecar = SideContainer(name="log", image="log:1", pull_policy=side)
    spec = AppSpec(name="web", image="web:1", pull_policy=main, sidecars=[sidecar])
    assert {each.image: each.policy for each in list_image_requests(spec)} == {"web:1": main, "log:1": side}
