"""The interface between Hivemind and a container engine.

Times are Unix seconds and sizes are bytes. CPU is in cores in specs, and in percent of one core in statistics. All
methods raise `runtime.engine.errors.EngineError` or its subclasses.
"""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Literal, Protocol

from msgspec import Struct

from consensus.model.container_settings import Ulimit
from consensus.model.container_value_parsers import Device
from consensus.model.image import ImageFound
from runtime.container_access import ContainerStats, ExecStream, LogLines
from runtime.engine.registry_login import RegistryLogin
from runtime.engine.volume_permissions import DirectoryPermissions

ContainerStatus = Literal["created", "running", "paused", "restarting", "exited", "dead"]
PortProtocol = Literal["tcp", "udp"]
PullPolicy = Literal["missing", "always", "never"]


CONTAINER_MODE_PREFIX = "container:"
"""The prefix of the network mode ``container:ID``, which shares another container's network."""
HOLDER_IMAGE = "localhost/hivemind/holder:1"
"""The image of the pause container, which only sleeps and holds the network namespace of a replica.

The replica's containers share that namespace (`ContainerSpec.network`). `Engine.ensure_image` creates this image
without a registry.
"""


class Mount(Struct, frozen=True, kw_only=True):
    """Mounts a named volume, a path of the host (`bind`) or an in-memory file system (`tmpfs`) at `target`.

    Attributes:
        name: the volume's user-facing name; `source` is its name in the engine.
        sub_path: the directory or file of the volume that is mounted; "" for the whole volume.
        is_scratch: if true, the volume is not pre-populated with the files that the image has at `target`.
        executable, mode, uid, gid: whether programs can run from a `tmpfs`, and its permissions and owner.
    """

    kind: Literal["volume", "bind", "tmpfs"]
    source: str
    target: str
    read_only: bool = False
    size_bytes: int | None = None
    name: str = ""
    sub_path: str = ""
    is_scratch: bool = False
    executable: bool = False
    mode: int = 0o1777
    uid: int = 0
    gid: int = 0


class ContainerPort(Struct, frozen=True, kw_only=True):
    """A port that the container listens on. It is reached at the container's address, not published on the host.

    `host_port` is the port at which the node publishes it, so the engine must not use that port itself.
    """

    container_port: int
    protocol: PortProtocol = "tcp"
    host_port: int | None = None


class LogRotation(Struct, frozen=True, kw_only=True):
    """Log rotation limits: rotate at `max_bytes`, and keep `max_files` files including the current one."""

    max_bytes: int = 10 * 1024 * 1024
    max_files: int = 3


