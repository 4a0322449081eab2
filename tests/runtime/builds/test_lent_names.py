"""A build gives a base image of its namespace a plain name, which containers of other namespaces may have, too."""

from __future__ import annotations

import secrets
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from consensus.model.image_build import BuildRequest
from runtime.builds.node import NodeBuilder
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import EngineBusy
from runtime.engine.registry_login import NoLogins
from runtime.node.conditions import NodeConditions
from runtime.tasks.image_pulls import ImagePulls, ImageRequest, PullSource
from runtime.tasks.lent_names import LentNames
from tests.runtime.builds.test_node import _KEEPER, _LIMITS, _context
from tests.support.images import BUSYBOX_IMAGE


@pytest.mark.docker
async def test_others_keep_their_image_while_a_build_has_its_name(docker_host):
    plain, held, fresh = (f"local/{word}-{secrets.token_hex(4)}:1" for word in ("plain", "held", "fresh"))
    seen = []

    def name(image, namespace):
        return held if namespace == "shop" and image in (plain, fresh) else None

    source = SimpleNamespace(name=name, find=lambda *asked: name(*asked) and PullSource(held, None))

    async def ignore(_):
        return None

    async with Docker(docker_host) as docker:
        engine = DockerEngine(docker)
        pulls = ImagePulls(engine, source=source, parallel_pulls=1)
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
                building.cancel()

        door = SimpleNamespace(address="127.0.0.1:1", problem="")
        builder = NodeBuilder(
            "n1", engine.builds, door, _KEEPER, pulls, NoLogins(), NodeConditions(), lambda _: _LIMITS
        )
        request = BuildRequest(namespace="shop", images=["app:1"], bases=[plain, fresh])
        try:
            with trio.CancelScope() as building:
                await builder.build(request, _context(f"FROM {plain}\nRUN sleep 600\n"), look)
            assert seen == [private.image_id, usual]
            assert await engine.builds.image_id(plain) == usual
        finally:
            for each in (plain, held):
                await docker.images.delete(each)


async def test_a_name_is_lent_only_after_the_calls_that_use_it():
    """A container's creation has decided on the plain name, and reaches the engine after the build has begun."""
    names, lent, done = LentNames(), trio.Event(), trio.Event()

    async def find_id(name):
        return "sha256:usual"

    async def build():
        async with names.lend(["web:latest"], find_id):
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
