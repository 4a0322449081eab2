"""Convert between the types of `runtime.engine.base` and the JSON of Docker's API. Does no I/O.

Source: Engine API, ContainerCreate, ContainerInspect, ContainerStats, SystemEvents.
"""

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from msgspec.structs import replace

from consensus.model.container_value_parsers import HOST_GATEWAY
from consensus.model.devices import NVIDIA
from consensus.model.mounts import normalize_path
from runtime.container_access import ContainerStats
from runtime.engine.base import (
    CONTAINER_MODE_PREFIX,
    ContainerSpec,
    ContainerState,
    ContainerStatus,
    ContainerUsage,
    CpuTime,
    EngineEvent,
    EngineInfo,
    LogRotation,
    Mount,
    VolumeState,
    find_bind_volume_path,
)
from runtime.engine.docker_api.responses import (
    ClockAndLogInfo,
    Container,
    ContainerStatsSample,
    ContainerSummary,
    CpuStats,
    Event,
    HostConfig,
    MemoryDetail,
    MemoryStats,
    MountPoint,
    NetworkCreation,
    RegistryConfig,
    SystemInfo,
    Volume,
    decoded,
)
from runtime.engine.errors import InvalidSpec

_STATUSES: Mapping[str, ContainerStatus] = {
    "created": "created",
    "running": "running",
    "paused": "paused",
    "restarting": "restarting",
    "removing": "exited",
    "exited": "exited",
    "stopped": "exited",
    "dead": "dead",
}
_PODMAN_ACTIONS = {"died": "die", "remove": "destroy"}
_DEFAULT_LOG_DRIVER = "json-file"
_ALL_PATHS = "systempaths=unconfined"
_VOLUME_SUB_PATH = re.compile(r"/volumes/([^/]+)/_data/|/pool/root/volumes/([^/]+)/data/")
_RANDOM_NAME = re.compile(r"[0-9a-f]{64}")
_SHARES_PER_CORE = 1024
_MIN_SHARES = 2
_DEFAULT_STOP_TIMEOUT_S = 10


def build_container_config(
    spec: ContainerSpec, log_driver: str = _DEFAULT_LOG_DRIVER, *, podman: bool = False, address: str = ""
) -> dict[str, Any]:
    """Return the body of POST /containers/create for `spec`.

    `log_driver` is the engine's default log driver. `address` is the address of the engine's machine, if containers can
    use it.
    """
    if podman and address and HOST_GATEWAY in spec.extra_hosts.values():
        # Podman before 4.7 would write the word itself into /etc/hosts.
        hosts = {name: address if each == HOST_GATEWAY else each for name, each in spec.extra_hosts.items()}
        spec = replace(spec, extra_hosts=hosts)
    config: dict[str, Any] = {
        "Image": spec.image,
        "Env": [f"{name}={value}" for name, value in spec.env.items()],
        "Labels": dict(spec.labels),
        "StopTimeout": max(0, round(spec.stop_grace_s)),
        # Hivemind runs all health checks itself, also that of the image.
        "Healthcheck": {"Test": ["NONE"]},
        "HostConfig": {
            **_build_host_config(spec, podman=podman),
            **_build_isolation_config(spec, podman=podman),
            "LogConfig": _build_log_config(log_driver, spec.log_rotation),
        },
    }
    if spec.stdin_open:
        config["OpenStdin"] = True
    if spec.stop_signal is not None:
        config["StopSignal"] = spec.stop_signal
    if spec.command is not None:
        config["Entrypoint"] = list(spec.command)
    if spec.args is not None:
        config["Cmd"] = list(spec.args)
    if spec.user:
        config["User"] = spec.user
    if spec.workdir:
        config["WorkingDir"] = spec.workdir
    if spec.network_of is not None:
        return config  # Docker rejects ports and a host name for a container that shares a network.
    config["ExposedPorts"] = {f"{port.container_port}/{port.protocol}": {} for port in spec.ports}
    if spec.hostname:
        config["Hostname"] = spec.hostname
    return config


