"""The implementation of the `Engine` interface that runs tasks as plain processes on this machine."""

import os
import platform
import signal as signals
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Literal

import anyio
import anyio.to_thread
import msgspec
import psutil
import structlog
from msgspec.structs import replace

from consensus.model.image import ImageFound
from runtime import oom_scores
from runtime.container_access import ContainerStats, LogLines
from runtime.engine.base import (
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
    PullPolicy,
    PullProgress,
    StoredImage,
    VolumeState,
)
from runtime.engine.errors import (
    ContainerNotFound,
    ContainerNotRunning,
    ContainerRunning,
    EngineBusy,
    EngineUnavailable,
    ImageNotFound,
    InvalidSpec,
    NameConflict,
    VolumeInUse,
)
from runtime.engine.process import file_transfer
from runtime.engine.process.cpu_cgroups import CpuLimitCgroups
from runtime.engine.process.events import EventSubscription
from runtime.engine.process.exec import ProcessExec, run_command_in_task
from runtime.engine.process.logs import LogIterator
from runtime.engine.process.metrics import UsageMeter, measure_tree_usage
from runtime.engine.process.ports import MANY_PORTS, free_ports, machine_has_ip_address
from runtime.engine.process.process_identity import wait_for_exit
from runtime.engine.process.task_cgroups import TaskCgroups
from runtime.engine.process.task_command import (
    build_task_argv,
    build_task_env,
    list_unsupported_settings,
    resolve_group_ids,
    resolve_task_path,
    resolve_user_ids,
)
from runtime.engine.process.task_files import TaskExitRecord, TaskFiles, TaskProcesses, TaskRunConfig
from runtime.engine.process.volumes import Volumes
from runtime.engine.registry_login import RegistryLogin
from runtime.engine.sub_directories import make_sub_directory
from runtime.engine.system_reserve import CombinedLimits, NodeReserveLimiter
from runtime.engine.volume_permissions import DirectoryPermissions, apply_directory_permissions

_MANY_MOUNTS = 32
"""A task with at least this many mounts has them linked in a worker thread. Each mount takes several file system
calls.
"""
_SHIM_PROGRAM = str(Path(__file__).with_name("shim.py"))
_CANNOT_START_EXIT_CODE = 127
_STOP_SIGNAL = "SIGTERM"
_log = structlog.get_logger()


