"""An in-memory container engine without threads and sockets, so that it works with trio's MockClock."""

import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from typing import Any, Literal

import trio
from msgspec.structs import replace

from consensus.model.image import ImageFound
from runtime.container_access import ContainerStats, ExecStream, LogLine, LogLines, LogStreamName
from runtime.engine.base import (
    ContainerSpec,
    ContainerState,
    ContainerUsage,
    CpuTime,
    EngineEvent,
    EngineInfo,
    ExecResult,
    ForeignContainerDetails,
    ImageLayer,
    ImageRef,
    LogFiles,
    PullPolicy,
    PullProgress,
    StoredImage,
    VolumeState,
)
from runtime.engine.docker.foreign_containers import make_restart_policy_update
from runtime.engine.docker.json_conversion import build_container_config
from runtime.engine.errors import (
    ContainerNotFound,
    ContainerNotRunning,
    ContainerRunning,
    EngineError,
    EngineUnavailable,
    ImageInUse,
    ImageNotFound,
    NameConflict,
    NoSuchFile,
    VolumeInUse,
    VolumeNotFound,
)
from runtime.engine.registry_login import RegistryLogin
from runtime.engine.volume_permissions import DirectoryPermissions

LINES_AT_ONCE = 100


class FakeCat:
    """A command that writes its input to its stdout; raises EngineUnavailable while the engine is down."""

    def __init__(self, call: Callable[[str, str], Awaitable[None]]) -> None:
        self._call = call
        self._send, self._receive = trio.open_memory_channel[bytes](10)

    async def send(self, data: bytes) -> None:
        await self._send.send(data)

    async def send_eof(self) -> None:
        self._send.close()

    async def receive(self) -> tuple[LogStreamName, bytes]:
        data = await anext(self._receive, b"")
        await self._call("receive", "")
        return "stdout", data

    async def resize(self, *, columns: int, rows: int) -> None:
        return

    async def exit_code(self) -> int | None:
        return 0