def _build_host_config(spec: ContainerSpec, *, podman: bool) -> dict[str, Any]:
    host: dict[str, Any] = {
        # Hivemind decides whether, when and on which node a container is restarted.
        "RestartPolicy": {"Name": "no"},
        "Mounts": [_build_mount_config(mount, podman=podman) for mount in spec.mounts],
    }
    if spec.network:
        host["NetworkMode"] = spec.network
    host |= _drop_unset(
        {
            "Dns": list(spec.dns),
            "DnsSearch": list(spec.dns_search),
            "DnsOptions": list(spec.dns_opt),
            "ExtraHosts": [f"{name}:{address}" for name, address in spec.extra_hosts.items()],
            "Sysctls": dict(spec.sysctls),
        }
    )
    if spec.cpu_cores is not None:
        host["CpuShares"] = max(_MIN_SHARES, round(spec.cpu_cores * _SHARES_PER_CORE))
    if spec.cpu_limit_cores is not None:
        host["NanoCpus"] = round(spec.cpu_limit_cores * 1_000_000_000)
    if spec.memory_limit_bytes is not None:
        # MemorySwap is the sum of memory and swap. Equal to Memory, it allows no swap, which would bypass the limit.
        host["Memory"] = spec.memory_limit_bytes
        host["MemorySwap"] = spec.memswap_bytes or spec.memory_limit_bytes
    if spec.memory_bytes is not None:
        limit = spec.memory_limit_bytes
        host["MemoryReservation"] = spec.memory_bytes if limit is None else min(spec.memory_bytes, limit)
    if spec.pids_limit is not None:
        host["PidsLimit"] = spec.pids_limit
    return host


def _build_isolation_config(spec: ContainerSpec, *, podman: bool) -> dict[str, Any]:
    """Return the HostConfig fields for the container's privileges and the namespaces that it shares with the host."""
    options, paths = list(spec.security_opt), dict[str, Any]()
    if _ALL_PATHS in options and not podman:
        # Docker's command line translates this option; Podman's API does it itself.
        options.remove(_ALL_PATHS)
        paths = {"MaskedPaths": [], "ReadonlyPaths": []}
    settings = {
        "PidMode": spec.pid,
        "IpcMode": spec.ipc,
        "GroupAdd": list(spec.group_add),
        "ReadonlyRootfs": spec.read_only,
        "CapAdd": list(spec.cap_add),
        "CapDrop": list(spec.cap_drop),
        "Privileged": spec.privileged,
        "SecurityOpt": options,
        "Devices": [
            {
                "PathOnHost": device.host_path,
                "PathInContainer": device.container_path,
                "CgroupPermissions": device.permissions,
            }
            for device in spec.devices
        ],
        "Ulimits": [{"Name": name, "Soft": one.soft, "Hard": one.hard} for name, one in spec.ulimits.items()],
        "ShmSize": spec.shm_size_bytes,
        "CpusetCpus": spec.cpuset,
        "OomScoreAdj": spec.oom_score_adj,
        "Init": spec.init,
    }
    return _drop_unset(settings) | paths


def make_cdi_device_request(names: Sequence[str], *, has_cdi: bool) -> dict[str, Any]:
    """Return the item of `DeviceRequests` for CDI names. Raises InvalidSpec.

    Without CDI, Docker's own driver selects NVIDIA GPUs by the same indexes and UUIDs.
    """
    if has_cdi:
        return {"Driver": "cdi", "DeviceIDs": list(names)}
    prefix = f"{NVIDIA}/gpu="
    if other := next((name for name in names if not name.startswith(prefix)), None):
        raise InvalidSpec(f"device {other} needs CDI, which this node's Docker lacks or has turned off")
    # The libraries that a CDI file would add.
    capabilities = ["gpu", "compute", "graphics", "utility", "video"]
    return {
        "Driver": "nvidia",
        "DeviceIDs": [name.removeprefix(prefix) for name in names],
        "Capabilities": [capabilities],
    }


def _drop_unset(settings: dict[str, Any]) -> dict[str, Any]:
    """Drop the unset settings, so that the engine can apply its own defaults."""
    return {name: value for name, value in settings.items() if value}


def _build_log_config(driver: str, rotation: LogRotation) -> dict[str, Any]:
    """Return the LogConfig: the engine's default driver if its logs can be followed, otherwise json-file.

    Options that are not set here are the engine's defaults.
    """
    size, files = str(rotation.max_bytes), str(rotation.max_files)
    match driver:
        case "journald":
            return {"Type": driver, "Config": {}}  # the journal has its own limits
        case "local":
            # This driver compresses old files by default, and refuses to if there are none.
            alone = {"compress": "false"} if rotation.max_files == 1 else {}
            return {"Type": driver, "Config": {"max-size": size, "max-file": files, **alone}}
        case _:
            # For drivers that send logs elsewhere, Docker keeps a local copy, but followers of it can miss the last
            # lines.
            return {"Type": _DEFAULT_LOG_DRIVER, "Config": {"max-size": size, "max-file": files}}


