"""Translates one compose service into an app spec. Pure."""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.devices import translate_devices
from api.formats.compose.model import ComposeDeploy, ComposeFileMount, ComposeHook, ComposeRestartPolicy, ComposeService
from consensus.encoding.expansion_limits import ExpansionBudget
from consensus.model.app_spec import AppSpec, Port
from consensus.model.container_resources import Resources
from consensus.model.container_settings import LogRotation, Ulimit
from consensus.model.dependency import Dependency
from consensus.model.health_check import HealthCheck, LifecycleAction
from consensus.model.mounts import BindMount, DataMount, ScratchMount, VolumeMount
from consensus.model.published_port import ALL_IPV4
from consensus.model.restart_policy import RestartPolicy
from consensus.model.sizes_and_durations import is_unsigned_integer, memory_bytes
from consensus.model.tmpfs import parse_tmpfs
from consensus.model.update_strategy import RollingUpdate

_CONDITIONS = {
    "service_started": "started",
    "service_healthy": "healthy",
    "service_completed_successfully": "completed",
}
_RESTART_CONDITIONS = {
    "any": "always",
    "always": "always",
    "unless-stopped": "always",
    "on-failure": "on-failure",
    "none": "no",
    "no": "no",
}
_PULL_POLICIES = {"if_not_present": "missing", "missing": "missing", "always": "always", "never": "never"}
_CONSTRAINT = re.compile(r"node\.([\w.]+?)(?:\.([\w./-]+))?\s*(==|!=)\s*(\S+)")
_MAX_PORT = 65535


