"""Tests that a build temporarily retags its namespace's base image without affecting other namespaces."""

import secrets
import shutil
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from runtime.builds.node_builder import NodeBuilder
from runtime.engine.base import ImageRef
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import EngineBusy, EngineError, EngineUnavailable, ImageNotFound
from runtime.engine.image_build import BuildRequest
from runtime.engine.registry_login import NoLogins
from runtime.images.image_pulls import ImagePuller, ImageRequest, PullSource
from runtime.images.temporary_image_tags import TemporaryImageTags
from runtime.node.conditions import NodeConditions
from tests.runtime.builds.test_node_builder import _KEEPER, _LIMITS, _context, _make_content
from tests.support.images import BUSYBOX_IMAGE

PRIVATE, USUAL = "sha256:private", {"web:latest": "sha256:usual"}
LOANS = {"web:latest": PRIVATE, "fresh:1": PRIVATE}


class FakeImageEngine:
    """An engine with images, and without a registry. `changed` is called before and after each change of a name."""

    def __init__(self, ids, changed=lambda: None):
        self.ids, self.changed = {**ids, **{each: each for each in (PRIVATE, *ids.values())}}, changed

    async def image_id(self, name):
        if name not in self.ids:
            raise ImageNotFound(name)
        return self.ids[name]

    async def ensure_image(self, image, **_):
        return ImageRef(image_id=await self.image_id(image), digest=None, architecture="amd64")

    async def tag(self, image, names):
        self.changed()
        self.ids |= dict.fromkeys(names, await self.image_id(image))
        self.changed()

    async def untag(self, name):
        self.changed()
        del self.ids[name]
        self.changed()


@pytest.mark.docker
async def test_other_namespaces_keep_their_image_while_a_build_borrows_its_tag(docker_host, tmp_path):
    plain, held, fresh = (f"local/{word}-{secrets.token_hex(4)}:1" for word in ("plain", "held", "fresh"))
    seen = []

    def name(image, namespace):
        return held if namespace == "shop" and image in (plain, fresh) else None

    source = SimpleNamespace(name=name, find=lambda *asked: name(*asked) and PullSource(held, None))

    async def ignore(_):
        return None

    async with Docker(docker_host) as docker:
        engine = DockerEngine(docker)
        pulls = ImagePuller(
            engine, source=source, parallel_pulls=1, lent_names=TemporaryImageTags(engine.builds, tmp_path)
        )
        await engine.builds.tag(BUSYBOX_IMAGE, [plain])
        usual = await engine.builds.image_id(plain)
        labelled = _context(f"FROM {BUSYBOX_IMAGE}\nLABEL of={held}\n")
        private = await engine.builds.build(
            labelled, BuildRequest(namespace="", images=[]).options, held, _LIMITS, ignore
        )

        async def look(event):
            if "sleep" in event.log and not seen:
                seen.append(await engine.builds.image_id(plain))
                seen.append((await pulls.ensure(ImageRequest(plain, "blog"), print)).image_id)
                with pytest.raises(EngineBusy, match="a build on this node"):
                    await pulls.ensure(ImageRequest(fresh, "blog"), print)
                # A new daemon finds the engine and the folder as a killed one leaves them.
                restarted = ImagePuller(
                    engine, parallel_pulls=1, lent_names=TemporaryImageTags(engine.builds, tmp_path)
                )
                seen.append((await restarted.ensure(ImageRequest(plain, "blog", "never"), print)).image_id)
                with pytest.raises(ImageNotFound):
                    await restarted.ensure(ImageRequest(fresh, "blog", "never"), print)
                building.cancel()

        door = SimpleNamespace(address="127.0.0.1:1", problem="")
        builder = NodeBuilder(
            "n1",
            engine.builds,
            door,
            _make_content(tmp_path),
            _KEEPER,
            pulls,
            NoLogins(),
            NodeConditions(),
            lambda _: _LIMITS,
        )
        request = BuildRequest(namespace="shop", images=["app:1"], bases=[plain, fresh])
        try:
            with trio.CancelScope() as building:
                await builder.build(request, _context(f"FROM {plain}\nRUN sleep 600\n"), look)
            assert seen == [private.image_id, usual, usual]
            assert await engine.builds.image_id(plain) == usual
        finally:
            for each in (plain, held):
                await docker.images.delete(each)


