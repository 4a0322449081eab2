"""Where this node's engine pulls an image that the cluster holds."""

from __future__ import annotations

from collections.abc import Callable

from consensus.model.image import pinned
from consensus.store.state import State
from runtime.engine.errors import ImagePullFailed
from runtime.registry.door import Door
from runtime.registry.paths import name_at
from runtime.tasks.image_pulls import PullSource


class ClusterSource:
    """Implements `runtime.tasks.image_pulls.ImageSource`.

    `obstacle`: why this node's engine cannot reach its registry; "" if it can.
    """

    def __init__(self, state: Callable[[], State], door: Door, *, obstacle: str) -> None:
        self._state = state
        self._door = door
        self._obstacle = obstacle

    def name(self, image: str, namespace: str) -> str | None:
        """The name on this node's engine of an image that the cluster holds; None for any other image."""
        version = self._state().find_held_image(image, namespace)
        return None if version is None else pinned(name_at(self._door.address, namespace, image), version.digest)

    def find(self, image: str, namespace: str) -> PullSource | None:
        """Where to pull `image` for a container of `namespace`; None if the cluster does not hold it.

        Raises ImagePullFailed if this node cannot get it.
        """
        name = self.name(image, namespace)
        if name is None:
            return None
        problem = self._obstacle or self._door.problem
        if problem:
            raise ImagePullFailed(f"cannot pull {image}, which the cluster holds: {problem}")
        return PullSource(name, self._door.login)
