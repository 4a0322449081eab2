"""Tells this node's container engine where to pull images that are stored in the cluster's registry."""

from collections.abc import Callable

from consensus.model.image import pinned
from consensus.store.state import State
from runtime.engine.errors import ImagePullFailed
from runtime.images.image_pulls import PullSource
from runtime.registry.listener import RegistryListener
from runtime.registry.repository_paths import to_engine_name


class ClusterImageSource:
    """Resolves cluster images to this node's loopback registry.

    Implements `runtime.images.image_pulls.ClusterRegistryLookup`. `obstacle` is the reason why this node's engine
    cannot reach the registry, or "" if it can.
    """

    def __init__(self, state: Callable[[], State], door: RegistryListener, *, obstacle: str) -> None:
        self._state = state
        self._door = door
        self._obstacle = obstacle

    def name(self, image: str, namespace: str) -> str | None:
        """Return the engine's name for an image in the cluster's registry, or None for any other image."""
        version = self._state().find_registry_image(image, namespace)
        return None if version is None else pinned(to_engine_name(self._door.address, namespace, image), version.digest)

    def find(self, image: str, namespace: str) -> PullSource | None:
        """Return where to pull `image` for a container in `namespace`, or None if it is not in the registry.

        Raises ImagePullFailed if this node cannot reach its registry.
        """
        name = self.name(image, namespace)
        if name is None:
            return None
        problem = self._obstacle or self._door.problem
        if problem:
            raise ImagePullFailed(f"cannot pull {image}, which the cluster holds: {problem}")
        return PullSource(name, self._door.login)
