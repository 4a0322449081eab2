"""Executes task operations (pull, create, start, stop, remove) on the container engine, with bounded concurrency."""

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, NoReturn

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.anonymous_volume import mounted
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.devices import DeviceAllocation
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeFacts
from consensus.queries.network.hostnames import find_stable_hostname
from consensus.queries.volumes.single_writer_rule import list_single_writer_volumes
from consensus.replica.state_machine import StateMachine
from runtime import labels
from runtime.agent_config import AgentConfig
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.data_mounts.plan import NOTHING_DELIVERED, DeliveredMountsAndEnv
from runtime.engine.base import ContainerSpec, ContainerState, Engine, PullProgress
from runtime.engine.errors import (
    ContainerNotFound,
    EngineError,
    EngineUnavailable,
    ForeignImage,
    ImageNotFound,
    NameConflict,
    PathNotFound,
)
from runtime.images.image_pulls import ImagePuller, ImageRequest
from runtime.logs.retained_logs import RetainedLogs
from runtime.network.overlay.attachment import Admit, Attach, NetworkNotReady
from runtime.tasks.container_spec import ReplicaSettings, container_spec
from runtime.tasks.lifecycle_effects import (
    CreateContainer,
    EnsureImage,
    InspectContainer,
    Operation,
    Remove,
    StartContainer,
    StopContainer,
)
from runtime.tasks.lifecycle_inputs import OperationFailed, OperationProgressed, OperationSucceeded
from runtime.tasks.major_version_check import check_major_version
from runtime.tasks.service_links import make_service_env_vars
from runtime.tasks.sidecar_specs import SideContainerSpec
from runtime.volumes.fence.fences import Fences
from runtime.volumes.layers.site_files import SiteFileSaver, SiteFilesNotSaved, make_site_labels
from runtime.volumes.layers.transfers import ContainerToVolumeCopier
from runtime.volumes.mounting.anonymous import AnonymousVolumes
from runtime.volumes.mounting.mount_directories import MountDirectoryPreparer, require_safe_mounts
from runtime.volumes.mounting.ownership import chown_added_volumes
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.scratch_manager import ScratchController
from runtime.volumes.results import VolumeBusy, VolumeNotHere
from runtime.volumes.undo.update_snapshots import PreUpdateSnapshotTaker

_MEBIBYTE = 1024 * 1024


class _SecondWriter(Exception):
    """Starting a container would give its data a second writer. The start counts as failed, which raises an alert."""


class ContainerDeps(Struct, frozen=True, kw_only=True):
    """The parts of a node that its containers are created, started and removed with.

    Attributes:
        facts: determine which image architectures this machine can run.
        data: delivers secrets and configs.
        kept_logs: receives the logs of containers before they are removed.
        fences: fences the replicas whose volumes fail over automatically.
        attach: returns the network for a new container.
        admit: called before each start, to check that the node has set up the task's network isolation.
        now_s: the wall clock, for times that users see.
    """

    cluster_id: str
    node_id: str
    facts: NodeFacts
    engine: Engine
    images: ImagePuller
    volumes: VolumeProvider
    data: SecretAndConfigDelivery
    kept_logs: RetainedLogs
    fences: Fences
    attach: Attach
    admit: Admit
    now_s: Callable[[], float]