def _build_mount_config(mount: Mount, *, podman: bool) -> dict[str, Any]:
    if mount.kind == "tmpfs":
        return _build_tmpfs_mount(mount, podman=podman)
    document = {
        "Type": mount.kind,
        "Source": mount.source,
        "Target": mount.target,
        "ReadOnly": mount.read_only,
    }
    if mount.is_scratch:
        document["VolumeOptions"] = {"NoCopy": True}
    if mount.sub_path:
        # With a copy, the engine would also give the directory the owner and the permissions of the image's.
        document["VolumeOptions"] = {"Subpath": mount.sub_path, "NoCopy": True}
    return document


def _build_tmpfs_mount(mount: Mount, *, podman: bool) -> dict[str, Any]:
    """Return the mount for an in-memory directory, usually as an anonymous tmpfs volume.

    With a mount of type `tmpfs`, runc before 1.2 keeps the permissions of the image's directory and makes root its
    owner, so an image with its own user could not write there. An anonymous volume avoids that, and is also removed
    with its container.
    """
    if podman and not (mount.executable or mount.uid or mount.gid):
        size = {} if mount.size_bytes is None else {"SizeBytes": mount.size_bytes}
        return {"Type": "tmpfs", "Target": mount.target, "TmpfsOptions": {"Mode": mount.mode, **size}}
    limit = "" if mount.size_bytes is None else f",size={mount.size_bytes}"
    owner = f",uid={mount.uid},gid={mount.gid}" if mount.uid or mount.gid else ""
    flags = "nosuid,nodev" if mount.executable else "noexec,nosuid,nodev"
    options = {"type": "tmpfs", "device": "tmpfs", "o": f"{flags},mode={mount.mode:o}{owner}{limit}"}
    driver = {"Name": "local", "Options": options}
    return {"Type": "volume", "Target": mount.target, "VolumeOptions": {"NoCopy": True, "DriverConfig": driver}}


def parse_engine_info(document: Mapping[str, Any], *, podman: bool) -> EngineInfo:
    """Convert the response of GET /info to an `EngineInfo`."""
    info = decoded(SystemInfo, document)
    registries = info.registry_config or RegistryConfig()
    return EngineInfo(
        name="podman" if podman else "docker",
        version=info.server_version,
        architecture=info.architecture,
        cpu_cores=info.cores,
        memory_bytes=info.mem_total,
        containers_running=info.containers_running,
        data_root=info.docker_root_dir or "",
        has_containerd_store=info.has_containerd_store,
        containerd_socket="" if info.containerd is None else info.containerd.address,
        # Podman's reported value is wrong for cgroup v2.
        limits_memory=podman or info.memory_limit,
        cdi_folders=tuple(info.cdi_spec_dirs or ()),
        runtime=info.default_runtime or "",
        secure_by_registry={host: each.secure for host, each in (registries.index_configs or {}).items()},
        insecure_networks=tuple(registries.insecure_cidrs or ()),
    )


def parse_default_log_driver(document: Mapping[str, Any]) -> str:
    """Return the engine's default log driver from GET /info, or "" for Podman, which does not report it."""
    return decoded(ClockAndLogInfo, document).logging_driver or ""


def data_root(document: Any) -> str:
    """Return the engine's data directory from GET /info, or "" if it is not reported."""
    return decoded(ClockAndLogInfo, document).docker_root_dir or ""


def parse_engine_time_s(document: Mapping[str, Any]) -> float:
    """Return the engine's current time in Unix seconds, from GET /info."""
    return decoded(ClockAndLogInfo, document).system_time.timestamp()


def parse_network_created_s(network: Mapping[str, Any]) -> float | None:
    """Return a network's creation time in Unix seconds from GET /networks/{id}, or None if unknown."""
    return _parse_unix_seconds(decoded(NetworkCreation, network).created)


def parse_stop_timeout_s(document: Mapping[str, Any]) -> int:
    """Return the container's grace period after the stop signal, from GET /containers/{id}/json."""
    seconds = decoded(Container, document).config.stop_timeout
    return _DEFAULT_STOP_TIMEOUT_S if seconds is None else seconds


