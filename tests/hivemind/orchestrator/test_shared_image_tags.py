"""Tests that apps that share an image tag get its new image together, regardless of when each was last checked."""

from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.image import ImageFound
from consensus.model.image_update import ImageUpdates
from consensus.queries.apps.image_updates import list_due_image_updates
from hivemind.orchestrator.apps.image_updates import ImageUpdateWatcher
from tests.consensus.making import Feed, spec

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")


async def test_a_new_image_resolves_related_images_before_any_rollout() -> None:
    feed = Feed()
    feed.add_nodes(1)
    for name, image in {"app": "shop", "migrate": "shop", "blog": "blog"}.items():
        watched = replace(spec(name, 1), image=image, image_digest=OLD, image_updates=ImageUpdates(mode="auto"))
        feed.accepted(c.DeployApp(watched))
    feed.accepted(c.RecordImageCheck("migrate", (), ""), c.RecordImageCheck("blog", (), ""))

    async def propose(command: Any) -> Any:
        return SimpleNamespace(outcome=feed(command))

    async def resolve(image: str, namespace: str) -> ImageFound:
        return ImageFound(NEW, [])

    async def compare(*arguments: object) -> bool:
        return False

    proposer = SimpleNamespace(propose=propose)
    watcher = ImageUpdateWatcher(
        feed.fsm, proposer, None, resolve=resolve, compare=compare, scan=None, wall_s=lambda: 1010.0
    )
    await watcher._check_or_update_app("app")
    state = feed.state
    assert {name for name, app in state.apps.items() if list_due_image_updates(state, app)} == {"app", "migrate"}
    assert not state.deployments