class EngineOperationRunner:
    """Executes the operations that task lifecycles request.

    `perform` returns the lifecycle's next input. An engine error becomes a `OperationFailed` input.

    Args:
        container: returns the last known state of a task's container.
        request_ping: called when the engine does not respond.
    """

    def __init__(
        self,
        deps: ContainerDeps,
        config: AgentConfig,
        fsm: StateMachine,
        *,
        scratch: ScratchController,
        anonymous: AnonymousVolumes,
        transfers: ContainerToVolumeCopier,
        site_files: SiteFileSaver,
        snapshots: PreUpdateSnapshotTaker,
        container: Callable[[str], ContainerState | None],
        request_ping: Callable[[], None],
    ) -> None:
        self.fences = deps.fences
        self._deps = deps
        self._fsm = fsm
        self._engine = deps.engine
        self._images = deps.images
        self._volumes = deps.volumes
        self._container = container
        self._request_ping = request_ping
        self._scratch = scratch
        self._snapshots = snapshots
        self._anonymous = anonymous
        self._transfers = transfers
        self._site_files = site_files
        self._files = MountDirectoryPreparer(deps.engine, deps.volumes, scratch)
        self._starts = trio.CapacityLimiter(config.parallel_starts)
        self._stops = trio.CapacityLimiter(config.parallel_stops)

    async def perform(
        self, operation: Operation, progressed: Callable[[OperationProgressed], None]
    ) -> OperationSucceeded | OperationFailed:
        number = operation.number
        try:
            if isinstance(operation, EnsureImage):
                return await self._ensure_image(operation, progressed)
            if isinstance(operation, CreateContainer):
                operation = await self._claim_anonymous_volumes(operation, progressed)
            elif isinstance(operation, StartContainer):
                await self._deps.admit(labels.get_parent_task_id(operation.task_id))
                operation = replace(operation, spec=self._drop_unmounted_volumes(operation))
            elif isinstance(operation, Remove):
                # Outside the concurrency limit, because the copy may take a long time.
                await self._save_written_files(operation)
            async with self._hold_fence_for_start(operation):
                with self._volumes.uses.guard_container_start(_list_mounted_volumes(operation)):
                    async with self._get_concurrency_limiter(operation):
                        container = await self._execute(operation)
            if isinstance(operation, StartContainer):
                # Outside the concurrency limit, so that the next start does not wait for this response.
                container = await self._engine.inspect(operation.engine_id)
                self._anonymous.on_start(container)
            return OperationSucceeded(number, container=container)
        except (VolumeBusy, NetworkNotReady) as error:
            return OperationFailed(number, str(error), not_now=True)
        except SiteFilesNotSaved as error:
            return OperationFailed(number, str(error), not_now=True, keeps_container=True)
        except (VolumeNotHere, ImageNotFound, _SecondWriter) as error:
            # A prune can remove an image between the pull and the creation of its container.
            return OperationFailed(number, str(error), unready=True)
        except ContainerNotFound as error:
            return OperationFailed(number, str(error), container_gone=True)
        except EngineUnavailable as error:
            self._request_ping()
            return OperationFailed(number, f"the container engine does not respond: {error}", not_now=True)
        except ForeignImage as error:
            return OperationFailed(number, str(error), image_architecture=error.architecture)
        except PathNotFound as error:
            return OperationFailed(
                number, f"node {self._deps.node_id} has no {error.path}, which the container mounts", unready=True
            )
        except EngineError as error:
            return OperationFailed(number, str(error))
        except OSError as error:
            # The daemon prepares some files itself, at paths that users choose.
            return OperationFailed(number, f"the container's files cannot be prepared: {error}")

    def record_task_removed(self, task_id: str) -> None:
        """Record that nothing of the task is left on this node except its scratch directories."""
        self._scratch.schedule_task_cleanup(task_id)

    def _hold_fence_for_start(self, operation: Operation) -> AbstractAsyncContextManager[object]:
        if not isinstance(operation, StartContainer):
            return nullcontext()
        spec = operation.spec.replica if isinstance(operation.spec, SideContainerSpec) else operation.spec
        return self.fences.guard_container_start(operation.task_id, operation.engine_id, spec)

    def _get_concurrency_limiter(self, operation: Operation) -> AbstractAsyncContextManager[object]:
        if isinstance(operation, InspectContainer):
            # No limit, so that exits are reported immediately even while many containers are waiting to start.
            return nullcontext()
        return self._stops if isinstance(operation, StopContainer | Remove) else self._starts

    async def _ensure_image(
        self, operation: EnsureImage, progressed: Callable[[OperationProgressed], None]
    ) -> OperationSucceeded | OperationFailed:
        request = ImageRequest(operation.image, operation.namespace, operation.pull_policy)
        last = ""

        def report(progress: PullProgress) -> None:
            # Each new message becomes a Raft log entry, so progress is reported in steps of 10 %.
            nonlocal last
            message = _describe_pull_progress(operation.image, progress)
            if message != last:
                last = message
                progressed(OperationProgressed(operation.number, message))

        image = await self._images.ensure(request, report)
        if not self._deps.facts.runs(image.architecture):
            raise ForeignImage(operation.image, image.architecture, self._deps.facts.architecture)
        return OperationSucceeded(operation.number, image_id=image.image_id)

    async def _claim_anonymous_volumes(
        self, operation: CreateContainer, progressed: Callable[[OperationProgressed], None]
    ) -> CreateContainer:
        """Claim the container's anonymous volumes, wait for their data, and return the operation with them added."""
        spec, task_id = operation.spec, operation.task.id
        # A container that is created again after a restart of the daemon has had no EnsureImage.
        image = self._images.resolved(spec.pinned_image, spec.namespace) or await self._images.ensure(
            ImageRequest(spec.pinned_image, spec.namespace, "never" if spec.pull_policy == "never" else "missing"),
            lambda _: None,
        )
        await self._anonymous.allocate_for_container(task_id, image.volumes)
        spec = self._add_claimed_volumes(task_id, spec)
        for source in (self._anonymous, self._transfers):
            await source.wait_for_pending_transfers(
                labels.get_parent_task_id(task_id),
                [mount.name for mount in spec.volumes],
                lambda message, wait: progressed(OperationProgressed(operation.number, message, wait)),
            )
        return replace(operation, spec=spec)

    def _add_claimed_volumes(self, task_id: str, spec: AppSpec) -> AppSpec:
        """Return the container's spec with its claimed anonymous volumes added."""
        mounts, name = self._anonymous.list_claimed_mounts(task_id), labels.side_container_name(task_id)
        return _apply_to_spec(spec, lambda container: mounted(container, name, mounts)) if mounts else spec

    def _drop_unmounted_volumes(self, operation: StartContainer) -> AppSpec:
        """Return the spec with only the volumes that the existing container mounts.

        An anonymous volume into which this container's data has yet to be copied is mounted only by later containers.
        """
        spec = self._add_claimed_volumes(operation.task_id, operation.spec)
        own = [mount for mount in spec.volumes if not self._anonymous.awaits_adopted_data(mount.name)]
        return spec if own == spec.volumes else _apply_to_spec(spec, lambda container: replace(container, volumes=own))

    def _find_known_container(self, operation: Remove) -> ContainerState | None:
        known = None if operation.former is None else self._container(operation.former.task.id)
        return known if known is not None and known.engine_id == operation.engine_id else None

    async def _save_written_files(self, operation: Remove) -> None:
        """Save the files of the container's writable layer that must outlive it. Call this before every removal."""
        former, engine_id = operation.former, operation.engine_id
        if former is not None:
            await self._transfers.copy_before_removal(former.task.id, engine_id)
        if former is None or not former.task.discards_files:
            container = self._find_known_container(operation) or await self._engine.inspect(engine_id)
            await self._site_files.save_before_removal(container, self._transfers.list_copied_paths(engine_id))

    async def _remove(self, operation: Remove) -> None:
        """Remove a container, but keep the anonymous volumes that its replacements need."""
        former, engine_id, known = operation.former, operation.engine_id, self._find_known_container(operation)
        # The state that is recorded when a container is created lacks the volumes that the engine added, so inspect it.
        if known is None or known.started_at_s is None:
            known = await self._engine.inspect(engine_id)
        with_volumes = await self._anonymous.copy_before_removal(known)
        if operation.failed or former is not None:
            await self._deps.kept_logs.retain_log(self._engine, engine_id, former, failed=operation.failed)
        await self._engine.remove(engine_id, force=True, volumes=with_volumes)
        self._transfers.forget_copied_paths(engine_id)

    async def _remove_container_of_other_data(self, operation: StartContainer) -> NoReturn:
        """Remove a container that was created for other data of its volumes, and raise ContainerNotFound."""
        await self._save_written_files(Remove(operation.number, operation.engine_id))
        await self._engine.remove(operation.engine_id)
        raise ContainerNotFound("the container was created for other data of its volumes")

    async def _execute(self, operation: Operation) -> ContainerState | None:
        match operation:
            case CreateContainer():
                return await self._create_container(operation)
            case StartContainer(_, engine_id, task_id, spec):
                settings = spec.container if isinstance(spec, SideContainerSpec) else spec
                data = await self._write_secrets_and_configs(labels.get_parent_task_id(task_id), settings)
                image = self._images.name_on_engine(spec.pinned_image, spec.namespace)
                if not await self._volumes.mounts_current_data(engine_id, settings.volumes):
                    await self._remove_container_of_other_data(operation)
                await self._refuse_forgotten_writer(labels.get_parent_task_id(task_id), spec)
                await self._snapshots.take_due_snapshots(labels.get_parent_task_id(task_id), settings.volumes)
                with self._images.lent_names.use(image) as image:
                    await chown_added_volumes(self._engine, self._volumes, task_id, engine_id, image)
                    await self._files.before_start(settings, image=image, fs_group=spec.fs_group, delivered=data.mounts)
                self._transfers.forget_copied_paths(engine_id)
                await self._engine.start(engine_id)
            case InspectContainer(_, engine_id):
                return await self._engine.inspect(engine_id)
            case StopContainer(_, engine_id, grace_s):
                await self._engine.stop(engine_id, grace_s=grace_s)
            case Remove():
                await self._remove(operation)
                self._anonymous.on_container_removal()
        return None

    async def _refuse_forgotten_writer(self, task_id: str, spec: AppSpec) -> None:
        """Raise _SecondWriter if a container that the engine has forgotten writes to single-writer data of `spec`."""
        state, names = self._fsm.state, dict[str, str]()
        task = state.tasks.get(task_id)
        app = None if task is None or task.run else state.apps.get(task.app)
        for volume in list_single_writer_volumes(state, app, spec):
            if volume.type == "hostpath" and volume.path:
                names[volume.path] = volume.path
            elif volume.type == "local" and (found := await self._volumes.existing(volume.name)) is not None:
                names[found.path] = f"volume {strip_namespace(volume.name)}"
        if names and (writer := await self._engine.find_forgotten_writer(names)) is not None:
            raise _SecondWriter(
                f"container {writer.engine_id[:12]} still writes to {names[writer.path]}, but Docker no longer lists"
                " it, as after a change of its image store or data root. Run"
                f" `kill {writer.pid}` on node {self._deps.node_id}; add -9 if the process ignores that"
            )

    async def _write_secrets_and_configs(self, task_id: str, settings: ContainerSettings) -> DeliveredMountsAndEnv:
        """Write the secrets and configs of a container before it is created or started."""
        if not settings.has_secret_or_config_mounts:
            return NOTHING_DELIVERED
        return await self._deps.data.write_container_files(task_id, settings)

    async def _create_container(self, operation: CreateContainer) -> ContainerState:
        spec, task = operation.spec, operation.task
        task_id = labels.get_parent_task_id(task.id)
        container, side = (spec.container, spec) if isinstance(spec, SideContainerSpec) else (spec, None)
        replica = ReplicaSettings(
            task=task if side is None else replace(task, id=task_id, run=side.run),
            spec=spec if side is None else side.replica,
            cluster_id=self._deps.cluster_id,
            node_id=self._deps.node_id,
            node_address=self._deps.facts.address,
            attachment=await self._deps.attach(),
            find_volume=self._volumes.find,
            engine_names=await self._volumes.provide_for_container(container.volumes),
            address=operation.address or None,
            service_links=make_service_env_vars(self._fsm.state, spec.namespace) if spec.service_links else {},
            holding=self._find_allocated_devices(task_id),
            hostname=self._find_hostname(task_id),
        )
        require_safe_mounts(self._engine, self._volumes, container, task.app, spec.namespace)
        image = self._images.resolved(spec.pinned_image, spec.namespace)
        if side is None and spec.database is not None and image is not None:
            await check_major_version(spec, image, self._volumes)
        data = await self._write_secrets_and_configs(task_id, container)
        wanted = data.add_to_spec(container_spec(replica, container, image=image, joins=operation.network_of))
        own = {
            labels.TASK: task.id,
            **(make_site_labels(self._fsm.state, task, spec, data.mounts) if side is None else {}),
        }
        if "address" in container.env_fields.values():
            own[labels.ADDRESS] = operation.address
        side_name = "" if side is None else side.container.name
        with self._images.lent_names.use(self._images.name_on_engine(wanted.image, spec.namespace)) as name:
            wanted = replace(wanted, image=name, labels={**wanted.labels, **own})
            await self._files.create_mounted_directories(
                container, task_id, image=name, fs_group=spec.fs_group, name=side_name
            )
            return await self._create_idempotently(wanted)

    def _find_hostname(self, task_id: str) -> str | None:
        task = self._fsm.state.tasks.get(task_id)
        return None if task is None else find_stable_hostname(self._fsm.state, task)

    def _find_allocated_devices(self, task_id: str) -> DeviceAllocation | None:
        node = self._fsm.state.nodes.get(self._deps.node_id)
        return None if node is None else node.holdings.get(task_id)

    async def _create_idempotently(self, wanted: ContainerSpec) -> ContainerState:
        try:
            engine_id = await self._engine.create(wanted)
        except NameConflict:
            # An earlier attempt created the container, but the engine's response was lost.
            existing = await self._engine.inspect(wanted.name)
            if not _labels_name_same_task(wanted.labels, existing.labels):
                raise
            return existing
        return _make_new_container_state(engine_id, wanted, self._deps.now_s())


