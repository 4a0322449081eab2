"""Pre-pulls apps' images on the mirrors of their volumes, so a move or failover need not wait for a registry."""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.volume_groups import list_group_tasks
from consensus.store.state import State
from runtime.engine.errors import EngineError
from runtime.images.image_pulls import ImagePuller, ImageRequest, add_push_advice, list_image_requests
from runtime.peers.rpc import NOTHING, Service
from runtime.supervision.problems import end_problem, record_problem
from runtime.volumes.gateway import VOLUME_ERRORS
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

PULL_IMAGES = Service("volume.pull_images", str, NOTHING, 3600.0, VOLUME_ERRORS)
"""Peer service that takes a volume group's ID, and returns once the node has the images of the group's tasks."""
_POLL_S = 10.0
_REPULL_INTERVAL_S = 300.0
"""Interval between pulls of the same image. A user may delete the image, and a failed registry may recover."""


def list_images(state: State, group: VolumeGroup) -> set[ImageRequest]:
    """Return the images that the group's tasks need in order to start."""
    specs = (
        state.resolve_task_spec(task) for task in list_group_tasks(state, group) if not task.is_finished_job_attempt
    )
    return {request for spec in specs for request in list_image_requests(spec)}


class MirrorImagePrefetcher:
    """Pulls the images for the volume groups that this node mirrors. `state` returns the local cluster state."""

    def __init__(self, node_id: str, state: Callable[[], State], pulls: ImagePuller) -> None:
        self._node_id = node_id
        self._state = state
        self._pulls = pulls

    async def pull(self, group_id: str) -> None:
        """Handle PULL_IMAGES: pull all images that the group's tasks need."""
        state = self._state()
        group = state.volume_groups.get(group_id)
        for request in () if group is None else list_images(state, group):
            await self._pull(request)

    async def run(self) -> None:
        """Keep pulling the images of all groups that this node mirrors, until cancelled."""
        due_s: dict[tuple[ImageRequest, str], float] = {}
        while True:
            wanted = await trio.to_thread.run_sync(self._list_desired_images, self._state())
            for image in {request.image for request, _ in due_s} - {request.image for request in wanted}:
                end_problem("image_not_pulled_ahead", subject=image)
            # A push changes the image's name on the engine, which makes it due immediately.
            keys = [(request, self._pulls.name_on_engine(request.image, request.namespace)) for request in wanted]
            due_s = {key: due_s.get(key, trio.current_time()) for key in keys}
            for request, name in [key for key in keys if due_s[key] <= trio.current_time()]:
                try:
                    await self._pull(request)
                except VolumeError as error:
                    log.warning("image_not_pulled_ahead", reason=str(error))
                    record_problem(
                        "image_not_pulled_ahead", str(error), subject=request.image, again_s=_REPULL_INTERVAL_S
                    )
                else:
                    end_problem("image_not_pulled_ahead", subject=request.image)
                due_s[request, name] = trio.current_time() + _REPULL_INTERVAL_S
            await trio.sleep(_POLL_S)

    def _list_desired_images(self, state: State) -> set[ImageRequest]:
        groups = (group for group in state.volume_groups.values() if self._node_id in group.mirror_ids)
        return {request for group in groups for request in list_images(state, group)}

    async def _pull(self, request: ImageRequest) -> None:
        try:
            await self._pulls.ensure(request, lambda _: None)
        except EngineError as error:
            is_stored = self._state().find_registry_image(request.image, request.namespace) is not None
            reason = str(error) if is_stored else add_push_advice(request, error)
            raise VolumeError(f"node {self._node_id} cannot get image {request.image}: {reason}") from error
