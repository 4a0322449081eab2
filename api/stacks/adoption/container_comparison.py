"""Field-by-field comparison of a compose container with the stack service that replaces it.

This is part of adoption, in which a stack takes over a running docker compose project. `FIELDS` classifies every field
of `docker inspect` as preserved, harmless, or a possible difference. An unlisted field, such as one from a newer
Docker, counts as a difference if it is set. Messages name settings and variables, but never their values, which may be
secret.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from api.stacks.adoption.data_copy_plan import ReplacementContainer
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import Ulimit
from consensus.model.container_value_parsers import normalize_capability, parse_device, parse_security_option
from consensus.model.devices import is_cdi_name
from consensus.model.mounts import normalize_path
from consensus.model.secret_references import PREFIX
from consensus.model.side_container import SideContainer
from consensus.model.sizes_and_durations import duration_s, memory_bytes
from runtime.adoption.inspect_output import get_value_at_dotted_path, map_dns_names_by_network
from runtime.engine.base import ContainerInspection
from runtime.tasks.container_spec import resolve_command_and_args

_DEFAULT_SHM_BYTES = 64 << 20
_TOOL_LABELS = ("com.docker.", "desktop.docker.", "io.podman.", "hivemind.")


class ContainerAndReplacement(Struct, frozen=True):
    """An existing container with its image, and the stack container that replaces it.

    `names` holds the DNS names of the replacement in the stack.
    """

    old: ContainerInspection
    new: ReplacementContainer
    names: frozenset[str] = frozenset()

    def get_image_default(self, key: str) -> Any:
        """Return a field of the image's configuration."""
        return get_value_at_dotted_path(self.old.image, f"Config.{key}")


class PreservedField(Struct, frozen=True):
    """A container field that adoption must preserve; otherwise the adoption is refused.

    `how` says what preserves the field.
    """

    how: str


class HarmlessField(Struct, frozen=True):
    """A field whose value may change or be lost without affecting the service."""

    why: str


class ComparedField(Struct, frozen=True):
    """A field whose value can differ. `describe` receives the old value and yields each difference."""

    describe: Callable[[Any, ContainerAndReplacement], Iterable[str]]


def _make_equality_rule(
    key: str, wanted: Callable[[ContainerAndReplacement], Any], read: Callable[[Any], Any] = lambda value: value
) -> ComparedField:
    """Build a rule that reports a field if its value differs in the replacement container.

    `key` is the setting's name in compose files. All empty values count as equal.
    """
    return ComparedField(lambda value, pair: [f"`{key}` differs"] * ((read(value) or None) != (wanted(pair) or None)))


def _make_unsupported_rule(key: str, *defaults: object) -> ComparedField:
    """Build a rule for a setting that stacks do not support: any non-default value is reported as lost."""
    return ComparedField(lambda value, _: [f"`{key}` is lost"] * bool(value and value not in defaults))


def _make_set_converter(convert: Callable[[Any], Any] = str) -> Callable[[Any], set[Any]]:
    return lambda values: set(map(convert, values or ()))


def _compare_maps(noun: str, old: Mapping[str, Any], new: Mapping[str, Any]) -> Iterator[str]:
    changed = [name for name in old.keys() & new.keys() if old[name] != new[name]]
    for verb, names in (("changed", changed), ("removed", old.keys() - new.keys()), ("added", new.keys() - old.keys())):
        if names:
            yield f"{verb} {noun}: {', '.join(sorted(names))}"


def _parse_env(entries: Iterable[str] | None) -> dict[str, str]:
    return dict(entry.split("=", 1) for entry in entries or () if "=" in entry)