def parse_container_state(document: Mapping[str, Any], engine_address: str) -> ContainerState:
    """Convert the response of GET /containers/{id}/json to a `ContainerState`.

    Args:
        engine_address: the address of containers on the host's network.
    """
    container = decoded(Container, document)
    state, config = container.state, container.config
    status = _STATUSES.get(state.status, "dead")
    ended = status in ("exited", "dead") or (status == "created" and bool(state.error))
    address = _find_ipv4_address(container, engine_address) if status == "running" else None
    finished_at_s = _parse_unix_seconds(state.finished_at) if ended else None
    ports = [int(port) for port in map(_strip_port_protocol, config.exposed_ports or {}) if port.isdecimal()]
    return ContainerState(
        engine_id=container.id,
        name=container.name.removeprefix("/"),
        image=config.image,
        labels=config.labels or {},
        status=status,
        created_at_s=_parse_unix_seconds(container.created) or 0.0,
        exit_code=state.exit_code if ended else None,
        error=state.error or "",
        oom_killed=state.oom_killed,
        started_at_s=_parse_unix_seconds(state.started_at),
        finished_at_s=finished_at_s,
        address=address,
        address6=_find_ipv6_address(container) if address else None,
        port_map={port: port for port in ports} if address else {},
        pid=state.pid or None,
        writes=frozenset(map(_get_mount_source, filter(_is_writable_mount, container.mounts or ()))),
        reads=frozenset(
            _get_mount_source(mount) for mount in container.mounts or () if mount.type != "tmpfs" and not mount.rw
        ),
        network_of=_parse_network_owner_id(container.host_config),
        image_volumes=_find_anonymous_image_volumes(container),
    )


def _find_anonymous_image_volumes(container: Container) -> dict[str, str]:
    """Return the anonymous volumes that the engine created for the image's `VOLUME` paths, by path.

    Requested mounts are excluded, because the volumes from `_build_tmpfs_mount` have random names too.
    """
    requested = {normalize_path(mount.target) for mount in container.host_config.mounts or ()}
    unnamed = (
        mount for mount in container.mounts or () if mount.type == "volume" and _RANDOM_NAME.fullmatch(mount.name)
    )
    return {path: mount.name for mount in unnamed if (path := normalize_path(mount.destination)) not in requested}


def _parse_network_owner_id(host: HostConfig) -> str | None:
    mode = host.network_mode
    return mode.removeprefix(CONTAINER_MODE_PREFIX) if mode.startswith(CONTAINER_MODE_PREFIX) else None


def _is_writable_mount(mount: MountPoint) -> bool:
    return mount.type != "tmpfs" and mount.rw


def _get_mount_source(mount: MountPoint) -> str:
    """Return a mount's volume name, even for a bind-mounted subdirectory (see `sub_paths`), or else its host path."""
    part = _VOLUME_SUB_PATH.search(mount.source or "")
    return mount.name or (part[1] or part[2] if part else mount.source)


def _strip_port_protocol(exposed: str) -> str:
    return exposed.partition("/")[0]


def _parse_unix_seconds(time: datetime | None) -> float | None:
    """Convert a time to Unix seconds. Returns None for the engine's zero time in year 1, which means never."""
    return None if time is None or time.year <= 1 else time.timestamp()


def _find_ipv4_address(container: Container, engine_address: str) -> str | None:
    if container.host_config.network_mode == "host":
        return engine_address
    settings = container.network_settings
    candidates = [settings.ip_address, *(endpoint.ip_address for endpoint in settings.endpoints)]
    return next((address for address in candidates if address), None)


def _find_ipv6_address(container: Container) -> str | None:
    endpoints = container.network_settings.endpoints
    return next((endpoint.global_ipv6_address for endpoint in endpoints if endpoint.global_ipv6_address), None)


def is_cached_state_current(document: Mapping[str, Any], seen: ContainerState) -> bool:
    """Return whether the cached state `seen` still matches an entry of GET /containers/json.

    It does if the container was never started, or is still running at the same address.
    """
    summary = decoded(ContainerSummary, document)
    if summary.state != seen.status or seen.status not in ("created", "running"):
        return False
    if seen.status == "created":
        return not seen.error
    if summary.host_config.network_mode == "host" or seen.network_of is not None:
        return True
    endpoints = summary.network_settings.endpoints if summary.network_settings else []
    return seen.address in {endpoint.ip_address for endpoint in endpoints}