class ContainerSpec(Struct, frozen=True, kw_only=True):
    """The arguments for creating a container.

    Attributes:
        command: replaces the image's entrypoint (Docker's `Entrypoint`, Kubernetes' `command`).
        args: replaces the image's command (Docker's `Cmd`, Kubernetes' `args`).
        cpu_cores, memory_bytes: the container's requests, as relative CPU shares and a soft memory reservation.
        cpu_limit_cores, memory_limit_bytes, pids_limit: hard limits; None means no limit.
        network: the name of an engine's network, `host`, `none`, or ``container:ID`` for that of another container;
            None means the engine's default network.
        dns: the addresses of DNS resolvers; empty means the engine's default, as for `dns_search` and `dns_opt`.
        pid, ipc: `host` or ``container:ID``; None means a namespace of the container's own.
        group_add: names or numbers of groups.
        cap_add, cap_drop: names without the prefix ``CAP_``, or ALL.
        cdi_devices: names such as ``nvidia.com/gpu=0``.
        ulimits: limits of setrlimit(2) by their names in lower case; -1 is unlimited.
        stop_signal: None means the image's stop signal, or SIGTERM if the image sets none.
        env_file: a file in memory with more variables, as a JSON object. Their values are secret: the process engine
            reads the file at each start and stores none of them. Docker accepts them only at creation, and stores them.

    A field that has a counterpart of the same shape in `ContainerSettings` or `WorkloadSpec` has the same name.
    """

    name: str
    image: str
    command: tuple[str, ...] | None = None
    args: tuple[str, ...] | None = None
    env: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    cpu_cores: float | None = None
    cpu_limit_cores: float | None = None
    memory_bytes: int | None = None
    memory_limit_bytes: int | None = None
    pids_limit: int | None = None
    mounts: tuple[Mount, ...] = ()
    ports: tuple[ContainerPort, ...] = ()
    network: str | None = None
    dns: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_opt: tuple[str, ...] = ()
    extra_hosts: Mapping[str, str] = {}
    hostname: str | None = None
    sysctls: Mapping[str, str] = {}
    pid: str | None = None
    ipc: str | None = None
    user: str | None = None
    group_add: tuple[str, ...] = ()
    workdir: str | None = None
    read_only: bool = False
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    privileged: bool = False
    security_opt: tuple[str, ...] = ()
    devices: tuple[Device, ...] = ()
    cdi_devices: tuple[str, ...] = ()
    ulimits: Mapping[str, Ulimit] = {}
    shm_size_bytes: int | None = None
    memswap_bytes: int | None = None
    cpuset: str | None = None
    oom_score_adj: int | None = None
    stdin_open: bool = False
    init: bool = False
    stop_signal: str | None = None
    stop_grace_s: float = 10.0
    log_rotation: LogRotation = LogRotation()
    env_file: str = ""

    @property
    def network_of(self) -> str | None:
        """The id of the container whose network this one shares."""
        mode = self.network or ""
        return mode.removeprefix(CONTAINER_MODE_PREFIX) if mode.startswith(CONTAINER_MODE_PREFIX) else None

    @property
    def writes(self) -> frozenset[str]:
        """The volumes and host paths that the container mounts writable."""
        return frozenset(mount.source for mount in self.mounts if mount.kind != "tmpfs" and not mount.read_only)


class ContainerState(Struct, frozen=True, kw_only=True):
    """The state of a container, as the engine reports it.

    Attributes:
        exit_code: set once the container has exited; 128 + n if signal n killed it.
        interrupted: the container exited before the engine's latest start. If the node agent did not see the exit, the
            cause was an engine or machine restart.
        address: the IPv4 address at which this node reaches the container's ports; None if it has none.
        address6: the container's IPv6 address, if it has one.
        port_map: container port → port at `address`. The numbers are equal if the container has its own address.
        writes: the sources of the mounts that are not read-only: the engine's names of volumes, and host paths.
        reads: the sources of the read-only mounts.
        network_of: the id of the container whose network this one shares. The addresses and ports are then those of
            that container.
        image_volumes: the names of the volumes that the engine itself made for the image's `VOLUME` paths, by path.
    """

    engine_id: str
    name: str
    image: str
    labels: Mapping[str, str]
    status: ContainerStatus
    created_at_s: float
    exit_code: int | None = None
    error: str = ""
    oom_killed: bool = False
    started_at_s: float | None = None
    finished_at_s: float | None = None
    interrupted: bool = False
    address: str | None = None
    address6: str | None = None
    port_map: Mapping[int, int] = {}
    pid: int | None = None
    writes: frozenset[str] = frozenset()
    reads: frozenset[str] = frozenset()
    network_of: str | None = None
    image_volumes: Mapping[str, str] = {}


class ForeignContainerDetails(Struct, frozen=True, kw_only=True):
    """The details of a container that was created by a program other than Hivemind.

    Attributes:
        restart_policy: as in ``docker run --restart``, such as ``on-failure:3``.
        mounts: its volumes and host paths.
        host_ports: the ports that it publishes now.
        is_unready: whether it has a health check that does not pass now.
        user: as in ``docker run --user``, or else the image's; "" for root.
        document: all that Docker's inspection reports, including the values of variables.
    """

    restart_policy: str = "no"
    mounts: tuple[Mount, ...] = ()
    host_ports: frozenset[tuple[int, str]] = frozenset()
    is_unready: bool = False
    user: str = ""
    document: Mapping[str, Any] = {}


