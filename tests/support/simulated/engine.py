"""A container engine whose programs are async functions, which run under the simulated clock.

A container runs the program that its command names, or else `whoami`. The module `programs` has the usual ones, and a
test adds its own to `SimulatedCluster.programs`.
"""

import itertools
import shutil
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from pathlib import Path

import trio
from msgspec.structs import replace

from consensus.model.image import ImageFound
from runtime.container_access import LogLines
from runtime.engine.base import (
    HOLDER_IMAGE,
    ContainerState,
    CpuTime,
    EngineInfo,
    ExecResult,
    ImageRef,
    LogFiles,
    PullPolicy,
    PullProgress,
    VolumeState,
    find_bind_volume_path,
)
from runtime.engine.errors import ContainerNotRunning, ImagePullFailed, InvalidSpec
from runtime.engine.process.logs import encode_log_record
from runtime.engine.registry_login import RegistryLogin
from tests.runtime.fake_engine import FakeEngine
from tests.support.simulated.fence import SimulatedFence
from tests.support.simulated.host import Host, current_host
from tests.support.simulated.loop import SimulatedLoop
from tests.support.simulated.programs import Process, Program, current_process


class SimulatedEngine(FakeEngine):
    """The engine of one node. Its programs run in `loop`, so they outlive the daemon.

    `processes` has the latest run of each container. Volumes and the files of logs are in `folder`.
    """

    def __init__(self, host: Host, programs: Mapping[str, Program], loop: SimulatedLoop, folder: Path) -> None:
        super().__init__()
        self.processes: dict[str, Process] = {}
        self._host = host
        self._programs = programs
        self._loop = loop
        self._folder = folder
        # Below the ports that the kernel gives to connections.
        self._ports = itertools.count(20_000)
        self._networks = itertools.count(1)
        self._pulled = {HOLDER_IMAGE}

    def kill_all(self) -> None:
        """End the containers as a power cut does. Docker reports them as interrupted afterwards."""
        for engine_id, process in self.processes.items():
            if not process.ended.is_set():
                self._set(engine_id, interrupted=True)
                self.die(engine_id, 137)

    def now_s(self) -> float:
        return time.time()

    def list_running(self) -> list[Process]:
        return [process for process in self.processes.values() if not process.ended.is_set()]

    async def info(self) -> EngineInfo:
        return replace(await super().info(), name="process", memory_bytes=16 << 30)

    async def ensure_image(
        self,
        image: str,
        *,
        policy: PullPolicy = "missing",
        login: RegistryLogin | None = None,
        on_progress: Callable[[PullProgress], None] | None = None,
        platform: str = "",
    ) -> ImageRef:
        found = await super().ensure_image(
            image, policy=policy, login=login, on_progress=on_progress, platform=platform
        )
        if policy == "always" or (policy != "never" and image not in self._pulled):
            self._reach_registry(image)
            self._pulled.add(image)
        return found

    async def look_up(self, image: str, *, login: RegistryLogin | None = None) -> ImageFound | None:
        found = await super().look_up(image, login=login)
        self._reach_registry(image)
        return found

    async def in_registry(self, image: str, *, login: RegistryLogin | None = None) -> bool:
        is_found = await super().in_registry(image, login=login)
        self._reach_registry(image)
        return is_found

    def locate_cgroup(self, container: ContainerState) -> Path:
        return self._folder / "cgroups" / container.engine_id

    async def start(self, engine_id: str) -> None:
        if self._get(engine_id).status == "running":
            return
        spec = self.specs[engine_id]
        holder = self.processes.get(spec.network_of or "")
        process = Process(
            spec,
            self._programs,
            node=self._host.number,
            fence=SimulatedFence(next(self._networks)) if holder is None else holder.fence,
            loop=self._loop,
            address=self._host.address,
            port_map={port.container_port: next(self._ports) for port in spec.ports},
            volumes={mount.target: self._find_volume(mount.source) for mount in spec.mounts if mount.kind == "volume"},
        )
        if process.argv[0] not in self._programs:
            raise InvalidSpec(f"{spec.name}: there is no program {process.argv[0]!r}")
        await super().start(engine_id)
        if (earlier := self.processes.get(engine_id)) is not None:
            process.lines = earlier.lines
        self.processes[engine_id] = process
        self._set(engine_id, address=process.address, port_map=process.port_map)
        self._host.note(f"container {spec.name} starts")
        self._loop.start_detached(self._run, engine_id, process)

    async def stop(self, engine_id: str, *, grace_s: float | None = None, signal: str | None = None) -> None:
        await self._call("stop", engine_id)
        if self._get(engine_id).status != "running":
            return
        process = self.processes[engine_id]
        process.scope.cancel()
        with trio.move_on_after(process.spec.stop_grace_s if grace_s is None else grace_s):
            await process.ended.wait()
        if not process.ended.is_set():
            self.die(engine_id, 137)

    async def exec(
        self, engine_id: str, command: Sequence[str], *, timeout_s: float, env: Mapping[str, str] | None = None
    ) -> ExecResult:
        main = await self._get_running("exec", engine_id)
        spec = replace(main.spec, env={**main.env, **(env or {})})
        process = Process(
            spec,
            self._programs,
            node=main.node,
            fence=main.fence,
            loop=self._loop,
            address=main.address,
            port_map=main.port_map,
            volumes=main.volumes,
        )
        with trio.move_on_after(timeout_s):
            exit_code = await process.execute(command)
            return ExecResult(exit_code, b"".join(line.text + b"\n" for line in process.lines))
        raise TimeoutError

    async def cpu_time(self, engine_id: str) -> CpuTime:
        return CpuTime(self.now_s(), (await self._get_running("cpu_time", engine_id)).read_cpu_s())

    async def create_volume(
        self, name: str, *, labels: Mapping[str, str], driver: str = "local", options: Mapping[str, str] | None = None
    ) -> VolumeState:
        volume = await super().create_volume(name, labels=labels, driver=driver, options=options)
        if bound := find_bind_volume_path(options):
            self.volumes[name] = volume if volume.is_bound else replace(volume, path=bound, is_bound=True)
            return self.volumes[name]
        self._find_volume(name).mkdir(parents=True, exist_ok=True)
        self.volumes[name] = replace(volume, path=str(self._find_volume(name)))
        return self.volumes[name]

    async def remove_volume(self, name: str, *, force: bool = False) -> None:
        is_bound = name in self.volumes and self.volumes[name].is_bound
        await super().remove_volume(name, force=force)
        if not is_bound:
            shutil.rmtree(self._find_volume(name))

    def log_files(self, engine_id: str) -> LogFiles:
        if (process := self.processes.get(engine_id)) is None:
            return LogFiles([], "records")
        self._folder.mkdir(exist_ok=True)
        path = self._folder / f"{engine_id}.log"
        path.write_bytes(b"".join(map(encode_log_record, process.lines)))
        return LogFiles([path], "records")

    async def remove(self, engine_id: str, *, force: bool = False, volumes: bool = False) -> None:
        await super().remove(engine_id, force=force, volumes=volumes)
        if (process := self.processes.pop(engine_id, None)) is not None:
            _end_process(process)

    def logs(
        self,
        engine_id: str,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
    ) -> AbstractAsyncContextManager[AsyncIterator[LogLines]]:
        async def read(process: Process | None) -> AsyncGenerator[LogLines]:
            position = 0 if tail is None or process is None else max(0, len(process.lines) - tail)
            while process is not None:
                changed, has_ended = process.changed, process.ended.is_set()
                new, position = process.lines[position:], len(process.lines)
                if lines := [line for line in new if (since_s or 0) <= line.timestamp_s <= (until_s or time.time())]:
                    yield lines
                if has_ended or not follow:
                    return
                await changed.wait()

        @asynccontextmanager
        async def open_log() -> AsyncIterator[AsyncIterator[LogLines]]:
            await self._call("logs", engine_id)
            async with aclosing(read(self.processes.get(self._get(engine_id).engine_id))) as lines:
                yield lines

        return open_log()

    def _reach_registry(self, image: str) -> None:
        if self._host.registry_blocks:
            raise ImagePullFailed(f"{image}: the registry does not respond: no route to host")

    def _find_volume(self, name: str) -> Path:
        volume = self.volumes.get(name)
        return Path(volume.path) if volume is not None and volume.is_bound else self._folder / "volumes" / name

    async def _get_running(self, method: str, engine_id: str) -> Process:
        await self._call(method, engine_id)
        if self._get(engine_id).status != "running":
            raise ContainerNotRunning(engine_id)
        return self.processes[engine_id]

    async def _run(self, engine_id: str, process: Process) -> None:
        current_host.set(self._host)
        current_process.set(process)
        exit_code = 143
        with process.scope:
            exit_code = await process.execute(process.argv)
        if not process.ended.is_set():
            self.die(engine_id, exit_code)

    def _end(self, engine_id: str, exit_code: int) -> None:
        if (process := self.processes.get(engine_id)) is not None:
            self._host.note(f"container {process.spec.name} exits with {exit_code}")
            _end_process(process)
        super()._end(engine_id, exit_code)


def _end_process(process: Process) -> None:
    process.scope.cancel()
    process.ended.set()
    process.notify()
