"""The implementation of the `Engine` interface for Docker and Podman, using Docker's HTTP API."""

import secrets
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

import anyio
from msgspec.structs import replace

from consensus.model.image import ImageFound
from runtime.container_access import ContainerStats, LogLines
from runtime.engine import process_trees
from runtime.engine.base import (
    EXEC_OUTPUT_LIMIT_BYTES,
    ContainerSpec,
    ContainerState,
    ContainerUsage,
    CpuTime,
    EngineEvent,
    EngineInfo,
    ExecResult,
    ForeignContainerDetails,
    ForgottenWriter,
    ImageLayer,
    ImageRef,
    LogFiles,
    Mount,
    PullPolicy,
    PullProgress,
    StoredImage,
    VolumeState,
)
from runtime.engine.cgroups import Cgroups
from runtime.engine.docker.cgroup_placement import ParentCgroupPlacer
from runtime.engine.docker.changed_files import read_all_changed_files, read_changed_files
from runtime.engine.docker.errors import (
    CONTAINER_ERRORS,
    CREATE_ERRORS,
    FILE_ERRORS,
    LOG_ERRORS,
    RUNNING_ERRORS,
    VOLUME_ERRORS,
    is_network_gone,
    translate_docker_errors,
)
from runtime.engine.docker.exec import DockerExecStream, wait_for_exit_code
from runtime.engine.docker.exec_kill import MARKER_VARIABLE, kill_marked_processes
from runtime.engine.docker.exec_start import start_when_thawed
from runtime.engine.docker.followed_log import open_log
from runtime.engine.docker.foreign_containers import make_restart_policy_update, parse_container_details
from runtime.engine.docker.forgotten_containers import find_forgotten_writer
from runtime.engine.docker.images import EngineImages
from runtime.engine.docker.json_conversion import (
    build_container_config,
    cpu_time,
    data_root,
    is_cached_state_current,
    make_cdi_device_request,
    parse_container_state,
    parse_container_stats,
    parse_container_usage,
    parse_default_log_driver,
    parse_engine_event,
    parse_engine_info,
    parse_engine_time_s,
    parse_network_created_s,
    parse_stop_timeout_s,
    parse_volume_state,
)
from runtime.engine.docker.json_file_logs import json_files
from runtime.engine.docker.missed_exits import MissedExitDetector
from runtime.engine.docker.networks import DockerEngineNetworks
from runtime.engine.docker.pipeline_workspaces import DockerWorkspaces
from runtime.engine.docker.sub_paths import convert_sub_paths_to_binds, make_directory, supports_sub_paths
from runtime.engine.docker.volume_permissions import set_access
from runtime.engine.docker_api import Docker, DockerConnectionError, DockerError
from runtime.engine.docker_api.exec import Exec
from runtime.engine.docker_api.multiplexed import Message
from runtime.engine.docker_api.responses import Volume, VolumeList, decoded
from runtime.engine.docker_api.streams import ResponseStream
from runtime.engine.env_file import with_env_file
from runtime.engine.errors import (
    ContainerNotFound,
    ContainerNotRunning,
    ContainerRunning,
    EngineError,
    EngineUnavailable,
    ImageNotFound,
    InvalidSpec,
    NameConflict,
    PathNotFound,
)
from runtime.engine.registry_login import RegistryLogin
from runtime.engine.system_reserve import NodeReserveLimiter
from runtime.engine.volume_permissions import DirectoryPermissions
lazy from runtime.engine.docker.builds import DockerBuilds

_PARALLEL_INSPECTS = 8
_RATE_S = 1.0