def _compare_env(value: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    old, given = _parse_env(value), pair.new.container.env
    secret = sorted(name for name, text in given.items() if PREFIX in text)
    new = _parse_env(pair.get_image_default("Env")) | given | {name: old[name] for name in secret if name in old}
    yield from _compare_maps("variables", old, new)
    if secret:
        yield f"variables from secrets of the stack, which were not compared: {', '.join(secret)}"


def _compare_labels(value: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    def select(labels: Mapping[str, str] | None) -> dict[str, str]:
        return {name: text for name, text in (labels or {}).items() if not name.startswith(_TOOL_LABELS)}

    new = select(pair.get_image_default("Labels")) | select(pair.new.workload.labels)
    # An app also has the labels of its sidecars, and those under `deploy`.
    old = select(value)
    return _compare_maps("labels", old, {name: text for name, text in new.items() if name in old})


def _find_replacement_entrypoint(pair: ContainerAndReplacement) -> list[str]:
    entrypoint = resolve_command_and_args(pair.new.container)[0]
    return list((pair.get_image_default("Entrypoint") or ()) if entrypoint is None else entrypoint)


def _find_replacement_command(pair: ContainerAndReplacement) -> list[str]:
    """Return the replacement's command. An entrypoint in the compose file discards the image's command."""
    entrypoint, command = resolve_command_and_args(pair.new.container)
    return list(command or (() if entrypoint else pair.get_image_default("Cmd") or ()))


def _compare_health_check(value: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    container, old = pair.new.container, (value or {}).get("Test") or ["NONE"]
    check = container.health_check if isinstance(container, AppSpec | SideContainer) else None
    if check is None:
        new = pair.get_image_default("Healthcheck.Test") or ["NONE"]
    elif isinstance(check.command, str):
        new = ["CMD-SHELL", check.command]
    else:
        new = ["NONE"] if check.disable else ["CMD", *(check.command or ())]
    if " ".join(old) != " ".join(new):
        yield "`healthcheck` differs"


def _has_own_network_namespace(pair: ContainerAndReplacement) -> bool:
    """Return whether the container has its own network namespace, so its hostname and ports can be compared."""
    mode = get_value_at_dotted_path(pair.old.container, "HostConfig.NetworkMode") or ""
    return not mode.startswith("container:") and pair.new.workload.network_mode != "host"


def _compare_hostname(value: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    """Report a changed hostname. Docker's default hostname is preserved; see `list_docker_default_hostnames`."""
    spec, is_default = pair.new.workload, value == pair.old.container.get("Id", "")[:12]
    if _has_own_network_namespace(pair) and (None if is_default else value or None) != spec.hostname:
        yield "`hostname` differs"


def _compare_ports(value: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    spec = pair.new.workload
    if not _has_own_network_namespace(pair):
        return

    def describe(address: str | None, published: object, target: str) -> str:
        return f"{'' if (address or '') in ('', '0.0.0.0', '::') else f'{address}:'}{published}:{target}"

    bindings = [(target, each) for target, listed in (value or {}).items() for each in listed or ()]
    free = {target for target, each in bindings if not str(each.get("HostPort")).isdecimal() or each["HostPort"] == "0"}
    old = {describe(each.get("HostIp"), each["HostPort"], target) for target, each in bindings if target not in free}
    ports = (
        [(port, f"{port.container_port}/{port.protocol}") for port in spec.ports] if isinstance(spec, AppSpec) else []
    )
    new = {describe(port.host_address, port.host_port, target) for port, target in ports if port.host_port}
    yield from _compare_maps("ports", dict.fromkeys(old), dict.fromkeys(new))
    if free:
        yield f"other host ports are chosen for {', '.join(sorted(free))}"


def _compare_networks(_: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    old = map_dns_names_by_network(pair.old.container)
    if lost := old.keys() - set(pair.new.workload.networks):
        yield f"removed networks: {', '.join(sorted(lost))}"
    if names := {name for each in old.values() for name in each} - pair.names:
        yield f"names that no longer resolve: {', '.join(sorted(names))}"


def _compare_restart_policy(value: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    old, spec = ((value or {}).get("Name") or "no").replace("unless-stopped", "always"), pair.new.workload
    if isinstance(spec, AppSpec) and not pair.new.name and old != spec.restart.policy:
        if old == "no":
            yield "`restart` is off in the container, which is expected if it was adopted before"
        else:
            yield "`restart` differs"


def _compare_tmpfs(value: Any, pair: ContainerAndReplacement) -> Iterator[str]:
    if lost := set(map(normalize_path, value or ())) - {
        normalize_path(each.mount_path) for each in pair.new.container.scratch
    }:
        yield f"removed tmpfs mounts: {', '.join(sorted(lost))}"


def _list_replacement_ulimits(pair: ContainerAndReplacement) -> set[tuple[str, int, int]]:
    limits = pair.new.container.ulimits.items()
    return {(name, *((each.soft, each.hard) if isinstance(each, Ulimit) else (each, each))) for name, each in limits}


def _list_replacement_devices(pair: ContainerAndReplacement) -> set[str]:
    return {parse_device(text).host_path for text in pair.new.container.devices if not is_cdi_name(text)}


def _normalise_extra_host(entry: str) -> str:
    return entry if "=" in entry else entry.replace(":", "=", 1)


def _normalise_namespace_mode(mode: str | None) -> str:
    """Return `mode` if it is "host" or "none", and "" otherwise.

    Other modes are private, or join another container's namespace, which `broken_connections` checks.
    """
    return mode if mode in ("host", "none") else ""


def _classify_fields(
    names: str, kind: PreservedField | HarmlessField, prefix: str = ""
) -> dict[str, PreservedField | HarmlessField]:
    return dict.fromkeys((prefix + name for name in names.split()), kind)


_PRESERVED_BY_COPY_PLAN = PreservedField(
    "`plan_copies` copies or shares each writable mount, and notes the other differences"
)
_IDENTITY = HarmlessField("every new container has its own")
_ADDRESS = HarmlessField("Docker also assigns addresses anew at each start")
_ENDPOINT = "NetworkSettings.Networks.*."
FIELDS: Mapping[str, PreservedField | HarmlessField | ComparedField] = {
    **_classify_fields("Id Created ResolvConfPath HostnamePath HostsPath LogPath ExecIDs RestartCount", _IDENTITY),
    **_classify_fields(
        "Driver GraphDriver Storage Platform MountLabel ProcessLabel", HarmlessField("the same engine sets it")
    ),
    **_classify_fields("SizeRw SizeRootFs", HarmlessField("statistics")),
    **_classify_fields("Path Args", PreservedField("follows from the entrypoint and the command")),
    **_classify_fields(
        "Image ImageManifestDescriptor Config.Image", PreservedField("`keep_images` keeps it, or notes the change")
    ),
    "AppArmorProfile": PreservedField("follows from `security_opt`"),
    "Name": PreservedField("becomes an alias; see the networks"),
    "State": PreservedField("`note_replicas` notes stopped containers that the stack starts"),
    **_classify_fields(
        "Mounts Config.Volumes HostConfig.Binds HostConfig.Mounts HostConfig.VolumesFrom", _PRESERVED_BY_COPY_PLAN
    ),
    "HostConfig.VolumeDriver": _PRESERVED_BY_COPY_PLAN,
    "HostConfig.Links": PreservedField("`list_disconnections` refuses links to other projects"),
    "Config.Env": ComparedField(_compare_env),
    "Config.Labels": ComparedField(_compare_labels),
    "Config.Entrypoint": _make_equality_rule("entrypoint", _find_replacement_entrypoint),
    "Config.Cmd": _make_equality_rule("command", _find_replacement_command),
    "Config.Healthcheck": ComparedField(_compare_health_check),
    "Config.Hostname": ComparedField(_compare_hostname),
    "Config.User": _make_equality_rule("user", lambda pair: pair.new.container.user or pair.get_image_default("User")),
    "Config.WorkingDir": _make_equality_rule(
        "working_dir",
        lambda pair: normalize_path(pair.new.container.working_dir or pair.get_image_default("WorkingDir") or "/"),
        lambda value: normalize_path(value or "/"),
    ),
    "Config.StopSignal": _make_equality_rule(
        "stop_signal", lambda pair: pair.new.container.stop_signal or pair.get_image_default("StopSignal")
    ),
    "Config.StopTimeout": ComparedField(
        lambda value, pair: (
            ["`stop_grace_period` is shorter"] * ((value or 0) > round(duration_s(pair.new.workload.stop_grace_period)))
        )
    ),
    "Config.OpenStdin": ComparedField(
        lambda value, pair: ["`stdin_open` is lost"] * bool(value and not pair.new.container.stdin_open)
    ),
    "Config.Tty": _make_unsupported_rule("tty"),
    "Config.Domainname": _make_unsupported_rule("domainname"),
    "Config.NetworkDisabled": _make_unsupported_rule("network_disabled"),
    "Config.ExposedPorts": HarmlessField("containers reach all ports of a service"),
    **_classify_fields(
        "AttachStdin AttachStdout AttachStderr StdinOnce", HarmlessField("concerns attached clients"), "Config."
    ),
    **_classify_fields("OnBuild Shell ArgsEscaped", HarmlessField("concerns builds"), "Config."),
    "Config.MacAddress": HarmlessField(
        "older engines report a generated address, and the translation notes a chosen one"
    ),
    "HostConfig.PortBindings": ComparedField(_compare_ports),
    "HostConfig.RestartPolicy": ComparedField(_compare_restart_policy),
    "HostConfig.Tmpfs": ComparedField(_compare_tmpfs),
    "HostConfig.NetworkMode": _make_equality_rule(
        "network_mode", lambda pair: pair.new.workload.network_mode, _normalise_namespace_mode
    ),
    "HostConfig.PidMode": _make_equality_rule("pid", lambda pair: pair.new.workload.pid, _normalise_namespace_mode),
    "HostConfig.IpcMode": _make_equality_rule("ipc", lambda pair: pair.new.workload.ipc, _normalise_namespace_mode),
    "HostConfig.Privileged": _make_equality_rule("privileged", lambda pair: pair.new.container.privileged),
    "HostConfig.ReadonlyRootfs": _make_equality_rule("read_only", lambda pair: pair.new.container.read_only),
    "HostConfig.Init": _make_equality_rule("init", lambda pair: pair.new.container.init),
    "HostConfig.CapAdd": _make_equality_rule(
        "cap_add",
        lambda pair: set(map(normalize_capability, pair.new.container.cap_add)),
        _make_set_converter(normalize_capability),
    ),
    "HostConfig.CapDrop": _make_equality_rule(
        "cap_drop",
        lambda pair: set(map(normalize_capability, pair.new.container.cap_drop)),
        _make_set_converter(normalize_capability),
    ),
    "HostConfig.SecurityOpt": ComparedField(
        lambda value, pair: ["`security_opt` differs"] * _security_options_differ(value, pair)
    ),
    **_classify_fields(
        "MaskedPaths ReadonlyPaths", PreservedField("follows from `security_opt` and `privileged`"), "HostConfig."
    ),
    "HostConfig.GroupAdd": _make_equality_rule(
        "group_add", lambda pair: set(map(str, pair.new.container.group_add)), _make_set_converter()
    ),
    "HostConfig.Devices": _make_equality_rule(
        "devices", _list_replacement_devices, _make_set_converter(lambda each: each["PathOnHost"])
    ),
    "HostConfig.DeviceRequests": _make_equality_rule(
        "gpus", lambda pair: bool(pair.new.container.gpus) or any(map(is_cdi_name, pair.new.container.devices)), bool
    ),
    "HostConfig.Dns": _make_equality_rule("dns", lambda pair: pair.new.workload.dns),
    "HostConfig.DnsSearch": _make_equality_rule("dns_search", lambda pair: pair.new.workload.dns_search),
    "HostConfig.DnsOptions": _make_equality_rule("dns_opt", lambda pair: pair.new.workload.dns_opt),
    "HostConfig.ExtraHosts": _make_equality_rule(
        "extra_hosts",
        lambda pair: set(map("=".join, pair.new.workload.extra_hosts.items())),
        _make_set_converter(_normalise_extra_host),
    ),
    "HostConfig.Sysctls": _make_equality_rule("sysctls", lambda pair: pair.new.workload.sysctls),
    "HostConfig.Ulimits": _make_equality_rule(
        "ulimits",
        _list_replacement_ulimits,
        _make_set_converter(lambda each: (each["Name"], each["Soft"], each["Hard"])),
    ),
    "HostConfig.Memory": _make_equality_rule("mem_limit", lambda pair: pair.new.container.resources.memory_limit_bytes),
    "HostConfig.MemoryReservation": _make_equality_rule(
        "mem_reservation", lambda pair: pair.new.container.resources.memory_bytes
    ),
    "HostConfig.MemorySwap": ComparedField(
        lambda value, pair: ["`memswap_limit` differs"] * _swap_limit_differs(value or 0, pair)
    ),
    "HostConfig.NanoCpus": _make_equality_rule(
        "cpus", lambda pair: round((pair.new.container.resources.cpu_limit or 0) * 1e9)
    ),
    "HostConfig.CpusetCpus": _make_equality_rule("cpuset", lambda pair: pair.new.container.cpuset),
    "HostConfig.PidsLimit": _make_equality_rule(
        "pids_limit", lambda pair: pair.new.container.pids_limit, lambda value: max(value or 0, 0)
    ),
    "HostConfig.OomScoreAdj": _make_equality_rule("oom_score_adj", lambda pair: pair.new.container.oom_score_adj),
    "HostConfig.ShmSize": _make_equality_rule(
        "shm_size",
        lambda pair: memory_bytes(pair.new.container.shm_size or _DEFAULT_SHM_BYTES),
        lambda value: value or _DEFAULT_SHM_BYTES,
    ),
    "HostConfig.LogConfig": ComparedField(
        lambda value, _: (
            ["`logging.driver` is lost"] * ((value or {}).get("Type", "") not in ("", "json-file", "local", "journald"))
        )
    ),
    "HostConfig.Runtime": _make_unsupported_rule("runtime", "runc", "crun", "oci"),
    "HostConfig.Isolation": _make_unsupported_rule("isolation", "default"),
    "HostConfig.MemorySwappiness": _make_unsupported_rule("mem_swappiness", -1),
    **{
        f"HostConfig.{name}": _make_unsupported_rule(key)
        for name, key in {
            "Annotations": "annotations",
            "AutoRemove": "--rm",
            "BlkioDeviceReadBps": "blkio_config",
            "BlkioDeviceReadIOps": "blkio_config",
            "BlkioDeviceWriteBps": "blkio_config",
            "BlkioDeviceWriteIOps": "blkio_config",
            "BlkioWeight": "blkio_config",
            "BlkioWeightDevice": "blkio_config",
            "Cgroup": "cgroup",
            "CgroupParent": "cgroup_parent",
            "CpuPeriod": "cpu_period",
            "CpuQuota": "cpu_quota",
            "CpuRealtimePeriod": "cpu_rt_period",
            "CpuRealtimeRuntime": "cpu_rt_runtime",
            "CpuShares": "cpu_shares",
            "CpusetMems": "--cpuset-mems",
            "DeviceCgroupRules": "device_cgroup_rules",
            "KernelMemory": "--kernel-memory",
            "KernelMemoryTCP": "--kernel-memory",
            "OomKillDisable": "oom_kill_disable",
            "PublishAllPorts": "--publish-all",
            "StorageOpt": "storage_opt",
            "UTSMode": "uts",
            "UsernsMode": "userns_mode",
        }.items()
    },
    "HostConfig.CgroupnsMode": HarmlessField("the engine's default, and the translation notes `cgroup`"),
    **_classify_fields("ContainerIDFile ConsoleSize", _IDENTITY, "HostConfig."),
    **_classify_fields(
        "CpuCount CpuPercent IOMaximumIOps IOMaximumBandwidth", HarmlessField("only for Windows"), "HostConfig."
    ),
    "NetworkSettings.Networks": ComparedField(_compare_networks),
    "NetworkSettings.Ports": PreservedField("follows from the port bindings"),
    **_classify_fields("Bridge SandboxID SandboxKey HairpinMode EndpointID", _IDENTITY, "NetworkSettings."),
    **_classify_fields(
        "Gateway IPAddress IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen LinkLocalIPv6Address"
        " LinkLocalIPv6PrefixLen SecondaryIPAddresses SecondaryIPv6Addresses MacAddress",
        _ADDRESS,
        "NetworkSettings.",
    ),
    f"{_ENDPOINT}IPAMConfig": ComparedField(
        lambda value, _: ["the fixed IP address is lost"] * any((value or {}).values())
    ),
    f"{_ENDPOINT}DriverOpts": _make_unsupported_rule("networks.driver_opts"),
    f"{_ENDPOINT}GwPriority": _make_unsupported_rule("networks.gw_priority"),
    **_classify_fields("Aliases DNSNames Links", PreservedField("become aliases; see the networks"), _ENDPOINT),
    **_classify_fields("NetworkID EndpointID", _IDENTITY, _ENDPOINT),
    **_classify_fields(
        "Gateway IPAddress IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen MacAddress",
        _ADDRESS,
        _ENDPOINT,
    ),
}
_SECTIONS = ("Config", "HostConfig", "NetworkSettings")
_SHARED_NETWORK_FIELDS = tuple(f"HostConfig.{name}" for name in ("Dns", "ExtraHosts", "Sysctls", "NetworkMode"))
"""Fields that a sidecar inherits from its app, because they share a network namespace."""


def _security_options_differ(value: Any, pair: ContainerAndReplacement) -> bool:
    """Return whether the security options differ, comparing only their names.

    Docker adds `label=disable` itself, replaces a seccomp file's path with its content, and drops `systempaths`.
    """

    def select(options: Iterable[str]) -> set[str]:
        names = (option.replace(":", "=").partition("=")[0] for option in options)
        return set(names) - {"label", "systempaths"}

    return select(value or ()) != select(
        "=".join(parse_security_option(text)) for text in pair.new.container.security_opt
    )


def _swap_limit_differs(value: int, pair: ContainerAndReplacement) -> bool:
    """Return whether the swap limit differs.

    Losing Docker's default, twice the memory limit, does not count: the compose translation already warns about that.
    """
    limit = pair.new.container.memswap_limit
    default = 2 * (get_value_at_dotted_path(pair.old.container, "HostConfig.Memory") or 0)
    return value not in (0, -1, default) if limit is None else value != memory_bytes(limit)


def flatten_inspect_fields(document: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield each field of a container's `docker inspect` output as (path, value), with paths as in `FIELDS`."""
    for key, value in document.items():
        if key in _SECTIONS:
            yield from ((f"{key}.{name}", each) for name, each in (value or {}).items())
        else:
            yield key, value
    for endpoint in (get_value_at_dotted_path(document, "NetworkSettings.Networks") or {}).values():
        yield from ((_ENDPOINT + name, each) for name, each in endpoint.items())


def list_differences(pair: ContainerAndReplacement) -> list[str]:
    """List how the replacement differs from the existing container, ignoring the image and the mounts."""
    found: list[str] = []
    present = list(flatten_inspect_fields(pair.old.container))
    # Docker omits some fields that are not set.
    for path, value in (*present, *((path, None) for path in sorted(FIELDS.keys() - dict(present).keys()))):
        if isinstance(kind := FIELDS.get(path), ComparedField) and not (
            pair.new.name and path.startswith(_SHARED_NETWORK_FIELDS)
        ):
            found += kind.describe(value, pair)
    if unknown := sorted({path for path, value in present if value and path not in FIELDS}):
        found.append(f"unknown fields of the container, which were not compared: {', '.join(unknown)}")
    return list(dict.fromkeys(found))