class ContainerInspection(Struct, frozen=True):
    """Docker's inspection data of a container, and of the image that it runs. `image` is empty if that was deleted."""

    container: Mapping[str, Any]
    image: Mapping[str, Any]


class CpuTime(Struct, frozen=True, array_like=True):
    """The CPU time that a container has used from its start until `at_s`, in seconds of one core."""

    at_s: float
    cpu_s: float


class ContainerUsage(Struct, frozen=True, kw_only=True):
    """A container's cumulative resource usage since it started. None means unknown.

    Attributes:
        memory_bytes: the current memory usage, excluding the page cache.
        connections: the number of TCP connections accepted.
    """

    cpu_s: float
    memory_bytes: int
    received_bytes: int | None = None
    sent_bytes: int | None = None
    connections: int | None = None


LINE_LIMIT_BYTES = 1024 * 1024
"""The maximum length of a log line. Longer lines are split."""


class LogFiles(Struct, frozen=True):
    """A container's log files, oldest first.

    `form` is ``json`` for the format of Docker's json-file driver, or ``records`` for that of the process engine.
    """

    paths: Sequence[Path]
    form: Literal["json", "records"]


class ExecResult(Struct, frozen=True):
    """The result of a command run in a container.

    `output` is stdout and stderr in order of arrival, truncated to `EXEC_OUTPUT_LIMIT_BYTES`.
    """

    exit_code: int
    output: bytes


EXEC_OUTPUT_LIMIT_BYTES = 64 * 1024
"""The limit on captured exec output. It is ample for health probes and hooks, which print a few lines."""


class EngineEvent(Struct, frozen=True, kw_only=True):
    """An event in the life of a container.

    `action` is create, start, die, oom, stop, kill, destroy, or another action of the engine. `exit_code` is set for
    `die`.
    """

    engine_id: str
    action: str
    labels: Mapping[str, str]
    timestamp_s: float
    exit_code: int | None = None


class ImageHealthCheck(Struct, frozen=True, kw_only=True):
    """The HEALTHCHECK of an image: a command to run in the container, which passes if it exits with code 0."""

    command: tuple[str, ...]
    interval_s: float
    timeout_s: float
    retries: int
    start_period_s: float


class ImageRef(Struct, frozen=True, kw_only=True):
    """An image on the engine.

    Attributes:
        digest: the registry digest (`sha256:…`); None if the image is not from a registry.
        pulled: whether this request pulled the image.
        volumes: the paths of its `VOLUME` instructions.
        ports: the TCP ports of its `EXPOSE` instructions, the lowest first.
        env: only its environment variables that begin with PG, which describe a PostgreSQL image.
        entrypoint, command: its `ENTRYPOINT` and `CMD`.
    """

    image_id: str
    digest: str | None
    architecture: str
    health_check: ImageHealthCheck | None = None
    pulled: bool = False
    volumes: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    env: Mapping[str, str] = {}
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()


class StoredImage(Struct, frozen=True, kw_only=True):
    """An image stored on the engine, whether by Hivemind or by another program.

    Attributes:
        names: its tags, such as ``ghcr.io/team/web:1``.
        digests: its names in registries, such as ``ghcr.io/team/web@sha256:…``.
        size_bytes: including layers shared with other images.
        containers: how many containers use it, whether they run or not.
    """

    image_id: str
    names: tuple[str, ...]
    digests: tuple[str, ...]
    size_bytes: int
    created_at_s: float
    containers: int


class ImageLayer(Struct, frozen=True):
    """A step of an image's build. Images that begin with the same steps share their layers."""

    step: str
    size_bytes: int