async def test_a_tag_is_borrowed_only_after_pending_calls_that_use_it():
    """A container's creation has decided on the plain name, and reaches the engine after the build has begun."""
    names, lent, done = TemporaryImageTags(FakeImageEngine(USUAL)), trio.Event(), trio.Event()

    async def build():
        async with names.override_tags({"web:latest": PRIVATE}):
            lent.set()
            await done.wait()

    async with trio.open_nursery() as nursery:
        with names.use("docker.io/library/web"):
            nursery.start_soon(build)
            await wait_all_tasks_blocked()
            assert not lent.is_set()
        await lent.wait()
        pinned = f"web@sha256:{'1' * 64}"
        with names.use("docker.io/library/web") as plain, names.use(pinned, pulls=True) as by_digest:
            assert (plain, by_digest) == ("sha256:usual", pinned)
        with pytest.raises(EngineBusy), names.use("web", pulls=True):
            pass
        done.set()
    with names.use("web") as plain:
        assert plain == "web"


async def assert_usual_images(engine, names):
    """Containers neither get the lent image nor wait for it."""
    with names.use("web:latest") as image:
        assert await engine.image_id(image) == USUAL["web:latest"], "for a container that exists already"
    pulls = ImagePuller(engine, parallel_pulls=1, lent_names=names)
    assert (await pulls.ensure(ImageRequest("web:latest", "blog", "always"), print)).image_id == USUAL["web:latest"]
    with pytest.raises(ImageNotFound):
        await pulls.ensure(ImageRequest("fresh:1", "blog"), print)
    assert engine.ids == FakeImageEngine(USUAL).ids


async def test_tags_are_restored_if_the_daemon_is_killed_at_any_point_of_a_build(tmp_path):
    remains = []

    def keep_remains():
        for asks in ("container", "build", "nothing"):
            remains.append((asks, FakeImageEngine(engine.ids), shutil.copytree(folder, tmp_path / str(len(remains)))))

    engine, folder = FakeImageEngine(USUAL, keep_remains), tmp_path / "daemon"
    folder.mkdir()
    async with TemporaryImageTags(engine, folder).override_tags(LOANS):
        assert LOANS.items() <= engine.ids.items()
    assert len(remains) == 3 * 8
    for asks, left, data_dir in remains:
        names = TemporaryImageTags(left, data_dir)
        if asks == "container":
            await assert_usual_images(left, names)
        elif asks == "build":
            async with names.override_tags({}):
                assert left.ids == FakeImageEngine(USUAL).ids
        else:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(names.run)
                while left.ids != FakeImageEngine(USUAL).ids:
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()


async def test_tags_stay_protected_if_the_engine_fails_at_the_end_of_a_build(tmp_path):
    def fail():
        raise EngineUnavailable("connection refused")

    engine = FakeImageEngine(USUAL)
    names = TemporaryImageTags(engine, tmp_path)
    with pytest.raises(EngineUnavailable):
        async with names.override_tags(LOANS):
            engine.changed = fail
    engine.changed = lambda: None
    await assert_usual_images(engine, names)


async def test_a_tag_that_a_user_has_reassigned_is_kept(tmp_path):
    engine = FakeImageEngine(USUAL)
    async with TemporaryImageTags(engine, tmp_path).override_tags(LOANS):
        engine.ids["fresh:1"] = USUAL["web:latest"]
    assert engine.ids["fresh:1"] == USUAL["web:latest"]


async def test_no_tag_is_borrowed_unless_it_is_recorded(tmp_path):
    engine = FakeImageEngine(USUAL)
    with pytest.raises(EngineError, match="cannot be recorded"):
        async with TemporaryImageTags(engine, tmp_path / "missing").override_tags(LOANS):
            pass
    assert engine.ids == FakeImageEngine(USUAL).ids
