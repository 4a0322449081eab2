"""Typed structs for the Docker API's responses, limited to the fields that Hivemind reads.

Docker and Podman omit different fields or send null, and a proxy or a future version may send anything. So `decoded`
validates each response before its values are used, and raises `DockerAnswerError` if it does not match.

Source: Engine API, ContainerInspect, ContainerList, ContainerStats, ImageInspect, DistributionInspect, SystemInfo,
SystemEvents, VolumeInspect. The fields keep the API's names.
"""

from datetime import datetime
from typing import Any

import msgspec
from msgspec import Struct, field

from runtime.engine.docker_api.errors import DockerAnswerError

DECODE_ERRORS = (msgspec.DecodeError, ValueError, OverflowError, RecursionError)
"""The exceptions raised by decoding invalid JSON, or JSON of an unexpected type."""


def decoded[T](kind: type[T], document: Any) -> T:
    """Validate `document` and convert it to `kind`. Raises DockerAnswerError, which names the invalid field."""
    try:
        return msgspec.convert(document, kind)
    except DECODE_ERRORS as error:
        raise DockerAnswerError(str(error)) from error


class CreateResponse(Struct, rename="pascal"):
    """The response to the creation of a container, an exec or a network."""

    id: str


class Containerd(Struct, rename="pascal"):
    address: str = ""


class IndexConfig(Struct, rename="pascal"):
    """A registry that the engine's configuration names."""

    secure: bool = True


class RegistryConfig(Struct, rename="pascal"):
    """The engine's setting `insecure-registries`, split into names and ranges."""

    index_configs: dict[str, IndexConfig] | None = None
    insecure_cidrs: list[str] | None = field(name="InsecureRegistryCIDRs", default=None)


class SystemInfo(Struct, rename="pascal"):
    """The response of GET /info."""

    server_version: str
    architecture: str
    cores: int = field(name="NCPU")
    mem_total: int
    containers_running: int = 0
    cdi_spec_dirs: list[str] | None = field(name="CDISpecDirs", default=None)
    docker_root_dir: str | None = None
    driver_status: list[list[str]] | None = None
    containerd: Containerd | None = None
    memory_limit: bool = True
    default_runtime: str | None = None
    registry_config: RegistryConfig | None = None

    @property
    def has_containerd_store(self) -> bool:
        """Whether images and the layers of containers are in containerd, as by default from Docker 29 on."""
        return ["driver-type", "io.containerd.snapshotter.v1"] in (self.driver_status or ())


class KernelAndCgroupInfo(Struct, rename="pascal"):
    """The fields of GET /info that describe the engine's kernel and its use of cgroups."""

    kernel_version: str | None = None
    cgroup_driver: str | None = None
    security_options: list[str] | None = None


class ClockAndLogInfo(Struct, rename="pascal"):
    """The fields of GET /info for the engine's clock, log driver and data directory."""

    system_time: datetime
    logging_driver: str | None = None
    docker_root_dir: str | None = None


class NetworkCreation(Struct, rename="pascal"):
    """A network's creation time, from GET /networks/{id}."""

    created: datetime | None = None


class RunState(Struct, rename="pascal"):
    status: str
    started_at: datetime | None = None
    finished_at: datetime | None = None
    exit_code: int = 0
    error: str | None = None
    oom_killed: bool = field(name="OOMKilled", default=False)
    pid: int | None = None


class ContainerConfig(Struct, rename="pascal"):
    image: str = ""
    labels: dict[str, str] | None = None
    exposed_ports: dict[str, Any] | None = None
    stop_timeout: int | None = None


class RequestedMount(Struct, rename="pascal"):
    target: str = ""


class HostConfig(Struct, rename="pascal"):
    network_mode: str = ""
    cgroup_parent: str | None = None
    mounts: list[RequestedMount] | None = None


class Endpoint(Struct, rename="pascal"):
    ip_address: str | None = field(name="IPAddress", default=None)
    global_ipv6_address: str | None = field(name="GlobalIPv6Address", default=None)


class NetworkSettings(Struct, rename="pascal"):
    ip_address: str | None = field(name="IPAddress", default=None)
    networks: dict[str, Endpoint] | None = None

    @property
    def endpoints(self) -> list[Endpoint]:
        return list((self.networks or {}).values())


class MountPoint(Struct, rename="pascal"):
    """A mount of a container. `name` is set only for volumes."""

    type: str
    name: str = ""
    source: str = ""
    destination: str = ""
    rw: bool = field(name="RW", default=True)


class Container(Struct, rename="pascal"):
    """The response of GET /containers/{id}/json."""

    id: str
    name: str
    created: datetime
    state: RunState
    config: ContainerConfig
    host_config: HostConfig = field(default_factory=HostConfig)
    network_settings: NetworkSettings = field(default_factory=NetworkSettings)
    mounts: list[MountPoint] | None = None


class ContainerSummary(Struct, rename="pascal"):
    """An entry of GET /containers/json."""

    state: str
    image_id: str = field(default="", name="ImageID")
    host_config: HostConfig = field(default_factory=HostConfig)
    network_settings: NetworkSettings | None = None


