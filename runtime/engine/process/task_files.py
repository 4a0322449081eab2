"""Read and write a process-engine task's directory, and derive the task's state from its files.

The engine writes spec.json and run.json. The shim, the process that supervises the task, writes shim.json and
exit.json.
"""

import os
import shutil
import uuid
from collections.abc import Mapping
from pathlib import Path

import msgspec
from msgspec import Struct

from runtime.engine.base import ContainerSpec, ContainerState, ContainerStatus
from runtime.engine.env_file import merge_env, read_env_file
from runtime.engine.process.ports import machine_has_ip_address
from runtime.engine.process.process_identity import ProcessIdentity

_SUPERVISOR_DIED = "its supervising process was killed"
_KILLED_EXIT_CODE = 137
_PRIVATE_FILE = 0o600
_PRIVATE_FOLDER = 0o700


class TaskSpec(Struct, frozen=True, kw_only=True):
    """The contents of spec.json."""

    engine_id: str
    created_at_s: float
    spec: ContainerSpec


class TaskRunConfig(Struct, frozen=True, kw_only=True):
    """The contents of run.json: the process that the shim starts, and its limits.

    `env_file` names a file with additional variables, whose secret values must not be stored here. `groups` are
    supplementary groups. `ulimits` has the soft and the hard limit by name; -1 is unlimited. `entrances` are the
    `cgroup.procs` files through which the process joins its cgroups, and `oom_events` is the cgroup file that counts
    OOM kills.
    """

    argv: tuple[str, ...]
    env: dict[str, str]
    cwd: str
    uid: int | None
    gid: int | None
    memory_limit_bytes: int | None
    pids_limit: int | None
    cgroup_procs: str | None
    log_max_bytes: int
    log_max_files: int
    port_map: dict[int, int]
    env_file: str = ""
    groups: tuple[int, ...] = ()
    ulimits: dict[str, tuple[int, int]] = {}
    entrances: tuple[str, ...] = ()
    oom_events: str = ""
    oom_score: int = 0

    @property
    def env_with_secrets(self) -> dict[str, str]:
        """The process's complete environment, including the secret variables. Raises OSError."""
        return merge_env(self.env, read_env_file(self.env_file))

    @property
    def address(self) -> str | None:
        """The address that the task was given to listen at."""
        return self.env.get("HIVEMIND_ADDRESS")


class TaskProcesses(Struct, frozen=True, kw_only=True):
    """The contents of shim.json: the running processes."""

    shim: ProcessIdentity
    main: ProcessIdentity
    started_at_s: float


class TaskExitRecord(Struct, frozen=True, kw_only=True):
    """The contents of exit.json: how the task ended."""

    exit_code: int
    finished_at_s: float
    oom_killed: bool = False
    error: str = ""


class TaskFiles:
    """The directory of one task. All methods but `delete` take well under a millisecond."""

    def __init__(self, folder: Path, task: TaskSpec) -> None:
        self.folder = folder
        self.task = task
        self.engine_id = task.engine_id
        self.spec = task.spec
        self.log_folder = folder / "log"
        self.root = folder / "root"

    @classmethod
    def create(cls, tasks: Path, spec: ContainerSpec, now_s: float) -> TaskFiles:
        """Create the directory atomically."""
        task = TaskSpec(engine_id=uuid.uuid4().hex, created_at_s=now_s, spec=spec)
        new = tasks / f".{task.engine_id}"
        (new / "root").mkdir(parents=True)
        (new / "log").mkdir(mode=_PRIVATE_FOLDER)
        _write_json_file(new / "spec.json", task)
        folder = tasks / task.engine_id
        new.rename(folder)
        return cls(folder, task)

    @classmethod
    def load(cls, folder: Path) -> TaskFiles:
        """Read an existing directory. Raises OSError and msgspec.DecodeError."""
        return cls(folder, msgspec.json.decode((folder / "spec.json").read_bytes(), type=TaskSpec))

    @property
    def run(self) -> TaskRunConfig | None:
        return _read_json_file(self.folder / "run.json", TaskRunConfig)

    @property
    def start(self) -> TaskProcesses | None:
        return _read_json_file(self.folder / "shim.json", TaskProcesses)

    @property
    def exit_record(self) -> TaskExitRecord | None:
        return _read_json_file(self.folder / "exit.json", TaskExitRecord)

    def begin(self, run: TaskRunConfig) -> None:
        """Delete the files of the previous run, and write run.json for the next."""
        for name in ("exit.json", "shim.json"):
            (self.folder / name).unlink(missing_ok=True)
        _write_json_file(self.folder / "run.json", run)

    def record_start_failure(self, end: TaskExitRecord) -> None:
        """Record that the task could not be started."""
        _write_json_file(self.folder / "exit.json", end)

    def running(self) -> TaskProcesses | None:
        """Return the task's running processes, or None if the task is not running."""
        start = self.start
        return start if start is not None and start.shim.alive() else None

    @property
    def has_lost_address(self) -> bool:
        """Whether the machine no longer has the IP address that the task was told to listen on."""
        run = self.run
        return run is not None and run.address is not None and not machine_has_ip_address(run.address)

    def state(self, address: str) -> ContainerState:
        """Derive the task's state from its files and from which processes are alive."""
        start, run = self.start, self.run
        alive = start is not None and start.shim.alive()
        # The shim writes exit.json before it exits, so read the file only after the shim is dead.
        end = None if alive else self.exit_record
        common = ContainerState(
            engine_id=self.engine_id,
            name=self.spec.name,
            image=self.spec.image,
            labels=self.spec.labels,
            status="created",
            created_at_s=self.task.created_at_s,
            started_at_s=start.started_at_s if start else None,
            writes=self.spec.writes,
            network_of=self.spec.network_of,
        )
        if alive and start is not None:
            ports: Mapping[int, int] = run.port_map if run else {}
            return msgspec.structs.replace(
                common, status="running", pid=start.main.pid, address=address, port_map=ports
            )
        if start is not None and (not start.shim.is_of_this_boot or self.has_lost_address):
            common = msgspec.structs.replace(common, interrupted=True)
        if end is not None:
            return msgspec.structs.replace(
                common,
                status="exited" if start else "created",
                exit_code=end.exit_code,
                error=end.error,
                oom_killed=end.oom_killed,
                finished_at_s=end.finished_at_s,
            )
        if start is not None:
            status: ContainerStatus = "exited" if common.interrupted else "dead"
            return msgspec.structs.replace(common, status=status, exit_code=_KILLED_EXIT_CODE, error=_SUPERVISOR_DIED)
        return common

    def delete(self) -> None:
        """Delete the directory. It is renamed first, so that the task is gone even if the deletion is interrupted."""
        hidden = self.folder.with_name(f".{self.engine_id}")
        self.folder.rename(hidden)
        shutil.rmtree(hidden, ignore_errors=True)


def _read_json_file[Document](path: Path, kind: type[Document]) -> Document | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return None


def _write_json_file(path: Path, document: Struct) -> None:
    new = path.with_suffix(".new")
    # The file can contain secrets, in the task's environment.
    new.touch(mode=_PRIVATE_FILE)
    new.write_bytes(msgspec.json.encode(document))
    os.replace(new, path)
