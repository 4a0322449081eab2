"""Test-start a database's container as its replica would start, but on a copy of its data and offline.

Major upgrades use this dry run to check that an image accepts the service's configuration. The container has the
service's entrypoint, arguments, variables, secrets, configs, user and limits, but no network. It must not modify
anything that the live replica uses, so every other writable mount is replaced by a copy of its small files.
"""

import re
import secrets
import stat
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.task import Task
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.databases.workbench import ROOT, Workbench, WorkContainer, translate_errors
from runtime.engine.base import ContainerSpec, Engine, Mount
from runtime.tasks.container_spec import ReplicaSettings, container_spec
from runtime.volumes.mounting.mount_directories import require_safe_mounts
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.scratch import list_scratch_volumes
from runtime.volumes.results import DatabaseFailed

START_TIMEOUT_S = 120.0
"""How long the server may take to start in a dry run."""
_POLL_S = 0.25
_LOOPBACK = "127.0.0.1"
_SOURCE = "/hivemind-source"
_BAD_CONFIGURATION = re.compile(r'configuration file ".*" contains errors|could not load .*\.conf')


class StartFailed(DatabaseFailed):
    """The server exited or did not accept connections. The message includes the tail of its log."""

    @property
    def is_bad_configuration(self) -> bool:
        """Whether PostgreSQL rejected its configuration files, which a missing network or sidecar cannot explain."""
        return _BAD_CONFIGURATION.search(str(self)) is not None


class DryRunService(Struct, frozen=True):
    """An app spec and the matching container spec, which mounts a copy of the database's volume."""

    spec: AppSpec
    container: ContainerSpec


class StartupDryRuns:
    """Prepares and starts the dry-run containers. All methods raise VolumeError."""

    def __init__(
        self, engine: Engine, workbench: Workbench, volumes: VolumeProvider, delivery: SecretAndConfigDelivery
    ) -> None:
        self._engine = engine
        self._workbench = workbench
        self._volumes = volumes
        self._delivery = delivery

    @asynccontextmanager
    async def prepare_service(self, spec: AppSpec, volume: str, engine_name: str) -> AsyncIterator[DryRunService]:
        """Yield an isolated `DryRunService` for `spec` that mounts the copy `engine_name` in place of `volume`."""
        key = f"rehearsal-{secrets.token_hex(5)}"
        # The live replica holds the devices.
        spec = replace(self._volumes.state().apply_tenant_defaults(spec).resolve_for_replica(1), devices=[], gpus=None)
        async with AsyncExitStack() as stack:
            with translate_errors():
                require_safe_mounts(self._engine, self._volumes, spec, spec.name, spec.namespace)
                others = await self._volumes.provide_for_container(each for each in spec.volumes if each.name != volume)
                delivered = await stack.enter_async_context(self._delivery.provide_temporarily(key, spec))
                replica = ReplicaSettings(
                    task=Task(id=key, app=spec.name, slot=1, revision=0, generation=0, created_at_s=0.0),
                    spec=spec,
                    cluster_id="",
                    node_id=self._volumes.node_id,
                    node_address=_LOOPBACK,
                    address=_LOOPBACK,
                    find_volume=self._volumes.find,
                    engine_names={**others, volume: engine_name},
                )
                container = container_spec(replica, spec)
            scratch, mounts = {each.name for each in list_scratch_volumes(spec, key)}, []
            for mount in container.mounts:
                if mount.source in scratch:
                    mounts.append(Mount(kind="tmpfs", source="", target=mount.target, executable=True))
                elif mount.kind == "tmpfs" or mount.read_only or mount.name == strip_namespace(volume):
                    mounts.append(mount)
                else:
                    folder = await stack.enter_async_context(self._workbench.make_work_directory())
                    mounts += await self._copy_mount(spec, mount, folder)
            isolated = replace(container, mounts=tuple(mounts), ports=(), pid=None, ipc=None, privileged=False)
            yield DryRunService(spec, delivered.add_to_spec(isolated))

    async def _copy_mount(self, spec: AppSpec, mount: Mount, folder: Path) -> list[Mount]:
        """Copy a mount's files into `folder` and return a mount of the copy, or no mount for a socket or device."""
        source = replace(mount, target=_SOURCE, read_only=True, is_scratch=mount.kind == "volume")
        async with self._workbench.open_with_mounts(spec, [source], folder, {"SOURCE": _SOURCE}) as bench:
            await bench.run_script_function("copy_mount", ROOT)
        # The image's own programs wrote the copy, and the engine would resolve a symbolic link on the host.
        try:
            mode = (await trio.Path(folder / "copy").lstat()).st_mode
        except FileNotFoundError:
            return []
        if not (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
            raise DatabaseFailed(f"the files at {mount.target} cannot be copied")
        return [Mount(kind="bind", source=str(folder / "copy"), target=mount.target)]

    @asynccontextmanager
    async def start(
        self, service: DryRunService, observer: WorkContainer, data_path: str, **variables: str
    ) -> AsyncIterator[WorkContainer]:
        """Start the dry-run container and yield it once its server accepts connections.

        Raises StartFailed if the server exits or does not start in time.

        Args:
            observer: a helper container that mounts the same copy, with the server's data directory at `data_path`.
        """
        await observer.run_script_function("forget_server", ROOT, DATA=data_path)
        async with self._workbench.open_with_shared_mounts(
            observer, service.spec, service.container, **variables
        ) as bench:
            with trio.move_on_after(START_TIMEOUT_S) as waiting:
                while not await observer.run_script_function("print_ready", ROOT, DATA=data_path):
                    if not await bench.is_running():
                        raise StartFailed(await bench.append_log_tail("the server exited"))
                    await trio.sleep(_POLL_S)
            if waiting.cancelled_caught:
                raise StartFailed(
                    await bench.append_log_tail(f"the server did not start within {START_TIMEOUT_S:.0f} s")
                )
            yield bench