def _apply_to_spec(spec: AppSpec, change: Callable[[Any], Any]) -> AppSpec:
    """Apply `change` to a container's spec. A sidecar's spec holds its settings twice, so both copies are changed."""
    changed: AppSpec = change(spec)
    return replace(changed, container=change(changed.container)) if isinstance(changed, SideContainerSpec) else changed


def _list_mounted_volumes(operation: Operation) -> list[str]:
    """Return the names of the volumes that a `CreateContainer` or `StartContainer` uses."""
    match operation:
        case CreateContainer() | StartContainer():
            return [mount.name for mount in operation.spec.all_volume_mounts]
    return []


def _labels_name_same_task(expected: Mapping[str, str], actual: Mapping[str, str]) -> bool:
    return all(expected[key] == actual.get(key) for key in (labels.CLUSTER, labels.NODE, labels.TASK))


def _make_new_container_state(engine_id: str, spec: ContainerSpec, now_s: float) -> ContainerState:
    return ContainerState(
        engine_id=engine_id,
        name=spec.name,
        image=spec.image,
        labels=spec.labels,
        status="created",
        created_at_s=now_s,
        writes=spec.writes,
        network_of=spec.network_of,
    )


def _describe_pull_progress(image: str, progress: PullProgress) -> str:
    if progress.total_bytes <= 0:
        return f"pulling {image}"
    tenths = min(10, 10 * progress.current_bytes // progress.total_bytes)
    return f"pulling {image}: {10 * tenths} % of {max(1, progress.total_bytes // _MEBIBYTE)} MiB"
