"""Helper containers that run a database's image for maintenance work, rather than as app replicas.

They have no network, and the node agent does not manage them.
"""

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from runtime import labels
from runtime.engine.base import ContainerSpec, Engine
from runtime.engine.errors import ContainerNotFound
from runtime.images.image_pulls import ImagePuller, ImageRequest


class HelperContainers:
    """Starts and removes helper containers, each identified by a caller-chosen key. All methods raise EngineError."""

    def __init__(self, engine: Engine, pulls: ImagePuller, cluster_id: str, node_id: str) -> None:
        self.engine = engine
        self._pulls = pulls
        self._node_id = node_id
        self._own = labels.make_node_ownership_labels(cluster_id, node_id)

    async def ensure_image(self, app: AppSpec) -> None:
        request = ImageRequest(app.pinned_image, app.namespace, "never" if app.pull_policy == "never" else "missing")
        await self._pulls.ensure(request, lambda _: None)

    async def start(self, key: str, app: AppSpec, container: ContainerSpec) -> str:
        """Start `container` with the image of `app`, replacing any container with the same key. Returns its id."""
        await self.ensure_image(app)
        await self.remove(key)
        with self._pulls.lent_names.use(self._pulls.name_on_engine(app.pinned_image, app.namespace)) as image:
            wanted = replace(
                container,
                name=self._make_container_name(key),
                image=image,
                labels={**self._own, labels.HELPER: key},
                network="none",
                security_opt=("no-new-privileges=true",),
            )
            engine_id = await self.engine.create(wanted)
        await self.engine.start(engine_id)
        return engine_id

    async def remove(self, key: str) -> None:
        """Remove the container with this key, if any, and the empty volumes that the engine created for its image."""
        with suppress(ContainerNotFound):
            await self.engine.remove(self._make_container_name(key), force=True, volumes=True)

    async def remove_all(self, is_left_over: Callable[[str], bool]) -> None:
        for container in await self.engine.list(self._own):
            key = container.labels.get(labels.HELPER)
            if key is not None and labels.TASK not in container.labels and is_left_over(key):
                await self.remove(key)

    def _make_container_name(self, key: str) -> str:
        return f"hivemind-{self._node_id}.{key}"
