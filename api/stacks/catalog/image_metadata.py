"""Reads the metadata that the images of an app catalog template declare, such as their exposed ports."""

from collections.abc import Mapping

from api.deploy_engine.model.desired_state import DesiredObjects
from api.dispatch.call import Call
from api.specs import image_digest_pinning
from api.specs.parallel_image_lookup import run_concurrently_for_each
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.app_spec import AppSpec
from consensus.model.image import pinned
from consensus.model.namespace import strip_namespace
from consensus.store.tables import list_keys
from runtime.engine.image_metadata import ImageFacts

Facts = Mapping[str, ImageFacts]
"""Image metadata, by image name. The entry is empty for an image that could not be read."""


class ImageMetadataCache:
    """Looks up and caches image metadata for one install request.

    Attributes:
        running: the stack's apps before the request, by name.
        facts: the metadata of the images read so far.
    """

    def __init__(self, call: Call, stack: str) -> None:
        self._call, self._stack, state = call, stack, call.state
        self.running: dict[str, AppSpec] = {
            strip_namespace(key): to_user_facing_spec(state, state.apps[key].spec)
            for key in list_keys(state, "apps", stack)
        }
        self.facts: dict[str, ImageFacts] = {}

    async def fetch_missing_metadata(self, wanted: DesiredObjects) -> None:
        """Read the images of `wanted` into `facts`.

        A tag that the stack already runs resolves to the running digest.
        """
        call, stack = self._call, self._stack
        apps = [app for app in wanted.apps.values() if app.image not in self.facts]
        digests = {app.image: app.image_digest for app in self.running.values()}
        new = [each for app in apps for each in image_digest_pinning.list_unresolved_images(app) if each not in digests]
        # Ignore images that cannot be resolved; the deploy warns about them.
        digests |= {
            name: each.digest
            for name, each in (await image_digest_pinning.resolve_digests(call, new, stack)).resolved.items()
        }

        async def read_one(image: str) -> None:
            # Registry credentials may be used only by users of their namespace.
            name, may_read = pinned(image, digests.get(image, "")), call.reach.holds(stack)
            self.facts[image] = (await call.deps.inspect_image(name, stack) if may_read else None) or ImageFacts()

        await run_concurrently_for_each(read_one, {app.image for app in apps})