class CpuUsage(Struct):
    total_usage: int = 0
    percpu_usage: list[int] | None = None


class CpuStats(Struct):
    cpu_usage: CpuUsage = field(default_factory=CpuUsage)
    system_cpu_usage: int = 0
    online_cpus: int = 0


class MemoryDetail(Struct):
    """The inactive page cache: `total_inactive_file` with cgroup v1, `inactive_file` with v2."""

    total_inactive_file: int | None = None
    inactive_file: int | None = None


class MemoryStats(Struct):
    usage: int | None = None
    limit: int | None = None
    stats: MemoryDetail | None = None


class NetworkStats(Struct):
    rx_bytes: int = 0
    tx_bytes: int = 0


class BlockEntry(Struct):
    op: str
    value: int


class BlockStats(Struct):
    io_service_bytes_recursive: list[BlockEntry] | None = None


class ContainerStatsSample(Struct):
    """The response of GET /containers/{id}/stats.

    For a container that is not running, Docker sends an empty sample and Podman sends an error.
    """

    read: datetime | None = None
    cpu_stats: CpuStats = field(default_factory=CpuStats)
    precpu_stats: CpuStats | None = None
    memory_stats: MemoryStats | None = None
    networks: dict[str, NetworkStats] | None = None
    blkio_stats: BlockStats | None = None


class Actor(Struct, rename="pascal"):
    id: str = field(name="ID")
    attributes: dict[str, str] | None = None


class Event(Struct, rename="pascal"):
    """One message in the stream of GET /events."""

    action: str
    actor: Actor
    time_nano: int = field(name="timeNano")


class PullIdentity(Struct, rename="pascal"):
    repository: str = ""


class ImageOrigin(Struct, rename="pascal"):
    """The origin of an image, in Docker 29.2 and later. `pull` lists repositories, without the registry's port."""

    pull: list[PullIdentity] | None = None


class Healthcheck(Struct, rename="pascal"):
    """An image's HEALTHCHECK configuration.

    `test` is ["NONE"], ["CMD", arguments…] or ["CMD-SHELL", command]. Times are in nanoseconds; 0 means the default.
    """

    test: list[str] | None = None
    interval: int | None = None
    timeout: int | None = None
    retries: int | None = None
    start_period: int | None = None


class ImageConfig(Struct, rename="pascal"):
    healthcheck: Healthcheck | None = None
    shell: list[str] | None = None
    env: list[str] | None = None
    volumes: dict[str, Any] | None = None
    exposed_ports: dict[str, Any] | None = None
    entrypoint: list[str] | None = None
    cmd: list[str] | None = None


class RootFs(Struct, rename="pascal"):
    """An image's root file system. `layers` holds the digests of the unpacked layers, lowest first."""

    layers: list[str] | None = None


class Image(Struct, rename="pascal"):
    """The response of GET /images/{name}/json."""

    id: str
    repo_digests: list[str] | None = None
    architecture: str = ""
    config: ImageConfig | None = None
    identity: ImageOrigin | None = None
    root_fs: RootFs = field(default_factory=RootFs, name="RootFS")


class ImageSummary(Struct, rename="pascal"):
    """An entry of GET /images/json."""

    id: str
    created: int = 0
    size: int = 0
    repo_tags: list[str] | None = None
    repo_digests: list[str] | None = None


class ImageHistoryEntry(Struct, rename="pascal"):
    """An entry of GET /images/{name}/history."""

    created: int = 0
    created_by: str = ""
    size: int = 0


class Descriptor(Struct):
    digest: str


class Platform(Struct):
    architecture: str = ""
    os: str = ""


class RegistryLookup(Struct, rename="pascal"):
    """The response of GET /distribution/{name}/json."""

    descriptor: Descriptor
    platforms: list[Platform] | None = None


class Volume(Struct, rename="pascal"):
    """The response of GET /volumes/{name}."""

    name: str
    driver: str
    labels: dict[str, str] | None = None
    mountpoint: str = ""
    created_at: datetime | None = None
    options: dict[str, str] | None = None


class VolumeList(Struct, rename="pascal"):
    """The response of GET /volumes."""

    volumes: list[Volume] | None = None


class Subnet(Struct, rename="pascal"):
    subnet: str = ""
    gateway: str = ""


class Ipam(Struct, rename="pascal"):
    config: list[Subnet] | None = None


class Network(Struct, rename="pascal"):
    """The response of GET /networks/{id}."""

    name: str
    options: dict[str, str] | None = None
    ipam: Ipam | None = field(name="IPAM", default=None)
    containers: dict[str, Any] | None = None
    labels: dict[str, str] | None = None


class ExecState(Struct, rename="pascal"):
    """The response of GET /exec/{id}/json."""

    running: bool
    exit_code: int | None = None
    pid: int | None = None


class Progress(Struct):
    current: int = 0
    total: int | None = None


class LoadProgressMessage(Struct):
    """One progress message of POST /images/load."""

    stream: str = ""


class PullProgressMessage(Struct, rename="camel"):
    """One progress message of POST /images/create."""

    status: str = ""
    id: str | None = None
    progress_detail: Progress | None = None