def _find_sample_time(sample: ContainerStatsSample) -> float | None:
    """Return when a stats sample was taken, or None if it is empty.

    Without the kernel's memory controller, a valid sample has every metric except memory.
    """
    has_memory = sample.memory_stats is not None and sample.memory_stats.usage is not None
    return _parse_unix_seconds(sample.read) if has_memory or sample.cpu_stats.cpu_usage.total_usage else None


def parse_container_stats(document: Mapping[str, Any]) -> ContainerStats | None:
    """Convert the response of GET /containers/{id}/stats to `ContainerStats`.

    Returns None for the empty sample of a container that is not running. Without the kernel's memory controller, the
    memory usage is 0 and has no limit.
    """
    sample = decoded(ContainerStatsSample, document)
    read_at_s, memory = _find_sample_time(sample), sample.memory_stats or MemoryStats()
    if read_at_s is None:
        return None
    # Like `docker stats`, do not count inactive page cache as used memory.
    detail = memory.stats or MemoryDetail()
    cache = detail.total_inactive_file if detail.total_inactive_file is not None else detail.inactive_file or 0
    networks = (sample.networks or {}).values()
    blocks = (sample.blkio_stats.io_service_bytes_recursive if sample.blkio_stats else None) or []
    return ContainerStats(
        timestamp_s=read_at_s,
        cpu_percent=_compute_cpu_percent(sample),
        memory_bytes=max(0, (memory.usage or 0) - cache),
        memory_limit_bytes=None if memory.usage is None else memory.limit,
        network_rx_bytes=sum(network.rx_bytes for network in networks),
        network_tx_bytes=sum(network.tx_bytes for network in networks),
        block_read_bytes=sum(entry.value for entry in blocks if entry.op.lower() == "read"),
        block_write_bytes=sum(entry.value for entry in blocks if entry.op.lower() == "write"),
    )


def parse_container_usage(document: Mapping[str, Any]) -> ContainerUsage | None:
    """Convert the response of GET /containers/{id}/stats to `ContainerUsage`, or None if the container is stopped."""
    stats, time = parse_container_stats(document), cpu_time(document)
    if stats is None or time is None:
        return None
    return ContainerUsage(
        cpu_s=time.cpu_s,
        memory_bytes=stats.memory_bytes,
        received_bytes=stats.network_rx_bytes,
        sent_bytes=stats.network_tx_bytes,
    )


def cpu_time(document: Mapping[str, Any]) -> CpuTime | None:
    """Convert the response of GET /containers/{id}/stats to `CpuTime`, or None if the container is stopped."""
    sample = decoded(ContainerStatsSample, document)
    read_at_s = _find_sample_time(sample)
    if read_at_s is None:
        return None
    return CpuTime(read_at_s, sample.cpu_stats.cpu_usage.total_usage / 1e9)


def _compute_cpu_percent(sample: ContainerStatsSample) -> float:
    now, before = sample.cpu_stats, sample.precpu_stats or CpuStats()
    used = now.cpu_usage.total_usage - before.cpu_usage.total_usage
    passed = now.system_cpu_usage - before.system_cpu_usage
    cores = now.online_cpus or len(now.cpu_usage.percpu_usage or [None])
    return max(0.0, used / passed * cores * 100) if passed > 0 else 0.0


def parse_engine_event(document: Mapping[str, Any]) -> EngineEvent:
    """Convert a message of GET /events to an `EngineEvent`.

    Details after a colon in the action are removed: `exec_start: sh …` → `exec_start`.
    """
    event = decoded(Event, document)
    attributes = dict(event.actor.attributes or {})
    exit_code = attributes.pop("exitCode", "") or attributes.pop("containerExitCode", "")
    action = event.action.partition(":")[0]
    return EngineEvent(
        engine_id=event.actor.id,
        action=_PODMAN_ACTIONS.get(action, action),
        labels=attributes,
        timestamp_s=event.time_nano / 1_000_000_000,
        exit_code=int(exit_code) if exit_code.isdecimal() else None,
    )


def parse_volume_state(volume: Volume) -> VolumeState:
    bound = find_bind_volume_path(volume.options)
    return VolumeState(
        name=volume.name,
        driver=volume.driver,
        labels=volume.labels or {},
        path=bound or volume.mountpoint,
        created_at_s=_parse_unix_seconds(volume.created_at),
        on_demand="device" in (volume.options or {}) and not bound,
        is_bound=bool(bound),
    )