class ProcessEngine:
    """An `Engine` that runs tasks as processes of this machine; see the package's docstring for its limits.

    Tasks listen at `address`. The engine takes over the tasks that it finds under `data_dir`, which only one engine may
    use at a time. With `reserve`, the combined resources of all tasks are capped.
    """

    def __init__(self, data_dir: Path, *, address: str, reserve: NodeReserveLimiter | None = None) -> None:
        self._address = address
        self._had_address = machine_has_ip_address(address)
        self._tasks_folder = data_dir / "tasks"
        self._tasks_folder.mkdir(parents=True, exist_ok=True)
        self._volumes = Volumes(data_dir / "volumes")
        self._tasks = _load_tasks(self._tasks_folder)
        self._locks: defaultdict[str, anyio.Lock] = defaultdict(anyio.Lock)
        self._choosing_ports = anyio.Lock()
        self._subscriptions: set[EventSubscription] = set()
        self._meter = UsageMeter()
        self._cpu_groups = CpuLimitCgroups()
        self._task_groups = TaskCgroups(reserve)

    @property
    def name(self) -> Literal["docker", "process"]:
        return "process"

    async def info(self) -> EngineInfo:
        running = sum(1 for task in self._tasks.values() if task.running())
        return EngineInfo(
            name="process",
            version=platform.python_version(),
            architecture=platform.machine(),
            cpu_cores=psutil.cpu_count() or 1,
            memory_bytes=psutil.virtual_memory().total,
            containers_running=running,
            data_root=str(self._tasks_folder.parent),
        )

    async def stop_tasks_with_lost_address(self) -> None:
        """Stop tasks that listen on an IP address that this machine no longer has.

        The agent restarts them on the new address.
        """
        async with anyio.create_task_group() as stops:
            for task in self._tasks.values():
                if task.running() and task.has_lost_address:
                    _log.warning("address_lost", task=task.spec.name, address=task.run and task.run.address)
                    stops.start_soon(self.stop, task.engine_id)

    async def ping(self) -> None:
        """Raise EngineUnavailable if the machine no longer has the IP address that tasks listen on."""
        if self._had_address and not machine_has_ip_address(self._address):
            raise EngineUnavailable(
                f"this machine has lost the address {self._address}, at which its tasks listen: restart the daemon"
            )

    def has_container_ended(self, running: ContainerState) -> bool:
        return self._had_address and not machine_has_ip_address(self._address)

    async def find_forgotten_writer(self, paths: Collection[str]) -> ForgottenWriter | None:
        """Return None, because this engine has no settings that hide its processes from it."""
        return None

    async def ensure_image(
        self,
        image: str,
        *,
        policy: PullPolicy = "missing",
        login: RegistryLogin | None = None,
        on_progress: Callable[[PullProgress], None] | None = None,
        platform: str = "",
    ) -> ImageRef:
        """Accept any name, because there are no images. `create` rejects a spec without a command."""
        return ImageRef(image_id=image, digest=None, architecture=os.uname().machine)

    async def look_up(self, image: str, *, login: RegistryLogin | None = None) -> ImageFound | None:
        """Return None, because the process engine has no images."""
        return None

    async def check_login(self, login: RegistryLogin) -> None:
        raise InvalidSpec("the process engine uses no registries")

    async def in_registry(self, image: str, *, login: RegistryLogin | None = None) -> bool:
        return False

    async def list_images(self) -> Sequence[StoredImage]:
        return ()

    async def image_layers(self, image_id: str) -> Sequence[ImageLayer]:
        raise ImageNotFound(f"the process engine has no images, and so no {image_id}")

    @asynccontextmanager
    async def export_image(self, image_id: str) -> AsyncIterator[AsyncIterator[bytes]]:
        raise ImageNotFound(f"the process engine has no images, and so no {image_id}")
        yield

    async def remove_image(self, image: StoredImage) -> None:
        raise ImageNotFound(f"the process engine has no images, and so no {image.image_id}")

    async def create(self, spec: ContainerSpec) -> str:
        build_task_argv(spec)
        _parse_signal(spec.stop_signal or _STOP_SIGNAL)
        if lacking := list_unsupported_settings(spec):
            raise InvalidSpec(f"{spec.name}: the process engine has no {', '.join(lacking)}")
        if spec.user:
            resolve_user_ids(spec.user)
        resolve_group_ids(spec.group_add)
        if os.geteuid() != 0 and (spec.user or spec.group_add):
            wanted = f"as another user ({spec.user})" if spec.user else "with more groups"
            raise InvalidSpec(f"{spec.name}: only root can run a task {wanted}")
        for mount in spec.mounts:
            resolve_task_path(Path("/"), mount.target)
        if any(task.spec.name == spec.name for task in self._tasks.values()):
            raise NameConflict(f"the name {spec.name} is taken by another task")
        with _translate_disk_errors():
            task = TaskFiles.create(self._tasks_folder, spec, time.time())
        self._tasks[task.engine_id] = task
        self._publish_event(task, "create")
        return task.engine_id

    async def start(self, engine_id: str) -> None:
        async with self._lock_task(engine_id) as task:
            if task.running():
                return
            limits = await self._task_groups.ensure_limits()
            if len(task.spec.ports) < MANY_PORTS and len(task.spec.mounts) < _MANY_MOUNTS:
                self._prepare_task_run(task, self._assign_listening_ports(task, ()), limits)
            else:
                async with self._choosing_ports:
                    others = [other for other in self._tasks.values() if other is not task]
                    await anyio.to_thread.run_sync(
                        lambda: self._prepare_task_run(task, self._assign_listening_ports(task, others), limits)
                    )
            # `-S -I` skip site-packages and the environment, so that the shim starts in about 15 ms.
            launch = await anyio.run_process(
                [sys.executable, "-S", "-I", _SHIM_PROGRAM, str(task.folder)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                check=False,
            )
            if launch.returncode != 0:
                reason = launch.stderr.decode(errors="replace").strip() or "its supervisor could not be started"
                task.record_start_failure(
                    TaskExitRecord(exit_code=_CANNOT_START_EXIT_CODE, finished_at_s=time.time(), error=reason)
                )
                raise InvalidSpec(f"cannot start {task.spec.name}: {reason}")
        self._publish_event(task, "start")
        started = task.start
        if started is not None:
            for subscription in self._subscriptions:
                subscription.watch_for_exit(task.engine_id, started.shim)

    def _assign_listening_ports(self, task: TaskFiles, others: Sequence[TaskFiles]) -> dict[int, int]:
        """Choose the actual listening port for each container port, avoiding the ports of the tasks in `others`.

        Raises EngineBusy.
        """
        spec, previous = task.spec, task.run
        if spec.network == "host":
            return {port.container_port: port.container_port for port in spec.ports}
        if spec.network_of is not None:
            return self._get_run_config(spec.network_of).port_map
        given = [port for other in others if (run := other.run) is not None for port in run.port_map.values()]
        return free_ports(self._address, spec.ports, previous.port_map if previous else {}, given)

    def _prepare_task_run(self, task: TaskFiles, port_map: dict[int, int], limits: CombinedLimits) -> None:
        spec = task.spec
        owner = resolve_user_ids(spec.user) if spec.user else None
        volumes = self._volumes.link(task.root, spec.mounts, time.time(), owner)
        workdir = resolve_task_path(task.root, spec.workdir) if spec.workdir and spec.workdir != "/" else task.root
        workdir.mkdir(parents=True, exist_ok=True)
        if owner is not None:
            os.chown(task.root, owner.uid, owner.gid)
        named = (
            spec if spec.network_of is None else replace(spec, hostname=self._get_task(spec.network_of).spec.hostname)
        )
        env = build_task_env(named, address=self._address, port_map=port_map, root=task.root, volumes=volumes)
        cores = spec.cpu_limit_cores
        cpu_group = self._cpu_groups.create_limited_group(task.engine_id, cores) if cores is not None else None
        group = self._task_groups.create(task.engine_id, limits, has_pids_limit=spec.pids_limit is not None)
        task.begin(
            TaskRunConfig(
                argv=build_task_argv(spec),
                env=env,
                cwd=str(workdir),
                uid=owner.uid if owner else None,
                gid=owner.gid if owner else None,
                memory_limit_bytes=spec.memory_limit_bytes,
                pids_limit=spec.pids_limit,
                cgroup_procs=cpu_group,
                entrances=group.entrances,
                oom_events=group.oom_events,
                oom_score=oom_scores.choose_task_process_oom_score(),
                log_max_bytes=spec.log_rotation.max_bytes,
                log_max_files=spec.log_rotation.max_files,
                port_map=port_map,
                env_file=spec.env_file,
                groups=resolve_group_ids(spec.group_add),
                ulimits={name: (limit.soft, limit.hard) for name, limit in spec.ulimits.items()},
            )
        )

    async def stop(self, engine_id: str, *, grace_s: float | None = None, signal: str | None = None) -> None:
        async with self._lock_task(engine_id) as task:
            number = _parse_signal(signal or task.spec.stop_signal or _STOP_SIGNAL)
            if started := task.running():
                _signal_process_group(started, number)
                with anyio.move_on_after(task.spec.stop_grace_s if grace_s is None else grace_s):
                    await wait_for_exit(started.shim)
                await self._kill_and_wait(started)

    async def kill(self, engine_id: str, *, signal: str = "SIGKILL") -> None:
        task, started = self._get_running_task(engine_id)
        _signal_process_group(started, _parse_signal(signal))
        self._publish_event(task, "kill")

    async def remove(self, engine_id: str, *, force: bool = False, volumes: bool = False) -> None:
        async with self._lock_task(engine_id) as task:
            if started := task.running():
                if not force:
                    raise ContainerRunning(f"{task.spec.name} is running: stop it first, or force its removal")
                await self._kill_and_wait(started)
            del self._tasks[task.engine_id]
            await anyio.to_thread.run_sync(task.delete)
            # The order matters: with cgroup v2 the task has a single cgroup, and the shared parent must keep its
            # limits.
            self._task_groups.remove_cgroup(task.engine_id)
            self._cpu_groups.remove_group(task.engine_id)
        self._locks.pop(task.engine_id, None)
        self._publish_event(task, "destroy")

    async def inspect(self, engine_id: str) -> ContainerState:
        return self._get_task(engine_id).state(self._address)

    async def inspect_setup(self, engine_id: str) -> ForeignContainerDetails:
        raise InvalidSpec("the process engine cannot inspect Docker containers")

    async def inspect_image(self, image_id: str) -> Mapping[str, object]:
        raise InvalidSpec("the process engine cannot inspect Docker images")

    async def set_restart_policy(self, engine_id: str, policy: str) -> None:
        raise InvalidSpec("the process engine has no restart policies")

    async def list(self, labels: Mapping[str, str], *, seen: Iterable[ContainerState] = ()) -> Sequence[ContainerState]:
        wanted = [task for task in self._tasks.values() if labels.items() <= task.spec.labels.items()]

        def states() -> Sequence[ContainerState]:
            return [task.state(self._address) for task in wanted if task.folder.exists()]

        return await anyio.to_thread.run_sync(states)

    @asynccontextmanager
    async def events(self, labels: Mapping[str, str]) -> AsyncIterator[AsyncIterator[EngineEvent]]:
        subscription = EventSubscription(labels, self._find_task_state)
        try:
            for task in self._tasks.values():
                if started := task.running():
                    subscription.watch_for_exit(task.engine_id, started.shim)
            self._subscriptions.add(subscription)
            yield subscription
        finally:
            self._subscriptions.discard(subscription)
            subscription.close()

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
        task = self._get_task(engine_id)
        yield LogIterator(
            task.log_folder,
            lambda: task.running() is not None,
            tail=tail,
            since_s=since_s,
            until_s=until_s,
            follow=follow,
        )

    def log_files(self, engine_id: str) -> LogFiles:
        task = self._tasks.get(engine_id)
        return LogFiles([] if task is None else sorted(task.log_folder.glob("*.log")), "records")

    async def stats(self, engine_id: str) -> ContainerStats:
        task, started = self._get_running_task(engine_id)
        return await self._meter.sample(started.shim.pid, task.spec.memory_limit_bytes)

    async def usage(self, engine_id: str) -> ContainerUsage:
        _, started = self._get_running_task(engine_id)
        used = await anyio.to_thread.run_sync(measure_tree_usage, started.shim.pid)
        return ContainerUsage(cpu_s=used.cpu_s, memory_bytes=used.memory_bytes)

    async def cpu_time(self, engine_id: str) -> CpuTime:
        _, started = self._get_running_task(engine_id)
        return await self._meter.cpu_time(started.shim.pid)

    async def exec(
        self, engine_id: str, command: Sequence[str], *, timeout_s: float, env: Mapping[str, str] | None = None
    ) -> ExecResult:
        return await run_command_in_task(self._get_run_config(engine_id), command, timeout_s=timeout_s, env=env)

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
    ) -> AsyncIterator[ProcessExec]:
        """Run a command in the task with streaming I/O. It is always killed on exit, regardless of `kill_at_end`."""
        run = self._get_run_config(engine_id)
        if workdir:
            root = self._get_task(engine_id).root
            run = replace(run, cwd=str(root if workdir == "/" else resolve_task_path(root, workdir)))
        if user:
            ids = resolve_user_ids(user)
            if os.geteuid() == 0:
                run = replace(run, uid=ids.uid, gid=ids.gid, groups=())
            elif ids.uid != os.geteuid():
                raise InvalidSpec(f"only root can run a command as another user ({user})")
        try:
            process = ProcessExec.start(run, command, tty=tty, env=env)
        except OSError as error:
            raise InvalidSpec(f"{error.filename or command[0]}: {error.strerror}") from error
        try:
            yield process
        finally:
            await process.aclose()

    @asynccontextmanager
    async def read_files(self, engine_id: str, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        async with file_transfer.open_tar_stream(
            self._get_run_config(engine_id), self._get_task(engine_id).root, path
        ) as pieces:
            yield pieces

    async def list_changes(self, engine_id: str) -> Mapping[str, bool]:
        """Return no changes, because a task has no image to differ from."""
        self._get_task(engine_id)
        return {}

    async def list_all_changes(self, engine_id: str) -> Mapping[str, bool]:
        return await self.list_changes(engine_id)

    async def write_files(self, engine_id: str, path: str, pieces: AsyncIterator[bytes]) -> None:
        await file_transfer.unpack(self._get_run_config(engine_id), self._get_task(engine_id).root, path, pieces)

    async def create_volume(
        self,
        name: str,
        *,
        labels: Mapping[str, str],
        driver: str = "local",
        options: Mapping[str, str] | None = None,
    ) -> VolumeState:
        with _translate_disk_errors():
            return self._volumes.create(name, labels, driver, time.time(), options or {})

    async def set_access(self, volume: VolumeState, access: DirectoryPermissions, *, image: str) -> None:
        try:
            await anyio.to_thread.run_sync(apply_directory_permissions, Path(volume.path), access)
        except PermissionError as error:
            raise InvalidSpec(f"{error.filename}: only root can give files to group {access.gid}") from error

    @property
    def sub_paths_can_escape(self) -> bool:
        # Tasks can reach every host path anyway, so namespace members cannot run any here unless the node trusts them.
        return False

    async def make_directory(self, volume: VolumeState, path: str, *, image: str) -> None:
        await anyio.to_thread.run_sync(make_sub_directory, Path(volume.path), path)

    async def list_volumes(self, labels: Mapping[str, str]) -> Sequence[VolumeState]:
        return await anyio.to_thread.run_sync(self._volumes.list, labels)

    async def remove_volume(self, name: str, *, force: bool = False) -> None:
        for task in self._tasks.values():
            if any(mount.kind == "volume" and mount.source == name for mount in task.spec.mounts):
                raise VolumeInUse(f"volume {name} is in use by {task.spec.name}")
        # Not in the thread: by then a new task may have got this volume, and its start would create one without labels.
        self._volumes.discard(name)
        await anyio.to_thread.run_sync(self._volumes.purge)

    async def aclose(self) -> None:
        """Do nothing: the engine holds no connections, and tasks keep running under their shims."""

    def _get_task(self, engine_id: str) -> TaskFiles:
        if task := self._tasks.get(engine_id):
            return task
        for task in self._tasks.values():
            if task.spec.name == engine_id:
                return task
        raise ContainerNotFound(f"no task {engine_id}")

    @asynccontextmanager
    async def _lock_task(self, engine_id: str) -> AsyncIterator[TaskFiles]:
        """Lock the task, so that a start cannot race with a stop or a removal."""
        task = self._get_task(engine_id)
        async with self._locks[task.engine_id]:
            if task.engine_id not in self._tasks:
                raise ContainerNotFound(f"no task {engine_id}")
            with _translate_disk_errors():
                yield task

    def _get_running_task(self, engine_id: str) -> tuple[TaskFiles, TaskProcesses]:
        task = self._get_task(engine_id)
        started = task.running()
        if started is None:
            raise ContainerNotRunning(f"{task.spec.name} is not running")
        return task, started

    def _get_run_config(self, engine_id: str) -> TaskRunConfig:
        run = self._get_running_task(engine_id)[0].run
        if run is None:
            raise ContainerNotRunning(f"task {engine_id} is not running")
        return run

    async def _kill_and_wait(self, started: TaskProcesses) -> None:
        _signal_process_group(started, signals.SIGKILL)
        await wait_for_exit(started.shim)

    def _find_task_state(self, engine_id: str) -> ContainerState | None:
        task = self._tasks.get(engine_id)
        return task.state(self._address) if task else None

    def _publish_event(self, task: TaskFiles, action: str) -> None:
        event = EngineEvent(engine_id=task.engine_id, action=action, labels=task.spec.labels, timestamp_s=time.time())
        for subscription in self._subscriptions:
            subscription.publish(event)


def _load_tasks(folder: Path) -> dict[str, TaskFiles]:
    tasks: dict[str, TaskFiles] = {}
    for path in sorted(folder.iterdir()):
        if path.name.startswith("."):
            continue
        try:
            tasks[path.name] = TaskFiles.load(path)
        except (OSError, msgspec.DecodeError) as error:
            _log.warning("task_directory_unreadable", path=str(path), error=str(error))
    return tasks


@contextmanager
def _translate_disk_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise EngineBusy(f"the process engine's disk: {error}") from error


def _parse_signal(name: str) -> signals.Signals:
    try:
        if name.isdecimal():
            return signals.Signals(int(name))
        return signals.Signals["SIG" + name.upper().removeprefix("SIG")]
    except ValueError, KeyError:
        raise InvalidSpec(f"not a signal: {name!r}") from None


def _signal_process_group(started: TaskProcesses, number: int) -> None:
    # The shim reaps the main process, the leader of the group, only when it records the end. Until then, no other
    # process can have its pid.
    if started.main.alive():
        # It may end, and be reaped, right after the check.
        with suppress(ProcessLookupError):
            os.killpg(started.main.pid, number)