class ServiceTranslator:
    """Translator from one compose service to an app spec. `make_app` raises TooLarge.

    Attributes:
        notes: warnings and refusals for settings that the app does not reproduce exactly.
        unnumbered_ports: the published ports that specify no host port.
    """

    def __init__(self, name: str, service: ComposeService, stack: str, allowance: ExpansionBudget) -> None:
        self._allowance = allowance
        self._name = name
        self._service = service
        self._stack = stack
        self.notes: list[DeployNote] = []
        self.unnumbered_ports: list[Port] = []

    def _add_warning_or_refusal(self, key: str, message: str, *, refused: bool = False) -> None:
        self._allowance.spend(size=len(self._name) + len(key) + len(message), values=1)
        self.notes.append(DeployNote(f"services.{self._name}.{key}", message, refused))

    def _parse_number_or_refuse(
        self, key: str, value: str | int | None, parse: Callable[[str | int], int]
    ) -> int | None:
        """Parse `value` as a number. Returns None if it is unset, or records a refusal and returns None if invalid."""
        try:
            return None if value is None else parse(value)
        except ValueError as error:
            self._add_warning_or_refusal(key, str(error), refused=True)
            return None

    def make_app(self) -> AppSpec:
        service, deploy = self._service, self._service.deploy
        replicas = deploy.replicas if deploy.replicas is not None else service.scale
        is_global = deploy.mode == "global"
        self._warn_about_ignored_keys(deploy)
        if deploy.mode not in ("replicated", "global"):
            self._add_warning_or_refusal(
                "deploy.mode", f"expected replicated or global, got {deploy.mode!r}; use a job", refused=True
            )
        fields: dict[str, Any] = {
            "name": self._name.lower(),
            "namespace": self._stack,
            "image": service.image or "",
            # An empty entrypoint also overrides the image's entrypoint.
            "entrypoint": service.entrypoint,
            "command": None if service.entrypoint is None else service.command,
            "args": service.command if service.entrypoint is None else None,
            "mode": "global" if is_global else "replicated",
            "replicas": 1 if is_global or replicas is None else replicas,
            "env": {name: value for name, value in service.environment.items() if value is not None},
            "labels": {name: value or "" for name, value in {**service.labels, **deploy.labels}.items()},
            "resources": self._map_resources(),
            "restart": self._map_restart_policy(),
            "ports": list(self._map_ports()),
            "endpoint_mode": self._map_endpoint_mode(),
            "depends_on": list(self._map_dependencies()),
            "health_check": self._map_health_check(),
            "update_strategy": self._map_update_strategy(deploy),
            "node_affinity": ", ".join(self._map_affinity()) or None,
            "spread": self._map_spread_preference(),
            "ulimits": {
                name: limit if isinstance(limit, int) else Ulimit(limit.soft, limit.hard)
                for name, limit in service.ulimits.items()
            },
            **translate_devices(f"services.{self._name}", service, self.notes),
            "sysctls": {name: value or "" for name, value in service.sysctls.items()},
            "extra_hosts": dict(self._map_extra_hosts()),
            "logging": self._map_logging(),
            "post_start": self._map_lifecycle_hook("post_start"),
            "pre_stop": self._map_lifecycle_hook("pre_stop"),
            **self._map_linux_namespace_modes(),
            **self._map_mounts(),
        }
        for name in _PASSTHROUGH_KEYS:
            value = getattr(service, name)
            if value not in (None, [], False, ""):
                fields[name] = value
        if service.stdin_open or service.tty:
            # Shells and other interpreters exit immediately without an open stdin or a terminal.
            fields["stdin_open"] = True
        if service.dns and service.network_mode not in ("host", "none"):
            self._add_warning_or_refusal(
                "dns", "these resolvers replace the cluster's, so the service finds no other service by name"
            )
        if service.tty:
            self._add_warning_or_refusal("tty", "standard input stays open, but is not a terminal")
        if service.memswap_limit not in (None, 0, "0"):
            if str(service.memswap_limit) == "-1" and fields["resources"].memory_limit is not None:
                self._add_warning_or_refusal(
                    "memswap_limit", "ignored: the service does not swap; give a size for memory and swap"
                )
            elif fields["resources"].memory_limit is None:
                self._add_warning_or_refusal("memswap_limit", "ignored: swap is limited only together with `mem_limit`")
            else:
                fields["memswap_limit"] = service.memswap_limit
        if deploy.resources.limits.pids:
            fields["pids_limit"] = deploy.resources.limits.pids
        if service.pull_policy is not None:
            fields["pull_policy"] = _PULL_POLICIES.get(service.pull_policy, "always")
        return AppSpec(**fields)

    def _warn_about_ignored_keys(self, deploy: ComposeDeploy) -> None:
        if deploy.placement.max_replicas_per_node:
            message = "ignored: replicas are spread over the nodes, but may share one"
            self._add_warning_or_refusal("deploy.placement.max_replicas_per_node", message)
        if deploy.rollback_config is not None:
            self._add_warning_or_refusal("deploy.rollback_config", "ignored: a rollback proceeds as an update does")

    def _map_resources(self) -> Resources:
        service = self._service
        limits, reservations = service.deploy.resources.limits, service.deploy.resources.reservations
        if reservations.generic_resources:
            self._add_warning_or_refusal(
                "deploy.resources.reservations.generic_resources", "not supported: use `gpus`", refused=True
            )
        memory = self._parse_number_or_refuse(
            "mem_reservation", reservations.memory or service.mem_reservation, memory_bytes
        )
        memory_limit = self._parse_number_or_refuse("mem_limit", limits.memory or service.mem_limit, memory_bytes)
        return Resources(
            cpu=reservations.cpus or 0.0,
            memory=memory or 0,
            cpu_limit=limits.cpus or service.cpus or None,
            memory_limit=memory_limit or None,
        )

    def _map_restart_policy(self) -> RestartPolicy:
        policy = self._service.deploy.restart_policy
        if policy is not None:
            return self._map_swarm_restart(policy)
        name, _, attempts = (self._service.restart or "no").partition(":")
        if name not in ("no", "always", "unless-stopped", "on-failure") or not is_unsigned_integer(attempts or "1"):
            self._add_warning_or_refusal(
                "restart", f"expected no, always, unless-stopped or on-failure, got {name!r}", refused=True
            )
            return RestartPolicy()
        return RestartPolicy(
            policy="no" if name == "no" else "on-failure" if name == "on-failure" else "always",
            max_attempts=int(attempts) if attempts else None,
        )

    def _map_swarm_restart(self, policy: ComposeRestartPolicy) -> RestartPolicy:
        condition = _RESTART_CONDITIONS.get(policy.condition)
        if condition is None:
            self._add_warning_or_refusal(
                "deploy.restart_policy.condition",
                f"expected none, on-failure or any, got {policy.condition!r}",
                refused=True,
            )
            return RestartPolicy()
        given: dict[str, Any] = {"policy": condition}
        if policy.delay not in (None, "0s", "0"):
            given["backoff"] = given["max_backoff"] = policy.delay
        if policy.max_attempts:
            given["max_attempts"] = policy.max_attempts
            if policy.window not in (None, "0s", "0"):
                given["window"] = policy.window
        return RestartPolicy(**given)

    def _map_endpoint_mode(self) -> str | None:
        mode = self._service.deploy.endpoint_mode or None
        if mode in (None, "vip", "dnsrr"):
            return mode
        self._add_warning_or_refusal("deploy.endpoint_mode", f"expected vip or dnsrr, got {mode!r}", refused=True)
        return None

    def _map_ports(self) -> Iterator[Port]:
        service, seen = self._service, set()
        is_on_host = service.network_mode == "host"
        if is_on_host and service.ports:
            self._add_warning_or_refusal(
                "ports", "not published: with network_mode host, the service listens on its own node's ports"
            )
        of_ipv6 = {port for port in service.ports if port.host_ip == "::"}
        for i, port in enumerate(service.ports):
            first: Any
            first, _, last = (port.published or "").partition("-")
            if is_on_host:
                # Keep the container port, so that a replica is not placed on a node where another replica uses it.
                if (port.target, port.protocol) not in seen:
                    yield Port(container_port=port.target, protocol=port.protocol)
                seen.add((port.target, port.protocol))
                continue
            if last:
                self._add_warning_or_refusal(f"ports[{i}]", f"the first port of the range is published: {first}")
            seen.add((port.target, port.protocol))
            if port.mode not in ("ingress", "host"):
                self._add_warning_or_refusal(
                    f"ports[{i}].mode", f"expected ingress or host, got {port.mode!r}", refused=True
                )
            if port.host_ip == ALL_IPV4 and replace(port, host_ip="::") in of_ipv6:
                # Together, the IPv4 and IPv6 entries publish one port on all addresses.
                continue
            mapped = Port(
                container_port=port.target,
                host_port=self._parse_number_or_refuse(f"ports[{i}].published", first or None, _parse_port_number)
                or None,
                protocol=port.protocol,
                host_address=None if port.host_ip == "::" else port.host_ip,
                mode="host" if port.mode == "host" else "ingress",
            )
            if first in ("", "0"):
                self.unnumbered_ports.append(mapped)
                mapped = mapped.unpublished_copy
            yield mapped
        for i, exposed in enumerate(service.expose):
            numbers, _, protocol = exposed.partition("/")
            lowest, _, highest = numbers.partition("-")
            low = self._parse_number_or_refuse(f"expose[{i}]", lowest, _parse_port_number)
            high = self._parse_number_or_refuse(f"expose[{i}]", highest, _parse_port_number) if highest else low
            exposed_ports = range(0) if low is None or high is None else range(low, high + 1)
            self._allowance.spend(values=5 * len(exposed_ports))
            for number in exposed_ports:
                if (number, protocol or "tcp") not in seen:
                    yield Port(container_port=number, protocol=protocol or "tcp")

    def _map_dependencies(self) -> Iterator[Dependency]:
        # docker compose adds a dependency with `restart` for each link and shared network. In Hivemind, links are only
        # aliases, and services that share a network already restart together.
        shared = (self._service.network_mode or "").removeprefix("service:")
        used = {shared, *(link.partition(":")[0] for link in self._service.links)}
        for name, dependency in self._service.depends_on.items():
            condition: Any = _CONDITIONS.get(dependency.condition)
            if condition is None:
                known = ", ".join(_CONDITIONS)
                self._add_warning_or_refusal(
                    f"depends_on.{name}", f"expected {known}, got {dependency.condition!r}", refused=True
                )
                continue
            yield Dependency(app=name.lower(), condition=condition, restart=dependency.restart and name not in used)

    def _map_health_check(self) -> HealthCheck | None:
        check = self._service.healthcheck
        if check is None:
            return None
        kind, *command = check.test or [""]
        if check.disable or kind == "NONE":
            return HealthCheck(disable=True)
        if kind not in ("CMD", "CMD-SHELL") or not command:
            if check.test is not None:
                self._add_warning_or_refusal(
                    "healthcheck.test", "expected CMD or CMD-SHELL with a command, or NONE", refused=True
                )
            elif check != type(check)():
                self._add_warning_or_refusal(
                    "healthcheck", "ignored: without `test`, the image's health check applies unchanged"
                )
            return None
        if check.start_interval is not None:
            self._add_warning_or_refusal(
                "healthcheck.start_interval", "ignored: new containers are checked at short intervals anyway"
            )
        given = {name: getattr(check, name) for name in ("interval", "timeout", "start_period", "retries")}
        return HealthCheck(
            command=command if kind == "CMD" else " ".join(command),
            **{"timeout": "30s", **{name: value for name, value in given.items() if value is not None}},
        )

    def _map_update_strategy(self, deploy: ComposeDeploy) -> RollingUpdate | None:
        update = deploy.update_config
        if update is None:
            return None
        starts_first = update.order == "start-first"
        given: dict[str, Any] = {
            "max_surge" if starts_first else "max_unavailable": "100%"
            if update.parallelism == 0
            else update.parallelism or 1,
            "batch_delay": update.delay,
            "on_failure": update.failure_action,
            "monitor": update.monitor,
            "max_failure_ratio": update.max_failure_ratio,
        }
        return RollingUpdate(
            order="start-first" if starts_first else "stop-first",
            **{name: value for name, value in given.items() if value is not None},
        )

    def _map_affinity(self) -> Iterator[str]:
        for i, constraint in enumerate(self._service.deploy.placement.constraints):
            match = _CONSTRAINT.fullmatch(constraint.strip())
            kind, label, operator, value = match.groups() if match else ("", "", "", "")
            if kind in ("labels", "engine.labels") and label:
                yield f"{label}{operator}{value}"
            elif kind in ("id", "hostname") and not label:
                yield f"node.id{operator}{value}"
            elif kind == "platform" and label == "arch":
                yield f"node.arch{operator}{value}"
            elif kind == "role" or (kind == "platform" and label == "os"):
                self._add_warning_or_refusal(f"deploy.placement.constraints[{i}]", "ignored: all nodes are alike")
            else:
                expected = "expected node.labels.NAME, node.id or node.platform.arch with == or !="
                self._add_warning_or_refusal(
                    f"deploy.placement.constraints[{i}]", f"{expected}, got {constraint!r}", refused=True
                )

    def _map_spread_preference(self) -> str | None:
        wanted = [preference.get("spread", "") for preference in self._service.deploy.placement.preferences]
        if len(wanted) > 1:
            self._add_warning_or_refusal("deploy.placement.preferences", f"only the first is used: {wanted[0]}")
        return wanted[0].removeprefix("node.labels.") or None if wanted else None

    def _map_extra_hosts(self) -> Iterator[tuple[str, str]]:
        first: dict[str, str] = {}
        for host in self._service.extra_hosts:
            name, _, address = host.partition("=") if "=" in host else host.partition(":")
            if first.setdefault(name, address) != address:
                self._add_warning_or_refusal("extra_hosts", f"{name} gets one address, the last: {address}")
            yield name, address

    def _map_logging(self) -> LogRotation:
        logging = self._service.logging
        if logging is None:
            return LogRotation()
        options = {name: value for name, value in logging.options.items() if value is not None}
        if logging.driver not in (None, "json-file", "local"):
            self._add_warning_or_refusal(
                "logging.driver", "ignored: logs stay on the node, where `stack logs` finds them"
            )
        elif others := sorted(options.keys() - {"max-size", "max-file"}):
            self._add_warning_or_refusal(
                "logging.options", f"ignored: {', '.join(others)}; only max-size and max-file have an effect"
            )
        given: dict[str, Any] = {}
        if "max-size" in options:
            given["max_size"] = options["max-size"]
        if "max-file" in options:
            files = self._parse_number_or_refuse("logging.options.max-file", options["max-file"], _parse_whole_number)
            given |= {} if files is None else {"max_files": files}
        return LogRotation(**given)

    def _map_lifecycle_hook(self, name: str) -> LifecycleAction | None:
        hooks = getattr(self._service, name)
        if len(hooks) > 1:
            self._add_warning_or_refusal(name, "expected one command", refused=True)
        for hook in hooks[:1]:
            if hook != ComposeHook(command=hook.command):
                self._add_warning_or_refusal(
                    name, "expected `command` only: it runs as the service's own process does", refused=True
                )
        return LifecycleAction(command=hooks[0].command) if hooks else None

    def _map_linux_namespace_modes(self) -> dict[str, Any]:
        """Return the app fields for the network, PID and IPC namespace modes."""
        fields: dict[str, Any] = {}
        for name, field in (("network_mode", "network_mode"), ("pid", "pid"), ("ipc", "ipc")):
            mode = getattr(self._service, name)
            if mode == "host" or (mode == "none" and name == "network_mode"):
                fields[field] = mode
            elif name == "network_mode" and str(mode).startswith(("service:", "container:")):
                continue  # shared_network.py joins the services
            elif mode not in (None, "", "bridge", "default", "private", "shareable"):
                self._add_warning_or_refusal(name, f"expected host or none, got {mode!r}", refused=True)
        return fields

    def _map_mounts(self) -> dict[str, Any]:
        service = self._service
        scratch = [self._map_tmpfs(f"tmpfs[{i}]", text) for i, text in enumerate(service.tmpfs)]
        volumes: list[VolumeMount] = []
        binds: list[BindMount] = []
        anonymous: list[str] = []
        for i, mount in enumerate(service.volumes):
            if mount.volume.nocopy and mount.source is None:
                self._add_warning_or_refusal(
                    f"volumes[{i}].volume.nocopy", "ignored: an anonymous volume gets the image's files"
                )
            if mount.volume.labels:
                self._add_warning_or_refusal(
                    f"volumes[{i}].volume.labels", "ignored: give them to a named volume, under `volumes`"
                )
            match mount.type:
                case "tmpfs":
                    mode = None if mount.tmpfs.mode in (None, 0, 0o1777) else f"{mount.tmpfs.mode:o}"
                    scratch.append(ScratchMount(mount_path=mount.target, memory=True, size=mount.tmpfs.size, mode=mode))
                case "volume" if mount.source is None:
                    anonymous.append(mount.target)
                case "volume":
                    volumes.append(
                        VolumeMount(
                            name=str(mount.source).lower(),
                            mount_path=mount.target,
                            read_only=mount.read_only,
                            sub_path=mount.volume.subpath,
                            no_copy=mount.volume.nocopy,
                        )
                    )
                case "bind" if mount.source is not None:
                    if "shared" in str(mount.bind.get("propagation")) or "slave" in str(mount.bind.get("propagation")):
                        self._add_warning_or_refusal(
                            f"volumes[{i}].bind.propagation", "ignored: mounts below the path stay on its node"
                        )
                    if mount.bind.get("recursive") not in (None, "enabled"):
                        self._add_warning_or_refusal(
                            f"volumes[{i}].bind.recursive", "ignored: mounts below the path are included"
                        )
                    if mount.bind.get("selinux"):
                        reason = "ignored: on a node with SELinux, label the path by `chcon -R -t container_file_t`"
                        self._add_warning_or_refusal(f"volumes[{i}].bind.selinux", reason)
                    binds.append(BindMount(host_path=mount.source, mount_path=mount.target, read_only=mount.read_only))
                case _:
                    self._add_warning_or_refusal(
                        f"volumes[{i}].type", f"expected volume, bind or tmpfs, got {mount.type!r}", refused=True
                    )
        return {
            "volumes": volumes,
            "binds": binds,
            "scratch": scratch,
            "anonymous_volumes": anonymous,
            "data_directories": service.data_directories,
            "secrets": [
                self._map_secret_or_config_mount(f"secrets[{i}]", mount) for i, mount in enumerate(service.secrets)
            ],
            "configs": [
                self._map_secret_or_config_mount(f"configs[{i}]", mount) for i, mount in enumerate(service.configs)
            ],
        }

    def _map_tmpfs(self, key: str, text: str) -> ScratchMount:
        try:
            fields, unknown = parse_tmpfs(text)
        except ValueError as error:
            option, _, problem = str(error).partition(": ")
            self._add_warning_or_refusal(f"{key}.{option}", problem, refused=True)
            return ScratchMount(mount_path=text.partition(":")[0], memory=True)
        for option in unknown:
            self._add_warning_or_refusal(key, f"the option {option!r} is ignored")
        return ScratchMount(**fields)

    def _map_secret_or_config_mount(self, key: str, mount: ComposeFileMount) -> DataMount:
        name = mount.source.lower()
        given: Mapping[str, Any] = {
            "target": mount.target or (None if name == mount.source else mount.source),
            "uid": self._parse_number_or_refuse(f"{key}.uid", mount.uid, _parse_whole_number),
            "gid": self._parse_number_or_refuse(f"{key}.gid", mount.gid, _parse_whole_number),
            "mode": None
            if (mode := self._parse_number_or_refuse(f"{key}.mode", mount.mode, _parse_file_mode)) is None
            else f"0{mode:03o}",
        }
        given = {field: value for field, value in given.items() if value is not None}
        return DataMount(name=name, writable=mount.writable, **given)