class FakeEngine:
    """Attributes set its behaviour. `calls` records all calls in order, as (method, name or id)."""

    def __init__(self) -> None:
        self.containers: dict[str, ContainerState] = {}
        self.specs: dict[str, ContainerSpec] = {}
        self.changes: dict[str, dict[str, bool]] = {}
        self.restart_policies: dict[str, str] = {}
        self.volumes: dict[str, VolumeState] = {}
        self.log_lines: list[LogLine] = []
        self.calls: list[tuple[str, str]] = []
        self.down = False
        self.pull_error: EngineError | None = None
        self.data_root = ""
        self.images: dict[str, StoredImage] = {}
        self.layers: dict[str, Sequence[ImageLayer]] = {}
        self.image_architecture = "amd64"
        self.pull_s = 0.0
        self.registry: dict[str, ImageFound | EngineError | None] = {}
        self.registry_s = 0.0
        self.start_s = 0.1
        self.ignores_signal = False
        self.exec_exit_code = 0
        self.exec_s = 0.0
        self.busy = 0
        self.busiest = 0
        self.logs_open = 0
        self._subscribers: list[trio.MemorySendChannel[EngineEvent]] = []
        self._number = 0
        self._line_written = trio.Event()
        self._start = trio.Event()

    # -- events that the agent does not cause

    def die(self, engine_id: str, exit_code: int = 1) -> None:
        self._end(engine_id, exit_code)

    def set_paused(self, engine_id: str, *, is_paused: bool) -> None:
        self._set(engine_id, status="paused" if is_paused else "running")
        self._emit(engine_id, "pause" if is_paused else "unpause")

    def break_events(self) -> None:
        for subscriber in self._subscribers:
            subscriber.close()
        self._subscribers = []

    def write(self, line: LogLine) -> None:
        self.log_lines.append(line)
        self._line_written.set()
        self._line_written = trio.Event()

    async def started(self) -> None:
        """Returns after the next start."""
        await self._start.wait()

    def now_s(self) -> float:
        return trio.current_time()

    def by_task(self, task_id: str) -> ContainerState:
        return next(c for c in self.containers.values() if c.labels.get("hivemind.task") == task_id)

    def count(self, method: str) -> int:
        return sum(1 for name, _ in self.calls if name == method)

    # -- Engine

    @property
    def name(self) -> Literal["docker", "process"]:
        return "process"

    async def info(self) -> EngineInfo:
        await self._call("info", "")
        return EngineInfo(
            name="fake",
            version="1",
            architecture="amd64",
            cpu_cores=2,
            memory_bytes=1 << 30,
            containers_running=0,
            data_root=self.data_root,
        )

    async def ping(self) -> None:
        await self._call("ping", "")

    async def find_forgotten_writer(self, paths: object) -> None:
        return None

    def has_container_ended(self, running: ContainerState) -> bool:
        known = self.containers.get(running.engine_id)
        return known is None or known.status not in ("running", "paused")

    async def ensure_image(
        self,
        image: str,
        *,
        policy: PullPolicy = "missing",
        login: RegistryLogin | None = None,
        on_progress: Callable[[PullProgress], None] | None = None,
        platform: str = "",
    ) -> ImageRef:
        await self._call("ensure_image", image)
        if on_progress is not None and self.pull_s:
            on_progress(PullProgress(status="Downloading", current_bytes=1, total_bytes=2))
        await trio.sleep(self.pull_s)
        if self.pull_error is not None:
            raise self.pull_error
        return ImageRef(image_id=f"sha256:{image}", digest=None, architecture=self.image_architecture)

    async def look_up(self, image: str, *, login: RegistryLogin | None = None) -> ImageFound | None:
        await self._call("look_up", image)
        await trio.sleep(self.registry_s)
        found = self.registry.get(image)
        if isinstance(found, EngineError):
            raise found
        return found

    async def check_login(self, login: RegistryLogin) -> None:
        await self._call("check_login", login.place)

    async def in_registry(self, image: str, *, login: RegistryLogin | None = None) -> bool:
        await self._call("in_registry", image)
        return isinstance(self.registry.get(image), ImageFound)

    async def list_images(self) -> Sequence[StoredImage]:
        await self._call("list_images", "")
        return list(self.images.values())

    async def image_layers(self, image_id: str) -> Sequence[ImageLayer]:
        await self._call("image_layers", image_id)
        return self.layers[image_id]

    @asynccontextmanager
    async def export_image(self, image_id: str) -> AsyncIterator[AsyncIterator[bytes]]:
        await self._call("export_image", image_id)
        raise ImageNotFound(image_id)
        yield

    async def remove_image(self, image: StoredImage) -> None:
        await self._call("remove_image", image.image_id)
        if self.images[image.image_id].containers:
            raise ImageInUse("a container uses it")
        del self.images[image.image_id]

    async def create(self, spec: ContainerSpec) -> str:
        await self._call("create", spec.name)
        if any(c.name == spec.name for c in self.containers.values()):
            raise NameConflict(f"the name {spec.name} is taken")
        self._number += 1
        engine_id = f"c{self._number}"
        self.specs[engine_id] = spec
        self.containers[engine_id] = ContainerState(
            engine_id=engine_id,
            name=spec.name,
            image=spec.image,
            labels=dict(spec.labels),
            status="created",
            created_at_s=self.now_s(),
            writes=spec.writes,
            network_of=spec.network_of,
        )
        self._emit(engine_id, "create")
        return engine_id

    async def start(self, engine_id: str) -> None:
        await self._call("start", engine_id)
        self.busy += 1
        self.busiest = max(self.busiest, self.busy)
        try:
            await trio.sleep(self.start_s)
        finally:
            self.busy -= 1
        if self._get(engine_id).status == "running":
            return
        holder = self._get(engine_id).network_of
        if holder is not None and self._get(holder).status != "running":
            raise EngineError(f"cannot join network of a non running container: {holder}")
        self._set(
            engine_id,
            status="running",
            started_at_s=self.now_s(),
            finished_at_s=None,
            exit_code=None,
            interrupted=False,
            address="127.0.0.1",
            port_map={port.container_port: port.container_port for port in self.specs[engine_id].ports},
        )
        self._emit(engine_id, "start")
        self._start.set()
        self._start = trio.Event()

    async def stop(self, engine_id: str, *, grace_s: float | None = None, signal: str | None = None) -> None:
        await self._call("stop", engine_id)
        if self._get(engine_id).status != "running":
            return
        if self.ignores_signal:
            await trio.sleep(self.specs[engine_id].stop_grace_s if grace_s is None else grace_s)
        self._end(engine_id, 137 if self.ignores_signal else 143)

    async def kill(self, engine_id: str, *, signal: str = "SIGKILL") -> None:
        await self._call("kill", engine_id)
        self._end(engine_id, 137)

    async def remove(self, engine_id: str, *, force: bool = False, volumes: bool = False) -> None:
        await self._call("remove", engine_id)
        if self._get(engine_id).status == "running" and not force:
            raise ContainerRunning(engine_id)
        self._emit(engine_id, "destroy")
        del self.containers[engine_id]

    async def inspect(self, engine_id: str) -> ContainerState:
        await self._call("inspect", engine_id)
        return self._get(engine_id)

    async def inspect_setup(self, engine_id: str) -> ForeignContainerDetails:
        await self._call("inspect_setup", engine_id)
        is_running, spec = self._get(engine_id).status == "running", self.specs[engine_id]
        ports = ((port.host_port, port.protocol) for port in spec.ports if is_running and port.host_port)
        policy, document = self.restart_policies.get(engine_id, "no"), build_container_config(spec)
        host, networks = document.pop("HostConfig"), {spec.network: {}} if spec.network else {}
        host |= make_restart_policy_update(policy)
        host["PortBindings"] = {
            f"{each.container_port}/{each.protocol}": [{"HostPort": str(each.host_port)}]
            for each in spec.ports
            if each.host_port
        }
        document = {"Id": engine_id, "Name": f"/{spec.name}", "Image": spec.image, "Config": document}
        document |= {"HostConfig": host, "NetworkSettings": {"Networks": networks}}
        return ForeignContainerDetails(
            restart_policy=policy, mounts=spec.mounts, host_ports=frozenset(ports), document=document
        )

    async def inspect_image(self, image_id: str) -> Mapping[str, Any]:
        await self._call("inspect_image", image_id)
        return {"Id": f"sha256:{image_id}", "RepoTags": [image_id], "Architecture": self.image_architecture}

    async def set_restart_policy(self, engine_id: str, policy: str) -> None:
        await self._call("set_restart_policy", engine_id)
        self.restart_policies[self._get(engine_id).engine_id] = policy

    async def list(self, labels: Mapping[str, str], *, seen: Iterable[ContainerState] = ()) -> Sequence[ContainerState]:
        await self._call("list", "")
        return [c for c in self.containers.values() if _has_labels(c.labels, labels)]

    def events(self, labels: Mapping[str, str]) -> AbstractAsyncContextManager[AsyncIterator[EngineEvent]]:
        return self._events(labels)

    @asynccontextmanager
    async def _events(self, labels: Mapping[str, str]) -> AsyncIterator[AsyncIterator[EngineEvent]]:
        await self._call("events", "")
        send, receive = trio.open_memory_channel[EngineEvent](math.inf)
        self._subscribers.append(send)
        with send, receive:
            yield _EventIterator(receive, labels)

    def logs(
        self,
        engine_id: str,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
    ) -> AbstractAsyncContextManager[AsyncIterator[LogLines]]:
        return self._logs(engine_id, tail, follow)

    @asynccontextmanager
    async def _logs(self, engine_id: str, tail: int | None, follow: bool) -> AsyncIterator[AsyncIterator[LogLines]]:
        await self._call("logs", engine_id)
        self._get(engine_id)
        self.logs_open += 1
        try:
            async with aclosing(self._lines(tail, follow)) as lines:
                yield lines
        finally:
            self.logs_open -= 1

    async def _lines(self, tail: int | None, follow: bool) -> AsyncGenerator[LogLines]:
        position = 0 if tail is None else max(0, len(self.log_lines) - tail)
        while True:
            while lines := self.log_lines[position : position + LINES_AT_ONCE]:
                position += len(lines)
                yield lines
            if not follow:
                return
            await self._line_written.wait()

    async def stats(self, engine_id: str) -> ContainerStats:
        await self._call("stats", engine_id)
        if self._get(engine_id).status != "running":
            raise ContainerNotRunning(engine_id)
        return ContainerStats(
            timestamp_s=self.now_s(),
            cpu_percent=12.5,
            memory_bytes=1000,
            memory_limit_bytes=None,
            network_rx_bytes=1,
            network_tx_bytes=2,
            block_read_bytes=3,
            block_write_bytes=4,
        )

    def log_files(self, engine_id: str) -> LogFiles:
        return LogFiles([], "records")

    async def usage(self, engine_id: str) -> ContainerUsage:
        await self._call("usage", engine_id)
        return ContainerUsage(cpu_s=self.now_s(), memory_bytes=1 << 20)

    async def cpu_time(self, engine_id: str) -> CpuTime:
        await self._call("cpu_time", engine_id)
        if self._get(engine_id).status != "running":
            raise ContainerNotRunning(engine_id)
        return CpuTime(self.now_s(), self.now_s() / 8)

    async def exec(
        self, engine_id: str, command: Sequence[str], *, timeout_s: float, env: Mapping[str, str] | None = None
    ) -> ExecResult:
        await self._call("exec", engine_id)
        if self._get(engine_id).status != "running":
            raise ContainerNotRunning(engine_id)
        if self.exec_s > timeout_s:
            await trio.sleep(timeout_s)
            raise TimeoutError
        await trio.sleep(self.exec_s)
        return ExecResult(self.exec_exit_code, b"words")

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
    ) -> AsyncIterator[ExecStream]:
        await self._call("exec_stream", engine_id)
        yield FakeCat(self._call)

    @asynccontextmanager
    async def read_files(self, engine_id: str, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """Its containers have no files."""
        await self._call("read_files", engine_id)
        raise NoSuchFile(path)
        yield

    async def list_changes(self, engine_id: str) -> Mapping[str, bool]:
        await self._call("list_changes", engine_id)
        return self.changes.get(engine_id, {})

    async def list_all_changes(self, engine_id: str) -> Mapping[str, bool]:
        return await self.list_changes(engine_id)

    async def write_files(self, engine_id: str, path: str, pieces: AsyncIterator[bytes]) -> None:
        await self._call("write_files", engine_id)
        raise NoSuchFile(path)

    async def create_volume(
        self,
        name: str,
        *,
        labels: Mapping[str, str],
        driver: str = "local",
        options: Mapping[str, str] | None = None,
    ) -> VolumeState:
        await self._call("create_volume", name)
        return self.volumes.setdefault(
            name, VolumeState(name=name, driver=driver, labels=dict(labels), path="/", created_at_s=None)
        )

    async def set_access(self, volume: VolumeState, access: DirectoryPermissions, *, image: str) -> None:
        await self._call("set_access", volume.name)

    sub_paths_can_escape = False

    async def make_directory(self, volume: VolumeState, path: str, *, image: str) -> None:
        await self._call("make_directory", volume.name)

    async def list_volumes(self, labels: Mapping[str, str]) -> Sequence[VolumeState]:
        await self._call("list_volumes", "")
        return [v for v in self.volumes.values() if _has_labels(v.labels, labels)]

    async def remove_volume(self, name: str, *, force: bool = False) -> None:
        await self._call("remove_volume", name)
        if any(mount.source == name for i in self.containers for mount in self.specs[i].mounts):
            raise VolumeInUse(name)
        if self.volumes.pop(name, None) is None:
            raise VolumeNotFound(name)

    async def aclose(self) -> None:
        return

    # -- internals

    async def _call(self, method: str, subject: str) -> None:
        await trio.lowlevel.checkpoint()
        self.calls.append((method, subject))
        if self.down:
            raise EngineUnavailable("connection refused")

    def _get(self, engine_id: str) -> ContainerState:
        if (found := self.containers.get(engine_id)) is not None:
            return found
        for container in self.containers.values():
            if engine_id == container.name:
                return container
        raise ContainerNotFound(engine_id)

    def _set(self, engine_id: str, **changes: object) -> None:
        self.containers[engine_id] = replace(self._get(engine_id), **changes)

    def _end(self, engine_id: str, exit_code: int) -> None:
        self._set(
            engine_id,
            status="exited",
            exit_code=exit_code,
            finished_at_s=self.now_s(),
            address=None,
            port_map={},
        )
        self._emit(engine_id, "die", exit_code)

    def _emit(self, engine_id: str, action: str, exit_code: int | None = None) -> None:
        event = EngineEvent(
            engine_id=engine_id,
            action=action,
            labels=self._get(engine_id).labels,
            timestamp_s=self.now_s(),
            exit_code=exit_code,
        )
        for subscriber in self._subscribers:
            try:
                subscriber.send_nowait(event)
            except trio.BrokenResourceError:
                continue
            except trio.ClosedResourceError:
                continue


class _EventIterator:
    def __init__(self, receive: trio.MemoryReceiveChannel[EngineEvent], labels: Mapping[str, str]) -> None:
        self._receive = receive
        self._labels = labels

    def __aiter__(self) -> _EventIterator:
        return self

    async def __anext__(self) -> EngineEvent:
        while True:
            try:
                event = await self._receive.receive()
            except (trio.EndOfChannel, trio.ClosedResourceError) as error:
                raise EngineUnavailable("the event stream broke") from error
            if _has_labels(event.labels, self._labels):
                return event


def _has_labels(labels: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    return all(labels.get(key) == value for key, value in wanted.items())
