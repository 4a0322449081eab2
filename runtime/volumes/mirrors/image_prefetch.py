"""Pre-pulls apps' images on the mirrors of their volumes, so a move or failover need not wait for a registry."""

from collections.abc import Callable, Mapping

import structlog
import trio
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.task import Task
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.volume_groups import has_lost_writer, list_group_tasks
from consensus.store.state import State
from runtime.engine.errors import EngineError, ImageNotFound, RegistryRefused
from runtime.images.image_pulls import ImagePuller, ImageRequest, add_push_advice, list_image_requests
from runtime.peers.rpc import NOTHING, Service
from runtime.supervision.problems import end_problem, record_problem
from runtime.volumes.gateway import VOLUME_ERRORS
from runtime.volumes.mirrors.services import MirrorStatus
from runtime.volumes.results import VolumeError

log = structlog.get_logger()

PULL_IMAGES = Service("volume.pull_images", str, NOTHING, 3600.0, VOLUME_ERRORS)
"""Peer service that takes a volume group's ID, and returns once the node has the images of the group's tasks."""
_POLL_S = 10.0
_REPULL_INTERVAL_S = 300.0
"""Interval between pulls of the same image. A user may delete the image, and a failed registry may recover."""
_ImageKey = tuple[ImageRequest, str]
"""A request, and the image's name on the engine. A push changes that name, so earlier attempts no longer count."""


def _list_unfinished_tasks(state: State, group: VolumeGroup) -> list[Task]:
    return [task for task in list_group_tasks(state, group) if not task.is_finished_job_attempt]


def list_images(state: State, group: VolumeGroup) -> set[ImageRequest]:
    """Return the images that the group's tasks need in order to start."""
    specs = map(state.resolve_task_spec, _list_unfinished_tasks(state, group))
    return {request for spec in specs for request in list_image_requests(spec)}


class MirrorImagePrefetcher:
    """Pulls the images for the volume groups that this node mirrors. `state` returns the local cluster state."""

    def __init__(self, node_id: str, state: Callable[[], State], pulls: ImagePuller) -> None:
        self._node_id = node_id
        self._state = state
        self._pulls = pulls
        self._failures: dict[_ImageKey, str] = {}

    async def pull(self, group_id: str) -> None:
        """Handle PULL_IMAGES: pull all images that the group's tasks need."""
        state = self._state()
        group = state.volume_groups.get(group_id)
        for request in () if group is None else list_images(state, group):
            await self._pull(request)

    async def run(self) -> None:
        """Keep pulling the images of all groups that this node mirrors, until cancelled."""
        due_s: dict[_ImageKey, float] = {}
        try:
            while True:
                wanted = await trio.to_thread.run_sync(self._map_desired_images, self._state())
                for image in {request.image for request, _ in due_s} - {request.image for request in wanted}:
                    end_problem("image_not_pulled_ahead", subject=image)
                due_s = {key: due_s.get(key, trio.current_time()) for key in map(self._make_key, wanted)}
                self._failures = {key: reason for key, reason in self._failures.items() if key in due_s}
                for key in due_s:
                    # A failover may be waiting because of the last failure, which must therefore be recent.
                    if due_s[key] <= trio.current_time() or (wanted[key[0]] and key in self._failures):
                        await self._pull_ahead(key[0])
                        due_s[key] = trio.current_time() + _REPULL_INTERVAL_S
                await trio.sleep(_POLL_S)
        finally:
            self._failures = {}
            for request, _ in due_s:
                end_problem("image_not_pulled_ahead", subject=request.image)

    def add_image_problems(self, statuses: Mapping[str, MirrorStatus]) -> dict[str, MirrorStatus]:
        """Return `statuses`, which are by volume key, with the failed pulls that their groups' tasks depend on."""
        state, result = self._state(), dict(statuses)
        for group in state.volume_groups.values() if self._failures else ():
            if keys := statuses.keys() & group.keys.values():
                tasks = (task for task in _list_unfinished_tasks(state, group) if task.wanted)
                reasons = [self._find_failure(state.resolve_task_spec(task)) for task in tasks]
                if problem := next(filter(None, reasons), ""):
                    for key in keys:
                        result[key] = replace(statuses[key], image_problem=problem, starts_no_task=all(reasons))
        return result

    def _find_failure(self, spec: AppSpec) -> str:
        keys = map(self._make_key, list_image_requests(spec))
        return next((self._failures[key] for key in keys if key in self._failures), "")

    def _make_key(self, request: ImageRequest) -> _ImageKey:
        return request, self._pulls.name_on_engine(request.image, request.namespace)

    def _map_desired_images(self, state: State) -> dict[ImageRequest, bool]:
        """Return the images to pull, each with whether a group that has lost its writer needs it."""
        wanted: dict[ImageRequest, bool] = {}
        for group in state.volume_groups.values():
            for request in list_images(state, group) if self._node_id in group.mirror_ids else ():
                wanted[request] = wanted.get(request, False) or has_lost_writer(state, group)
        return wanted

    async def _pull_ahead(self, request: ImageRequest) -> None:
        known = self._failures.get(self._make_key(request))
        try:
            await self._pull(request)
        except VolumeError as error:
            if str(error) != known:
                log.warning("image_not_pulled_ahead", reason=str(error))
            record_problem(
                "image_not_pulled_ahead",
                str(error),
                subject=request.image,
                again_s=_REPULL_INTERVAL_S,
                is_lasting=isinstance(error.__cause__, ImageNotFound | RegistryRefused),
            )

    async def _pull(self, request: ImageRequest) -> None:
        key = self._make_key(request)
        try:
            await self._pulls.ensure(request, lambda _: None)
        except EngineError as error:
            is_stored = self._state().find_registry_image(request.image, request.namespace) is not None
            reason = str(error) if is_stored else add_push_advice(request, error)
            self._failures[key] = f"node {self._node_id} cannot get image {request.image}: {reason}"
            raise VolumeError(self._failures[key]) from error
        self._failures.pop(key, None)
        end_problem("image_not_pulled_ahead", subject=request.image)