_PASSTHROUGH_KEYS = (
    "user",
    "group_add",
    "working_dir",
    "hostname",
    "read_only",
    "privileged",
    "init",
    "cap_add",
    "cap_drop",
    "security_opt",
    "shm_size",
    "cpuset",
    "oom_score_adj",
    "pids_limit",
    "dns",
    "dns_search",
    "dns_opt",
    "stop_signal",
    "stop_grace_period",
)
"""Compose keys that have the same name and meaning in an app spec."""


def _parse_whole_number(value: str | int) -> int:
    if not str(value).isdecimal():
        raise ValueError(f"expected a whole number, got {value!r}")
    return int(value)


def _parse_file_mode(value: str | int) -> int:
    """Parse a file mode: an octal string (``0440``, ``0o440`` or ``440``), or the equal integer (288)."""
    digits = str(value).removeprefix("0o")
    if re.fullmatch(r"[0-9]{1,5}", digits):
        is_octal = isinstance(value, str) and re.fullmatch(r"[0-7]+", digits)
        if (mode := int(digits, 8 if is_octal else 10)) <= 0o777:
            return mode
    raise ValueError(f"expected permissions such as 0440, got {value!r}")


def _parse_port_number(value: str | int) -> int:
    if not str(value).isdecimal() or int(value) > _MAX_PORT:
        raise ValueError(f"expected a port, got {value!r}")
    return int(value)
