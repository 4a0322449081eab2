"""Tests the fallback to a local or peer copy of an image when pulling its pinned digest fails."""

import pytest
import trio

from consensus.model.image import make_local_tag_for_digest
from runtime.engine import errors
from runtime.engine.base import ImageRef
from runtime.engine.registry_login import RegistryLogin
from runtime.images.image_pulls import ImagePuller, ImageRequest, PullSource

IMAGE = f"ghcr.io/web:1@sha256:{'1' * 64}"
FETCHED = make_local_tag_for_digest(IMAGE)
FAILURES = [
    errors.ImageNotFound("manifest unknown"),
    errors.ImagePullFailed("toomanyrequests"),
    errors.RegistryRefused("requested access to the resource is denied"),
    errors.EngineBusy("503"),
    errors.InvalidSpec("400"),
    errors.LoginUnavailable("the credential helper failed"),
]


class Node:
    """The engine, the credentials, the records of images and the peers of a node whose pulls end in `failure`."""

    def __init__(self, failure, source=None):
        self.failure, self.images, self.peer_has_it = failure, set(), True
        self.pulled, self.fetched, self.is_private = 0, 0, None
        self.pulls = ImagePuller(self, self, self, source, parallel_pulls=1)
        self.pulls.fetch = self.fetch

    async def ensure_image(self, image, *, policy, **_):
        if image in self.images and policy != "always":
            return ImageRef(image_id="web", digest=None, architecture="amd64")
        if policy == "never":
            raise errors.ImageNotFound("not on this node")
        self.pulled += 1
        raise self.failure

    async def login_for(self, image, namespace):
        if isinstance(self.failure, errors.LoginUnavailable):
            raise self.failure

    async def record_pull(self, image, namespace, name, *, login):
        self.is_private = login

    def must_ask(self, image, namespace, name):
        return False

    async def free_space_after_failed_pull(self):
        return False

    async def fetch(self, image, namespace, name):
        self.fetched += 1
        self.images |= {name} if self.peer_has_it else set()
        return self.peer_has_it

    async def ensure(self, image=IMAGE, policy="missing"):
        return await self.pulls.ensure(ImageRequest(image, "shop", policy), lambda _: None)


@pytest.mark.parametrize("policy", ["missing", "always"])
@pytest.mark.parametrize("failure", FAILURES, ids=repr)
async def test_a_peer_provides_the_image_as_soon_as_it_has_it(failure, policy):
    node = Node(failure)
    node.peer_has_it = False
    with pytest.raises(type(failure), match=str(failure)):
        await node.ensure(policy=policy)
    # A refusal is remembered meanwhile.
    node.peer_has_it = True
    found = await node.ensure(policy=policy)
    assert (node.pulls.name_on_engine(IMAGE, "shop"), node.pulls.resolved(IMAGE, "shop")) == (FETCHED, found)
    assert node.is_private is not isinstance(failure, errors.ImageNotFound), "other namespaces get no private image"
    pulled = node.pulled
    await node.ensure(policy=policy)
    assert node.fetched == 2
    assert policy == "always" or node.pulled == pulled


@pytest.mark.parametrize("failure", FAILURES, ids=repr)
async def test_pull_policy_always_falls_back_to_the_local_image(failure):
    node = Node(failure)
    node.images.add(IMAGE)
    await node.ensure(policy="always")
    assert (node.fetched, node.pulls.name_on_engine(IMAGE, "shop")) == (0, IMAGE)


@pytest.mark.parametrize(
    ("failure", "image", "policy"),
    [
        (errors.ImagePullFailed("503"), "ghcr.io/web:1", "missing"),
        (errors.ImageNotFound("not on this node"), IMAGE, "never"),
        (errors.ImagePullFailed("no space left on device"), IMAGE, "missing"),
        (errors.EngineUnavailable("no socket"), IMAGE, "missing"),
    ],
)
async def test_no_peer_is_asked_where_that_cannot_help(failure, image, policy):
    node = Node(failure)
    with pytest.raises(type(failure)):
        await node.ensure(image, policy)
    assert not node.fetched


async def test_a_node_responds_to_a_peer_while_all_its_pulls_wait_for_that_peer(autojump_clock):
    node, other = Node(errors.ImagePullFailed("503")), f"ghcr.io/db@sha256:{'2' * 64}"
    node.images.add(other)

    async def fetch(*arguments):
        await node.ensure(other, "never")
        return await node.fetch(*arguments)

    node.pulls.fetch = fetch
    with trio.fail_after(1):
        assert (await node.ensure()).pulled


class FakePullSource:
    NAME = f"127.0.0.1:4484/shop/web@sha256:{'3' * 64}"

    def name(self, image, namespace):
        return self.NAME

    def find(self, image, namespace):
        return PullSource(self.NAME, RegistryLogin(place="127.0.0.1:4484", username="u", password="x", source="own"))


async def test_an_image_of_the_built_in_registry_comes_from_a_peer_too():
    node = Node(errors.ImagePullFailed("status: 503"), FakePullSource())
    found = await node.ensure("web:1")
    assert node.pulls.name_on_engine("web:1", "shop") in node.images
    assert node.pulls.resolved("web:1", "shop") == found