class PullProgress(Struct, frozen=True, kw_only=True):
    """The progress of a pull, summed over the layers known so far. `status` is the engine's latest message."""

    status: str
    current_bytes: int
    total_bytes: int


class EngineInfo(Struct, frozen=True, kw_only=True):
    """The engine and the machine that it runs on.

    Attributes:
        name: docker, process, or podman, which is used through Docker's API.
        cpu_cores, memory_bytes: the machine's CPU count and total memory.
        data_root: the engine's directory on its machine; "" if unknown.
        has_containerd_store: whether images are stored in containerd, at `containerd_socket` ("" if unknown), rather
            than in `data_root`.
        limits_memory: False if it ignores limits of memory, as without the kernel's memory controller.
        runtime: the name of the program that runs its containers, such as runc; "" if unknown.
        cdi_folders: the directories that it searches for CDI device specs; empty if it has no CDI, or that is turned
            off.
        secure_by_registry: for the registries that its configuration names, False if they are insecure registries.
        insecure_networks: the CIDR ranges in which all other registries are insecure.
    """

    name: str
    version: str
    architecture: str
    cpu_cores: int
    memory_bytes: int
    containers_running: int
    data_root: str = ""
    has_containerd_store: bool = False
    containerd_socket: str = ""
    limits_memory: bool = True
    cdi_folders: tuple[str, ...] = ()
    runtime: str = ""
    secure_by_registry: Mapping[str, bool] = {}
    insecure_networks: tuple[str, ...] = ()


class VolumeState(Struct, frozen=True, kw_only=True):
    """A named volume on the engine.

    `path` is its directory on the engine's machine. If `on_demand`, a file system is mounted there only while a
    container uses the volume. If `is_bound`, the volume is a bind mount of `path`, and removing the volume does not
    delete that directory.
    """

    name: str
    driver: str
    labels: Mapping[str, str]
    path: str
    created_at_s: float | None
    on_demand: bool = False
    is_bound: bool = False


class ForgottenWriter(Struct, frozen=True, kw_only=True):
    """A running container that the engine no longer lists. `pid` is its oldest process, and it writes to `path`."""

    engine_id: str
    pid: int
    path: str


def make_bind_volume_options(path: str) -> dict[str, str]:
    """Return the driver options for a volume that bind-mounts `path`. No container starts if `path` is missing."""
    return {"type": "none", "o": "bind", "device": path}


def find_bind_volume_path(options: Mapping[str, str] | None) -> str:
    """Return the host path that a volume's driver options bind-mount; "" if they are not bind options."""
    path = (options or {}).get("device", "")
    return path if options == make_bind_volume_options(path) else ""