class DockerEngine:
    """An `Engine` backed by a Docker client, which it owns and closes.

    `address` is this machine's address, at which containers that use the host network are reached. If `reserve` is
    given, it caps the combined resources of all containers.
    """

    def __init__(
        self, docker: Docker, *, address: str = "127.0.0.1", reserve: NodeReserveLimiter | None = None
    ) -> None:
        self._docker = docker
        self._placer = ParentCgroupPlacer(docker, reserve)
        self._log_driver: str | None = None
        self._data_root = ""
        self._images = EngineImages(docker)
        # An engine with a host name in its address is on another machine. Connections to containers use only IPv4.
        self._engine_address = urlsplit(docker.docker_host).hostname or ("127.0.0.1" if ":" in address else address)
        self._podman_started_s: float | None = None
        self._exits = MissedExitDetector(docker)

    @property
    def name(self) -> Literal["docker", "process"]:
        return "docker"

    @property
    def networks(self) -> DockerEngineNetworks:
        return DockerEngineNetworks(self._docker)

    @property
    def builds(self) -> DockerBuilds:
        return DockerBuilds(self._docker)

    @property
    def workspaces(self) -> DockerWorkspaces:
        return DockerWorkspaces(self._docker, self._placer)

    async def info(self) -> EngineInfo:
        with translate_docker_errors({}):
            document = await self._docker.system.info()
            return parse_engine_info(document, podman=self._docker.is_podman)

    async def ping(self) -> None:
        with translate_docker_errors({}):
            await self._docker.system.ping()
        await self._exits.check_containerd()

    def has_container_ended(self, running: ContainerState) -> bool:
        return self._exits.is_process_gone(running)

    async def find_forgotten_writer(self, paths: Collection[str]) -> ForgottenWriter | None:
        is_local = self._docker.docker_host.startswith("unix:")
        return await find_forgotten_writer(Cgroups(), paths, self.inspect) if is_local else None

    async def ensure_image(
        self,
        image: str,
        *,
        policy: PullPolicy = "missing",
        login: RegistryLogin | None = None,
        on_progress: Callable[[PullProgress], None] | None = None,
        platform: str = "",
    ) -> ImageRef:
        return await self._images.ensure(image, policy, login, on_progress, platform)

    async def look_up(self, image: str, *, login: RegistryLogin | None = None) -> ImageFound | None:
        return await self._images.look_up(image, login)

    async def check_login(self, login: RegistryLogin) -> None:
        await self._images.check_login(login)

    async def in_registry(self, image: str, *, login: RegistryLogin | None = None) -> bool:
        return await self._images.in_registry(image, login)

    async def list_images(self) -> Sequence[StoredImage]:
        return await self._images.list_all()

    async def image_layers(self, image_id: str) -> Sequence[ImageLayer]:
        return await self._images.list_layers(image_id)

    async def load_image(self, archive: AsyncIterator[bytes], image_id: str, name: str) -> None:
        """Load an image from an archive and give it `name`. See `EngineImages.load`."""
        await self._images.load(archive, image_id, name)

    def export_image(self, image_id: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        return self._images.export(image_id)

    async def remove_image(self, image: StoredImage) -> None:
        await self._images.remove(image)

    async def create(self, spec: ContainerSpec) -> str:
        with translate_docker_errors(CREATE_ERRORS):
            if self._log_driver is None:
                self._log_driver = parse_default_log_driver(await self._docker.system.info())
            spec = replace(spec, mounts=await convert_sub_paths_to_binds(self._docker, spec.mounts))
            if self._docker.is_podman and self._docker.docker_host.startswith("unix:"):
                await _check_bind_sources(spec.mounts)
            address = "" if self._engine_address.startswith("127.") else self._engine_address
            config = build_container_config(
                with_env_file(spec), self._log_driver, podman=self._docker.is_podman, address=address
            )
            if spec.cdi_devices:
                has_cdi = bool((await self.info()).cdi_folders)
                config["HostConfig"]["DeviceRequests"] = [make_cdi_device_request(spec.cdi_devices, has_cdi=has_cdi)]
            return (await self._placer.create(config, spec.name)).id

    async def start(self, engine_id: str) -> None:
        await self._exits.wait_until_noticed(engine_id)
        with translate_docker_errors(CONTAINER_ERRORS):
            container = self._docker.containers.container(engine_id)
            try:
                await self._placer.start(container)
            except DockerError as error:
                if not is_network_gone(error):
                    raise
                # The container knows its network by an id. After a prune, the network of that name has another one.
                name = (await container.show())["HostConfig"]["NetworkMode"]
                await (await self._docker.networks.get(name)).connect({"Container": engine_id})
                await self._placer.start(container)
        self._exits.forget(engine_id)

    async def stop(self, engine_id: str, *, grace_s: float | None = None, signal: str | None = None) -> None:
        container = self._docker.containers.container(engine_id)
        seconds = None if grace_s is None else max(0, round(grace_s))
        with translate_docker_errors(CONTAINER_ERRORS):
            if seconds is None:
                seconds = parse_stop_timeout_s(await container.show())
            if signal is None:
                await container.stop(t=seconds)
            else:
                await self._stop_with_signal(engine_id, signal, seconds)

    async def _stop_with_signal(self, engine_id: str, signal: str, grace_s: int) -> None:
        # POST /containers/{id}/stop accepts a signal only since API 1.42. Kill, wait and stop work in all versions.
        container = self._docker.containers.container(engine_id)
        try:
            await container.kill(signal=signal)
        except DockerError as error:
            if error.status != 409:
                raise
            return
        with anyio.move_on_after(grace_s):
            await container.wait()
            return
        await container.stop(t=0)

    async def kill(self, engine_id: str, *, signal: str = "SIGKILL") -> None:
        with translate_docker_errors(RUNNING_ERRORS):
            await self._docker.containers.container(engine_id).kill(signal=signal)

    async def remove(self, engine_id: str, *, force: bool = False, volumes: bool = False) -> None:
        with translate_docker_errors({404: ContainerNotFound, 409: ContainerRunning}):
            await self._docker.containers.container(engine_id).delete(force=force, v=volumes)
        self._exits.forget(engine_id)

    async def inspect(self, engine_id: str) -> ContainerState:
        (state,) = await self._mark_exits_before_engine_start([await self._inspect(engine_id)])
        return state

    async def inspect_setup(self, engine_id: str) -> ForeignContainerDetails:
        with translate_docker_errors(CONTAINER_ERRORS):
            return parse_container_details(await self._docker.containers.container(engine_id).show())

    async def inspect_image(self, image_id: str) -> Mapping[str, Any]:
        with translate_docker_errors({404: ImageNotFound}):
            return await self._docker.images.inspect(image_id)

    async def set_restart_policy(self, engine_id: str, policy: str) -> None:
        with translate_docker_errors(CONTAINER_ERRORS):
            await self._docker.containers.container(engine_id).update(make_restart_policy_update(policy))
        # Older versions of Podman accept the request, and ignore the policy.
        if (await self.inspect_setup(engine_id)).restart_policy != policy:
            raise InvalidSpec("the container engine cannot change restart policies")

    async def _mark_exits_before_engine_start(self, states: Sequence[ContainerState]) -> Sequence[ContainerState]:
        """Return `states` with `interrupted` set for containers that exited before the engine's latest start.

        The states must have been read before this call. Raises EngineError.

        An engine that shuts down first stops its containers, and still reports on existing connections that they
        exited. A ping then fails or, if systemd keeps the socket open, waits for the next engine. So only a start time
        read after the ping distinguishes such an exit from a container that exited by itself.
        """
        if all(state.finished_at_s is None for state in states):
            return states
        await self.ping()
        with translate_docker_errors({}):
            started_s = self._podman_started_s if self._docker.is_podman else await self._fetch_engine_start_time_s()
        if started_s is None:
            return states
        return [
            replace(state, interrupted=state.finished_at_s is not None and state.finished_at_s < started_s)
            for state in states
        ]

    async def _inspect(self, engine_id: str) -> ContainerState:
        with translate_docker_errors(CONTAINER_ERRORS):
            document = await self._docker.containers.container(engine_id).show()
            state = parse_container_state(document, self._engine_address)
        if state.status == "exited" and self._placer.has_stale_cgroup_parent(document):
            # The agent replaces a dead container.
            return replace(state, status="dead")
        state = await self._exits.correct(state)
        if state.network_of is None or state.status != "running":
            return state
        try:
            holder = await self._inspect(state.network_of)
        except ContainerNotFound:
            return state
        return replace(state, address=holder.address, address6=holder.address6, port_map=holder.port_map)

    async def list(self, labels: Mapping[str, str], *, seen: Iterable[ContainerState] = ()) -> Sequence[ContainerState]:
        with translate_docker_errors({}):
            listed = await self._docker.containers.list(all=True, filters={"label": _format_label_filter(labels)})
            known = {state.engine_id: state for state in seen if not self.has_container_ended(state)}
            states = {
                c.id: known[c.id] for c in listed if c.id in known and is_cached_state_current(c.attrs, known[c.id])
            }
        failures: dict[str, EngineError] = {}
        limiter = anyio.CapacityLimiter(_PARALLEL_INSPECTS)

        async def inspect(engine_id: str) -> None:
            async with limiter:
                try:
                    states[engine_id] = await self._inspect(engine_id)
                except ContainerNotFound:
                    return  # removed between the list and now
                except EngineError as error:
                    failures[engine_id] = error

        async with anyio.create_task_group() as tasks:
            for container in listed:
                if container.id not in states:
                    tasks.start_soon(inspect, container.id)
        for error in failures.values():
            raise error
        return await self._mark_exits_before_engine_start(
            [states[container.id] for container in listed if container.id in states]
        )

    @asynccontextmanager
    async def events(self, labels: Mapping[str, str]) -> AsyncIterator[AsyncIterator[EngineEvent]]:
        filters = {"type": ["container"], "label": _format_label_filter(labels)}
        with translate_docker_errors({}):
            # The engine responds before it has subscribed this client. `since`, a time on the engine's own clock, makes
            # it send the events in between.
            info = await self._docker.system.info()
            # After a restart, the engine may have another log driver.
            now_s, self._log_driver = parse_engine_time_s(info), parse_default_log_driver(info)
            self._data_root = data_root(info)
            await self._placer.update_from_engine_info(info)
            since = f"{now_s:.6f}"
            if self._docker.is_podman:
                # Podman resets its default network's creation time whenever any network changes, so a later reading may
                # be wrong.
                self._podman_started_s = await self._fetch_engine_start_time_s()
            async with self._docker.events.subscribe(since=since, filters=filters) as subscriber:
                yield _EventIterator(subscriber)

    async def _fetch_engine_start_time_s(self) -> float | None:
        """Return the engine's latest start time in Unix seconds, or None if unknown.

        It is the creation time of the default bridge network. The engine recreates that network at each start,
        after it has stopped the containers that had kept running.
        """
        try:
            return parse_network_created_s(await self._docker.networks.inspect("bridge"))
        except DockerConnectionError:
            raise
        except DockerError:
            return None

    @asynccontextmanager
    async def logs(
        self,
        engine_id: str,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
    ) -> AsyncIterator[AsyncIterator[LogLines]]:
        container = self._docker.containers.container(engine_id)
        with translate_docker_errors(LOG_ERRORS):
            async with open_log(
                container, self._fetch_engine_time_s, tail=tail, since_s=since_s, until_s=until_s, follow=follow
            ) as lines:
                yield lines

    def log_files(self, engine_id: str) -> LogFiles:
        if not self._data_root or self._docker.is_podman or not self._docker.docker_host.startswith("unix:"):
            return LogFiles([], "json")
        return LogFiles(json_files(Path(self._data_root) / "containers" / engine_id), "json")

    async def _fetch_engine_time_s(self) -> float:
        """Return the engine's current time in Unix seconds."""
        with translate_docker_errors({}):
            return parse_engine_time_s(await self._docker.system.info())

    async def stats(self, engine_id: str) -> ContainerStats:
        stats = await self._sample_container_stats(engine_id)
        if stats.memory_bytes or (pid := (await self.inspect(engine_id)).pid) is None or not self._exits.sees_processes:
            return stats
        # Without the kernel's memory controller, the engine reports no memory usage.
        used = await anyio.to_thread.run_sync(process_trees.usage, {engine_id: pid})
        return replace(stats, memory_bytes=used[engine_id][1]) if engine_id in used else stats

    async def _sample_container_stats(self, engine_id: str) -> ContainerStats:
        if not self._docker.is_podman:
            return await self._fetch_stats_sample(engine_id, parse_container_stats, one_shot=False)
        # Podman sends no previous sample, and measures the machine's CPU time differently. So take two samples.
        before = await self.cpu_time(engine_id)
        await anyio.sleep(_RATE_S)
        now = await self.cpu_time(engine_id)
        used, passed = now.cpu_s - before.cpu_s, now.at_s - before.at_s
        stats = await self._fetch_stats_sample(engine_id, parse_container_stats, one_shot=True)
        return replace(stats, cpu_percent=max(0.0, used / passed * 100) if passed > 0 else 0.0)

    async def usage(self, engine_id: str) -> ContainerUsage:
        return await self._fetch_stats_sample(engine_id, parse_container_usage, one_shot=True)

    async def cpu_time(self, engine_id: str) -> CpuTime:
        return await self._fetch_stats_sample(engine_id, cpu_time, one_shot=True)

    async def _fetch_stats_sample[T](
        self, engine_id: str, read: Callable[[dict[str, Any]], T | None], *, one_shot: bool
    ) -> T:
        """Request one sample of the statistics, and return the result of `read` on it.

        `read` returns None for the empty sample of a container that does not run.
        """
        with translate_docker_errors(RUNNING_ERRORS):
            container = self._docker.containers.container(engine_id)
            async with container.stats(stream=False, one_shot=one_shot) as samples:
                sample = await samples.get()
            value = None if sample is None else read(sample)
        if value is None:
            raise ContainerNotRunning(f"container {engine_id} is not running")
        return value

    async def exec(
        self,
        engine_id: str,
        command: Sequence[str],
        *,
        timeout_s: float,
        env: Mapping[str, str] | None = None,
    ) -> ExecResult:
        output = bytearray()
        container, mark = self._docker.containers.container(engine_id), secrets.token_hex(8)
        exec_: Exec | None = None

        async def create() -> Exec:
            nonlocal exec_
            exec_ = await container.exec(command, environment={**(env or {}), MARKER_VARIABLE: mark})
            return exec_

        def restart_timeout(delay_s: float) -> None:
            timeout.deadline = anyio.current_time() + delay_s + timeout_s

        try:
            with translate_docker_errors(RUNNING_ERRORS), anyio.fail_after(timeout_s) as timeout:
                async with start_when_thawed(create, restart_timeout) as (started, stream):
                    while (message := await stream.read_out()) is not None:
                        output += message.data[: EXEC_OUTPUT_LIMIT_BYTES - len(output)]
                exit_code = await wait_for_exit_code(started)
        except TimeoutError:
            if exec_ is not None:
                await kill_marked_processes(container, exec_, mark)
            raise
        return ExecResult(exit_code if exit_code is not None else -1, bytes(output))

    @asynccontextmanager
    async def exec_stream(
        self,
        engine_id: str,
        command: Sequence[str],
        *,
        tty: bool = False,
        env: Mapping[str, str] | None = None,
        user: str = "",
        workdir: str = "",
        kill_at_end: bool = False,
    ) -> AsyncIterator[DockerExecStream]:
        with translate_docker_errors(RUNNING_ERRORS):
            container, mark = self._docker.containers.container(engine_id), secrets.token_hex(8)
            env = {**(env or {}), MARKER_VARIABLE: mark} if kill_at_end else env
            create = partial(
                container.exec, command, stdin=True, tty=tty, environment=env, user=user, workdir=workdir or None
            )
            async with start_when_thawed(create) as (exec_, stream):
                command_stream = DockerExecStream(exec_, stream, tty=tty)
                try:
                    yield command_stream
                finally:
                    if kill_at_end and not command_stream.has_exited:
                        with anyio.CancelScope(shield=True):
                            await kill_marked_processes(container, exec_, mark)

    @asynccontextmanager
    async def read_files(self, engine_id: str, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        with translate_docker_errors(FILE_ERRORS):
            async with self._docker.containers.container(engine_id).get_archive(path) as pieces:
                yield _ArchiveChunks(pieces)

    async def list_changes(self, engine_id: str) -> Mapping[str, bool]:
        with translate_docker_errors(CONTAINER_ERRORS):
            return await read_changed_files(self._docker.containers.container(engine_id))

    async def list_all_changes(self, engine_id: str) -> Mapping[str, bool]:
        with translate_docker_errors(CONTAINER_ERRORS):
            return await read_all_changed_files(self._docker.containers.container(engine_id))

    async def write_files(self, engine_id: str, path: str, pieces: AsyncIterator[bytes]) -> None:
        with translate_docker_errors(FILE_ERRORS):
            await self._docker.containers.container(engine_id).put_archive(path, pieces)

    async def create_volume(
        self,
        name: str,
        *,
        labels: Mapping[str, str],
        driver: str = "local",
        options: Mapping[str, str] | None = None,
    ) -> VolumeState:
        config = {"Name": name, "Labels": dict(labels), "Driver": driver, "DriverOpts": dict(options or {})}
        with translate_docker_errors({404: InvalidSpec, 409: NameConflict}):
            volume = await self._docker.volumes.create(config)
            return parse_volume_state(decoded(Volume, await volume.show()))

    async def set_access(self, volume: VolumeState, access: DirectoryPermissions, *, image: str) -> None:
        with translate_docker_errors(CREATE_ERRORS):
            await set_access(self._docker, volume, access, image)

    @property
    def sub_paths_can_escape(self) -> bool:
        return not supports_sub_paths(self._docker)

    async def make_directory(self, volume: VolumeState, path: str, *, image: str) -> None:
        with translate_docker_errors(CREATE_ERRORS):
            await make_directory(self._docker, volume, path, image)

    async def list_volumes(self, labels: Mapping[str, str]) -> Sequence[VolumeState]:
        with translate_docker_errors({}):
            answer = await self._docker.volumes.list(filters={"label": _format_label_filter(labels)})
            return [parse_volume_state(volume) for volume in decoded(VolumeList, answer).volumes or []]

    async def remove_volume(self, name: str, *, force: bool = False) -> None:
        with translate_docker_errors(VOLUME_ERRORS):
            await (await self._docker.volumes.get(name)).delete(force=force)

    async def aclose(self) -> None:
        await self._docker.close()


async def _check_bind_sources(mounts: Iterable[Mount]) -> None:
    """Raise PathNotFound if a bind mount's source is missing. Docker rejects such paths, but Podman creates them."""
    for mount in mounts:
        if mount.kind == "bind" and not await anyio.Path(mount.source).exists():
            raise PathNotFound(mount.source)


def _format_label_filter(labels: Mapping[str, str]) -> Sequence[str]:
    return [f"{name}={value}" for name, value in labels.items()]


class _ArchiveChunks(AsyncIterator[bytes]):
    """An iterator over the chunks of a streamed archive."""

    def __init__(self, messages: ResponseStream[Message]) -> None:
        self._messages = messages

    async def __anext__(self) -> bytes:
        with translate_docker_errors(FILE_ERRORS):
            return (await anext(self._messages)).data


class _EventIterator(AsyncIterator[EngineEvent]):
    def __init__(self, subscriber: ResponseStream[dict[str, Any]]) -> None:
        self._subscriber = subscriber

    async def __anext__(self) -> EngineEvent:
        with translate_docker_errors({}):
            document = await self._subscriber.get()
            if document is None:
                raise EngineUnavailable("the engine ended its event stream")
            return parse_engine_event(document)