class Engine(Protocol):
    """A container engine. Its methods may be called from several trio tasks at once."""

    @property
    def name(self) -> Literal["docker", "process"]:
        """The kind of the engine."""

    @property
    def sub_paths_can_escape(self) -> bool:
        """Whether a container that writes to a volume can redirect another container's `sub_path` to any host path."""

    async def info(self) -> EngineInfo:
        """Return the engine's version and configuration, and the size of its machine."""

    async def ping(self) -> None:
        """Check that the engine responds on a new connection.

        A new connection is used because an engine that is shutting down still serves its existing connections.

        Raises:
            EngineUnavailable: no response within a few seconds.
        """

    def has_container_ended(self, running: ContainerState) -> bool:
        """Return whether a container that was last seen running has exited or become unreachable.

        This queries the operating system, not the engine, so it works even while the engine is unresponsive.
        """

    async def find_forgotten_writer(self, paths: Collection[str]) -> ForgottenWriter | None:
        """Return a container that the engine no longer lists, and that can write to one of these host paths."""

    async def ensure_image(
        self,
        image: str,
        *,
        policy: PullPolicy = "missing",
        login: RegistryLogin | None = None,
        on_progress: Callable[[PullProgress], None] | None = None,
        platform: str = "",
    ) -> ImageRef:
        """Pull the image if it is missing or `policy` is always.

        A pull gets the image for `platform`; by default for the machine's own platform, or else for another platform
        that the machine can run. Raises ImageNotFound, ImagePullFailed, RegistryRefused, and ForeignImage if there is
        no such platform.
        """

    async def look_up(self, image: str, *, login: RegistryLogin | None = None) -> ImageFound | None:
        """Look up the image's digest and architectures in its registry, without pulling it.

        Returns None if the image was built or loaded on this engine, in which case the name refers to the local image.

        Raises:
            ImageNotFound, RegistryRefused: the registry responded with that error.
            EngineBusy: the registry failed or did not respond.
        """

    async def check_login(self, login: RegistryLogin) -> None:
        """Test registry credentials by logging in once.

        Raises RegistryRefused, EngineBusy if the registry does not respond, or InvalidSpec if the engine does not
        support registries.
        """

    async def in_registry(self, image: str, *, login: RegistryLogin | None = None) -> bool:
        """Return whether the registry serves the image right now, bypassing any cache."""

    async def list_images(self) -> Sequence[StoredImage]:
        """Return all images on the engine."""

    async def image_layers(self, image_id: str) -> Sequence[ImageLayer]:
        """Return an image's layers, lowest first. Raises ImageNotFound."""

    def export_image(self, image_id: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream an image in chunks, in the archive format of `docker save`. Raises ImageNotFound."""

    async def remove_image(self, image: StoredImage) -> None:
        """Remove an image with all its names. Raises ImageNotFound or ImageInUse."""

    async def create(self, spec: ContainerSpec) -> str:
        """Create a container without starting it, and return its id.

        Raises NameConflict, ImageNotFound or InvalidSpec.
        """

    async def start(self, engine_id: str) -> None:
        """Start a created or exited container. Does nothing if the container runs."""

    async def stop(self, engine_id: str, *, grace_s: float | None = None, signal: str | None = None) -> None:
        """Send the stop signal, kill after `grace_s` (None: the spec's), and return once the container has exited."""

    async def kill(self, engine_id: str, *, signal: str = "SIGKILL") -> None:
        """Send a signal without waiting for the container to exit. Raises ContainerNotRunning."""

    async def remove(self, engine_id: str, *, force: bool = False, volumes: bool = False) -> None:
        """Remove a container, with `force` even if it runs, and with `volumes` its anonymous volumes too."""

    async def inspect(self, engine_id: str) -> ContainerState:
        """Return the state of the container with this id or name. Raises ContainerNotFound."""

    async def inspect_setup(self, engine_id: str) -> ForeignContainerDetails:
        """Return the details of a container that another program created. Raises ContainerNotFound."""

    async def inspect_image(self, image_id: str) -> Mapping[str, Any]:
        """Return Docker's inspection data of an image. Raises ImageNotFound."""

    async def set_restart_policy(self, engine_id: str, policy: str) -> None:
        """Durably change a container's `ForeignContainerDetails.restart_policy`.

        Raises ContainerNotFound or InvalidSpec.
        """

    async def list(self, labels: Mapping[str, str], *, seen: Iterable[ContainerState] = ()) -> Sequence[ContainerState]:
        """Return all containers, running or not, that have all of `labels`.

        `seen` holds states from earlier calls, to save requests: if a container was created or running then and still
        is, its old state may be returned. Any changes in between are reported by `events`.
        """

    def events(self, labels: Mapping[str, str]) -> AbstractAsyncContextManager[AsyncIterator[EngineEvent]]:
        """Subscribe to the events of containers that have `labels`, starting when the context is entered.

        The iterator raises EngineUnavailable when the connection breaks. Subscribe again, then list the containers.
        """

    def logs(
        self,
        engine_id: str,
        *,
        tail: int | None = None,
        since_s: float | None = None,
        until_s: float | None = None,
        follow: bool = False,
    ) -> AbstractAsyncContextManager[AsyncIterator[LogLines]]:
        """Stream the last `tail` log lines (None for all) between `since_s` and `until_s`.

        With `follow`, also stream new lines until the container exits.
        """

    def log_files(self, engine_id: str) -> LogFiles:
        """Return the container's log files that are on this machine. Reads directories, so call it in a thread."""

    async def stats(self, engine_id: str) -> ContainerStats:
        """Sample the container's statistics, which takes up to about a second. Raises ContainerNotRunning."""

    async def usage(self, engine_id: str) -> ContainerUsage:
        """Return the container's cumulative usage, without the delay of `stats`. Raises ContainerNotRunning."""

    async def cpu_time(self, engine_id: str) -> CpuTime:
        """Return the CPU time used so far, without the delay of `stats`. Raises ContainerNotRunning."""

    async def exec(
        self,
        engine_id: str,
        command: Sequence[str],
        *,
        timeout_s: float,
        env: Mapping[str, str] | None = None,
    ) -> ExecResult:
        """Run a command in the container. Raises TimeoutError after `timeout_s`, and ContainerNotRunning.

        The start waits for the end of a freeze, which does not count towards `timeout_s`.
        """

    def exec_stream(
        self,
        engine_id: str,
        command: Sequence[str],
        *,
        tty: bool = False,
        env: Mapping[str, str] | None = None,
        user: str = "",
        workdir: str = "",
        kill_at_end: bool = False,
    ) -> AbstractAsyncContextManager[ExecStream]:
        """Run a command in the container with streaming input and output. Leaving the context disconnects.

        `user` and `workdir` default to the container's. Raises InvalidSpec if they cannot be applied to the command.
        With `kill_at_end`, a command that is still running when the context exits is killed before it sees the end of
        its input. The start waits for the end of a freeze.
        """

    def read_files(self, engine_id: str, path: str) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Stream a file or directory of the container as an uncompressed tar archive, under its base name.

        Raises NoSuchFile, or ContainerNotRunning if the engine can only read the files of running containers.
        """

    async def list_changes(self, engine_id: str) -> Mapping[str, bool]:
        """Return the paths that differ from the image, and their parents: True if added, False if modified.

        The contents of mounts and deleted paths are omitted, and a very long list is truncated. Raises
        ContainerNotFound.
        """

    async def list_all_changes(self, engine_id: str) -> Mapping[str, bool]:
        """Like `list_changes`, but never truncated. The limit is far higher, and exceeding it raises EngineError."""

    async def write_files(self, engine_id: str, path: str, pieces: AsyncIterator[bytes]) -> None:
        """Unpack a tar archive into an existing directory of the container.

        Raises the same errors as `read_files`, and InvalidSpec if the directory is not writable.
        """

    async def create_volume(
        self,
        name: str,
        *,
        labels: Mapping[str, str],
        driver: str = "local",
        options: Mapping[str, str] | None = None,
    ) -> VolumeState:
        """Create a named volume, or return the existing volume with this name and driver. Raises InvalidSpec."""

    async def set_access(self, volume: VolumeState, access: DirectoryPermissions, *, image: str) -> None:
        """Set the permissions of a volume's directory. `image` is any image that the engine has."""

    async def make_directory(self, volume: VolumeState, path: str, *, image: str) -> None:
        """Create a directory in a volume, unless the path already exists. `image` is any image that the engine has.

        Raises InvalidSpec if a container could not be started with just this directory mounted, or if the path leads
        outside the volume.
        """

    async def list_volumes(self, labels: Mapping[str, str]) -> Sequence[VolumeState]:
        """Return all volumes that have all of `labels`."""

    async def remove_volume(self, name: str, *, force: bool = False) -> None:
        """Remove a volume and its data. Raises VolumeNotFound or VolumeInUse."""

    async def aclose(self) -> None:
        """Close connections. Containers keep running."""
