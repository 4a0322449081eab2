"""Translates the containers and volumes of a Kubernetes pod into fields of an app or job. Pure."""

import math
import posixpath
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.kubernetes.configmap_and_secret_keys import Contents, DataKeyValue, Kind
from api.formats.kubernetes.objects import (
    ConfigMapVolume,
    Container,
    ContainerPort,
    EnvVarSource,
    HttpGet,
    KeyReference,
    Labels,
    Mount,
    Pod,
    PodVolume,
    Probe,
    ProbeOrHookHandler,
    ResourceReference,
    ResourceRequirements,
    SecretVolume,
    SecurityContext,
)
from api.formats.kubernetes.quantities import parse_quantity
from api.formats.kubernetes.storage import make_nfs_volume
from consensus.encoding.expansion_limits import ExpansionBudget
from consensus.model.sizes_and_durations import is_unsigned_integer

_DOWNWARD_API_FIELDS = {
    "metadata.name": "name",
    "metadata.namespace": "namespace",
    "metadata.uid": "id",
    "spec.nodeName": "node",
    "status.hostIP": "node_address",
    "status.podIP": "address",
    "status.podIPs": "address",
}
_LABEL = re.compile(r"metadata\.(labels|annotations)\['([^']+)'\]")
_REFERENCE = re.compile(r"\$(?:(\$)|\(([A-Za-z_][\w.-]*)\))")
"""Matches ``$(NAME)``, or ``$$``, which Kubernetes reduces to one dollar sign anywhere."""
_OPERATING_SYSTEM = ("kubernetes.io/os", "beta.kubernetes.io/os")
_AFFINITY_OPERATORS = {"In": "in", "NotIn": "notin"}
_DEFAULT_MODE = 0o644
_PULL_POLICIES = {"Always": "always", "IfNotPresent": "missing", "Never": "never"}


class PodTranslator:
    """Translator from one pod to the fields of an app or job spec. Methods may raise TooLarge.

    `notes` collects warnings and refusals for anything that behaves differently than on Kubernetes.
    """

    def __init__(
        self,
        place: str,
        pod: Pod,
        labels: Labels,
        contents: Contents,
        claims: frozenset[str],
        allowance: ExpansionBudget,
    ) -> None:
        self._allowance = allowance
        self._place = place
        self._pod = pod
        self._labels = labels
        self._contents = contents
        self._claims = claims
        self._volumes = {volume.name: volume for volume in pod.volumes or ()}
        self.notes: list[DeployNote] = []

    def _add_warning_or_refusal(self, field: str, message: str, *, refused: bool = False) -> None:
        self._allowance.spend(size=len(self._place) + len(field) + len(message), values=1)
        self.notes.append(DeployNote(f"{self._place}.{field}", message, refused))

    def _parse_quantity(self, field: str, value: str | float) -> float:
        """Parse a Kubernetes quantity. If it is malformed, record a refusal and return 0."""
        try:
            return parse_quantity(value)
        except ValueError as error:
            self._add_warning_or_refusal(field, str(error), refused=True)
            return 0.0

    def make_spec_fields(self) -> dict[str, Any]:
        pod = self._pod
        main, *sides = pod.containers
        inits = pod.init_containers or []
        # Init containers with restartPolicy Always are sidecars, which start before the other containers.
        early = [container for container in inits if container.restart_policy == "Always"]
        context = pod.security_context or SecurityContext()
        fields: dict[str, Any] = {
            **self._map_container(main),
            "ports": self._map_ports([main, *early, *sides]),
            "init_containers": [
                self._map_side_container(container) for container in inits if container.restart_policy != "Always"
            ],
            "sidecars": [self._map_side_container(container) for container in (*early, *sides)],
            "extra_hosts": {name: alias.ip for alias in pod.host_aliases or () for name in alias.hostnames},
            "tolerations": [
                _drop_unset_fields(key=each.key, operator=each.operator, value=each.value, effect=each.effect)
                for each in pod.tolerations or ()
            ],
            "stop_grace_period": f"{30 if (grace := pod.termination_grace_period_seconds) is None else grace}s",
            "service_links": pod.enable_service_links is not False,
            "sysctls": {each.name: _stringify_scalar(each.value) for each in context.sysctls or ()},
            **_drop_unset_fields(
                hostname=pod.hostname,
                fs_group=context.fs_group,
                network_mode="host" if pod.host_network else None,
                pid="host" if pod.host_pid else None,
                ipc="host" if pod.host_ipc else None,
                priority_class=pod.priority_class_name,
            ),
        }
        if terms := [*self._map_node_selector(), *self._map_required_node_affinity()]:
            fields["node_affinity"] = ", ".join(terms)
        return fields

    def _map_node_selector(self) -> Iterator[str]:
        for name, value in (self._pod.node_selector or {}).items():
            if value and name not in _OPERATING_SYSTEM:
                yield f"{_translate_node_label(name)}={value}"

    def _map_required_node_affinity(self) -> Iterator[str]:
        """Yield the terms of the pod's required node affinity, if Hivemind can express them."""
        affinity = self._pod.affinity
        required = None if affinity is None or affinity.node_affinity is None else affinity.node_affinity.required
        if required is None:
            return
        conditions = [each for term in required.node_selector_terms for each in term.match_expressions or ()]
        if len(required.node_selector_terms) > 1 or any(
            each.operator not in _AFFINITY_OPERATORS for each in conditions
        ):
            self._add_warning_or_refusal("affinity.nodeAffinity", "ignored: expected one term with In and NotIn")
            return
        for each in conditions:
            if each.key not in _OPERATING_SYSTEM:
                yield (
                    f"{_translate_node_label(each.key)} {_AFFINITY_OPERATORS[each.operator]}"
                    f" ({', '.join(each.values or ())})"
                )

    def _map_ports(self, containers: Sequence[Container]) -> list[dict[str, Any]]:
        """Return the ports of all containers, which share one address.

        If several ports have the same name, only the first keeps that name.
        """
        ports: list[dict[str, Any]] = []
        names: set[tuple[str, str]] = set()
        for port in (port for container in containers for port in container.ports or ()):
            fields = self._map_port(port)
            if port.name is not None and (port.name, port.protocol) in names:
                del fields["name"]
            names.add((port.name or "", port.protocol))
            ports.append(fields)
        return ports

    def _map_port(self, port: ContainerPort) -> dict[str, Any]:
        host_port = None if self._pod.host_network else port.host_port or None
        address = None if host_port is None or port.host_ip in ("0.0.0.0", "::") else port.host_ip
        return {
            "container_port": port.container_port,
            "protocol": port.protocol.lower(),
            **_drop_unset_fields(
                name=port.name, host_port=host_port, host_address=address, mode="host" if host_port else None
            ),
        }

    def _map_side_container(self, container: Container) -> dict[str, Any]:
        return {"name": container.name, **self._map_container(container)}

    def _map_container(self, container: Container) -> dict[str, Any]:
        place = f"containers[{container.name}]"
        env, env_fields, secrets = self._map_variables(place, container)
        hidden = {secret["env"] for secret in secrets}
        mounts = self._map_mounts(
            place, [self._expand_sub_path(place, each, env) for each in container.volume_mounts or ()]
        )
        mounts["secrets"] += secrets
        probes = {
            "health_check": self._map_probe(f"{place}.livenessProbe", container, container.liveness_probe),
            "readiness_check": self._map_probe(f"{place}.readinessProbe", container, container.readiness_probe),
            "startup_check": self._map_probe(f"{place}.startupProbe", container, container.startup_probe),
        }
        lifecycle = container.lifecycle
        if lifecycle is not None:
            probes["post_start"] = self._map_probe_or_hook_handler(
                f"{place}.lifecycle.postStart", container, lifecycle.post_start
            )
            probes["pre_stop"] = self._map_probe_or_hook_handler(
                f"{place}.lifecycle.preStop", container, lifecycle.pre_stop
            )
        return {
            "image": container.image,
            "env": env,
            "env_fields": env_fields,
            "resources": self._map_resources(place, container.resources),
            **self._map_gpus(f"{place}.resources", container.resources or ResourceRequirements()),
            **mounts,
            **self._map_security_context(f"{place}.securityContext", container.security_context or SecurityContext()),
            **_drop_unset_fields(
                command=self._expand_references_in_words(f"{place}.command", container.command, env, hidden),
                args=self._expand_references_in_words(f"{place}.args", container.args, env, hidden),
                working_dir=container.working_dir or None,
                pull_policy=_PULL_POLICIES.get(container.image_pull_policy or ""),
                stdin_open=container.stdin or container.tty,
                **probes,
            ),
        }

    # -- variables

    def _map_variables(
        self, place: str, container: Container
    ) -> tuple[dict[str, str], dict[str, str], list[dict[str, Any]]]:
        """Return the container's `env`, its `env_fields`, and the secrets that are exposed as variables."""
        env: dict[str, str] = {}
        facts: dict[str, str] = {}
        secrets: dict[str, dict[str, Any]] = {}
        for source in container.env_from or ():
            kind: Kind = "ConfigMap" if source.secret_ref is None else "Secret"
            reference = source.secret_ref or source.config_map_ref
            if reference is None:
                continue
            for key, value in self._find_configmap_or_secret_keys(
                f"{place}.envFrom", kind, reference.name, reference.optional
            ).items():
                name = self._allowance.spend_text(source.prefix + key)
                for earlier in (env, secrets):
                    earlier.pop(name, None)
                if value.is_unset:
                    env[name] = ""
                elif kind == "Secret":
                    secrets[name] = {"name": value.name, "env": name}
                elif value.text is not None:
                    env[name] = value.text
        for variable in container.env or ():
            name, source_of = variable.name, variable.value_from
            for earlier in (env, facts, secrets):
                earlier.pop(name, None)
            if source_of is None:
                env[name] = self._expand_references(
                    f"{place}.env.{name}", _stringify_scalar(variable.value), env, secrets
                )
            elif source_of.secret_key_ref is not None:
                content = self._find_referenced_key(f"{place}.env.{name}", "Secret", source_of.secret_key_ref)
                if content is not None and content.is_unset:
                    env[name] = ""
                elif content is not None:
                    secrets[name] = {"name": content.name, "env": name}
            else:
                self._add_value_from_variable(f"{place}.env.{name}", name, source_of, container, env, facts)
        return env, facts, list(secrets.values())

    def _add_value_from_variable(
        self,
        place: str,
        name: str,
        source: EnvVarSource,
        container: Container,
        env: dict[str, str],
        facts: dict[str, str],
    ) -> None:
        if source.config_map_key_ref is not None:
            content = self._find_referenced_key(place, "ConfigMap", source.config_map_key_ref)
            if content is not None and content.text is not None:
                env[name] = content.text
        elif source.resource_field_ref is not None:
            value = self._resolve_resource_field_ref(
                place, container.resources or ResourceRequirements(), source.resource_field_ref
            )
            if value is not None:
                env[name] = value
        elif source.field_ref is not None:
            path = source.field_ref.field_path
            label = _LABEL.fullmatch(path)
            if path in _DOWNWARD_API_FIELDS:
                facts[name] = _DOWNWARD_API_FIELDS[path]
            elif label is not None and label[1] == "labels":
                env[name] = self._labels.get(label[2]) or ""
            elif path == "spec.serviceAccountName":
                env[name] = "default"
            else:
                self._add_warning_or_refusal(
                    place, f"expected a field of the pod such as metadata.name, got {path!r}", refused=True
                )

    def _expand_references_in_words(
        self, place: str, words: list[str] | None, env: Mapping[str, str], secrets: Collection[str]
    ) -> list[str] | None:
        return None if words is None else [self._expand_references(place, word, env, secrets) for word in words]

    def _expand_references(self, place: str, text: str, env: Mapping[str, str], secrets: Collection[str]) -> str:
        """Expand ``$(NAME)`` in `text`. Unknown names are left alone, since they may be shell command substitutions."""

        def value(match: re.Match[str]) -> str:
            if match[1]:
                return "$"
            if match[2] in secrets:
                self._add_warning_or_refusal(
                    place, f"expected no secret in a text, got $({match[2]}); use the variable", refused=True
                )
            return self._allowance.spend_text(env.get(match[2], match[0]))

        return _REFERENCE.sub(value, text)

    def _find_configmap_or_secret_keys(
        self, place: str, kind: Kind, name: str, optional: bool
    ) -> Mapping[str, DataKeyValue]:
        keys = self._contents.get((kind, name))
        if keys is None and not optional:
            self._add_warning_or_refusal(
                place, f"{kind} {name!r} is neither in the files nor in the namespace", refused=True
            )
        return keys or {}

    def _find_referenced_key(self, place: str, kind: Kind, reference: KeyReference) -> DataKeyValue | None:
        content = self._find_configmap_or_secret_keys(place, kind, reference.name, reference.optional).get(
            reference.key
        )
        if content is None and not reference.optional and (kind, reference.name) in self._contents:
            self._add_warning_or_refusal(place, f"{kind} {reference.name!r} has no key {reference.key!r}", refused=True)
        return content

    # -- files

    def _expand_sub_path(self, place: str, mount: Mount, env: Mapping[str, str]) -> Mount:
        """Return `mount` with `sub_path` set to its expanded `subPathExpr`."""
        if not mount.sub_path_expr:
            return mount
        spend = self._allowance.spend_text
        path = _REFERENCE.sub(lambda match: match[1] or spend(env.get(match[2], match[0])), mount.sub_path_expr)
        if "$(" in path:
            expected = f"expected only variables with a `value`, got {mount.sub_path_expr!r}"
            self._add_warning_or_refusal(f"{place}.volumeMounts[{mount.name}].subPathExpr", expected, refused=True)
        return replace(mount, sub_path=path)

    def _map_mounts(self, place: str, mounts: Sequence[Mount]) -> dict[str, list[dict[str, Any]]]:
        fields: dict[str, list[dict[str, Any]]] = {
            name: [] for name in ("volumes", "binds", "scratch", "secrets", "configs", "data_directories")
        }
        for mount in mounts:
            volume = self._volumes.get(mount.name)
            where = f"{place}.volumeMounts[{mount.name}]"
            path = posixpath.normpath(mount.mount_path)
            if mount.name in self._claims:
                claim = {"name": mount.name, "mount_path": path, "per_replica": True}
                fields["volumes"].append(
                    {**claim, **_drop_unset_fields(read_only=mount.read_only, sub_path=mount.sub_path)}
                )
            elif volume is None:
                self._add_warning_or_refusal(where, "the pod has no such volume", refused=True)
            elif volume.empty_dir is not None:
                fields["scratch"].append(self._map_empty_dir(where, volume, mount, path))
            elif volume.persistent_volume_claim is not None:
                claim = {"name": volume.persistent_volume_claim.claim_name, "mount_path": path}
                read_only = mount.read_only or volume.persistent_volume_claim.read_only
                fields["volumes"].append({**claim, **_drop_unset_fields(read_only=read_only, sub_path=mount.sub_path)})
            elif volume.nfs is not None:
                read_only = mount.read_only or volume.nfs.read_only
                share = {"name": make_nfs_volume("", volume.nfs).name, "mount_path": path}
                fields["volumes"].append({**share, **_drop_unset_fields(read_only=read_only, sub_path=mount.sub_path)})
            elif volume.host_path is not None:
                source = posixpath.join(volume.host_path.path, mount.sub_path or "").rstrip("/") or "/"
                fields["binds"].append(
                    {"host_path": source, "mount_path": path, **_drop_unset_fields(read_only=mount.read_only)}
                )
            else:
                for field, value in self._map_file_mounts(where, volume, mount, path):
                    fields[field].append(value)
        for field in ("secrets", "configs"):
            # If several sources have the same path, the last one wins.
            fields[field] = list({each["target"]: each for each in fields[field]}.values())
        return fields

    def _map_file_mounts(
        self, place: str, volume: PodVolume, mount: Mount, path: str
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the (field, value) pairs that mount a configMap, secret or projected volume at `path`."""
        files = list(self._list_files(place, volume))
        if not files and not _has_file_source(volume):
            self._add_warning_or_refusal(
                place, "expected a configMap, secret, emptyDir, hostPath, nfs or claim", refused=True
            )
        part = posixpath.normpath(mount.sub_path or ".")
        empty, is_file = [], False
        for field, content, name, mode in files:
            self._allowance.spend(size=len(path) + len(name), values=4)
            relative = posixpath.relpath(f"/{name}", f"/{part}")
            if relative.split("/")[0] == "..":
                continue
            is_file |= relative == "."
            if not content.is_unset:
                target = path if relative == "." else posixpath.join(path, relative)
                yield field, {"name": content.name, "target": target, **self._map_file_mode_and_group(mode)}
            elif relative == ".":
                self._add_warning_or_refusal(place, f"without the empty file {name}")
            else:
                empty.append(relative)
        if not is_file and (empty or part == "." or any(name.startswith(f"{part}/") for _, _, name, _ in files)):
            yield "data_directories", {"mount_path": path, "empty": empty}

    def _map_file_mode_and_group(self, mode: int | None) -> dict[str, Any]:
        """Return the mode and group of a mounted file. The pod's `fsGroup` may always read it."""
        mode = _DEFAULT_MODE if mode is None else mode & 0o777
        group = (self._pod.security_context or SecurityContext()).fs_group
        if group is None:
            return {"mode": f"0{mode:03o}"}
        # Only a daemon running as root can set the group, so set it only where it affects who may read.
        return {"mode": f"0{mode | 0o440:03o}", **({} if mode & 0o004 else {"gid": group})}

    def _list_files(self, place: str, volume: PodVolume) -> Iterator[tuple[str, DataKeyValue, str, int | None]]:
        """Yield (field, content, relative path, mode) for each file of a configMap, secret or projected volume."""
        sources: list[ConfigMapVolume | SecretVolume | None] = [volume.config_map, volume.secret]
        default = None
        if volume.projected is not None:
            default = volume.projected.default_mode
            sources = [each for source in volume.projected.sources for each in (source.config_map, source.secret)]
        for source in sources:
            if source is None:
                continue
            is_secret = isinstance(source, SecretVolume)
            name = source.secret_name or source.name if isinstance(source, SecretVolume) else source.name
            kind: Kind = "Secret" if is_secret else "ConfigMap"
            keys = self._find_configmap_or_secret_keys(place, kind, name, source.optional)
            field = "secrets" if is_secret else "configs"
            mode = default if source.default_mode is None else source.default_mode
            if source.items is None:
                yield from ((field, content, key, mode) for key, content in keys.items())
                continue
            for item in source.items:
                content = keys.get(item.key)
                if content is not None:
                    yield field, content, item.path, mode if item.mode is None else item.mode
                elif keys and not source.optional:
                    self._add_warning_or_refusal(place, f"{kind} {name!r} has no key {item.key!r}", refused=True)

    def _map_empty_dir(self, where: str, volume: PodVolume, mount: Mount, path: str) -> dict[str, Any]:
        """Translate an emptyDir mount into a scratch mount. Each subPath becomes a separate scratch directory."""
        part = re.sub(r"[^a-z0-9._-]", "-", (mount.sub_path or "").lower()).strip("._-")
        memory = volume.empty_dir is not None and volume.empty_dir.medium == "Memory"
        size = volume.empty_dir.size_limit if memory and volume.empty_dir is not None else None
        name = f"{mount.name}.{part}" if part else mount.name
        limit = None if size is None else int(self._parse_quantity(where, size))
        return {"name": name, "mount_path": path, **_drop_unset_fields(memory=memory, size=limit or None)}

    # -- probes, resources, security

    def _map_probe(self, place: str, container: Container, probe: Probe | None) -> dict[str, Any] | None:
        if probe is None:
            return None
        target = self._map_probe_or_hook_handler(place, container, probe)
        if target is None:
            return None
        if (probe.success_threshold or 1) > 1:
            self._add_warning_or_refusal(f"{place}.successThreshold", "ignored: one success is enough")
        seconds = {"interval": probe.period_seconds or 10, "timeout": probe.timeout_seconds or 1}
        return {
            **target,
            **{name: f"{value}s" for name, value in seconds.items()},
            "retries": probe.failure_threshold or 3,
            "start_period": f"{probe.initial_delay_seconds or 0}s",
        }

    def _map_probe_or_hook_handler(
        self, place: str, container: Container, handler: ProbeOrHookHandler | None
    ) -> dict[str, Any] | None:
        if handler is None:
            return None
        if handler.exec is not None:
            return {"command": handler.exec.command}
        if handler.http_get is not None:
            return {"http": _map_http_get(handler.http_get, container)}
        if handler.tcp_socket is not None:
            return {"tcp": {"port": _resolve_port_number(handler.tcp_socket.port, container)}}
        if handler.grpc is not None:
            return {"grpc": {"port": handler.grpc.port, "service": handler.grpc.service or ""}}
        if handler.sleep is not None:
            return {"command": ["sleep", str(handler.sleep.seconds)]}
        self._add_warning_or_refusal(place, "expected exec, httpGet, tcpSocket or grpc", refused=True)
        return None

    def _map_resources(self, place: str, resources: ResourceRequirements | None) -> dict[str, Any]:
        given = resources or ResourceRequirements()
        fields: dict[str, Any] = {}
        for suffix, amounts in (("", given.requests or {}), ("_limit", given.limits or {})):
            convert: tuple[tuple[str, Callable[[float], float]], ...] = (("cpu", float), ("memory", int))
            for name, kind in convert:
                if name in amounts:
                    fields[name + suffix] = kind(self._parse_quantity(f"{place}.resources", amounts[name]))
            devices = [name for name in amounts if "/" in name and not name.endswith("/gpu")]
            if devices:
                self._add_warning_or_refusal(f"{place}.resources", f"not supported: {', '.join(devices)}", refused=True)
        # Kubernetes uses the limit as the request if no request is given.
        for name in ("cpu", "memory"):
            if name not in fields and f"{name}_limit" in fields:
                fields[name] = fields[f"{name}_limit"]
        return fields

    def _map_gpus(self, place: str, resources: ResourceRequirements) -> dict[str, Any]:
        """Translate GPU resources such as ``nvidia.com/gpu``, whose names are also their CDI device kinds."""
        counts = [
            (name.removesuffix("/gpu"), self._parse_quantity(place, amount))
            for amounts in (resources.requests, resources.limits)
            for name, amount in (amounts or {}).items()
            if name.endswith("/gpu")
        ]
        wanted = {(vendor, count) for vendor, count in counts if count}
        if not wanted:
            return {}
        vendor, count = wanted.pop()
        if wanted or count != int(count):
            message = "expected a whole number of one vendor's GPUs, the same in requests and limits"
            self._add_warning_or_refusal(place, message, refused=True)
            return {}
        return {"gpus": int(count), "gpu_vendor": vendor}

    def _resolve_resource_field_ref(
        self, place: str, resources: ResourceRequirements, reference: ResourceReference
    ) -> str | None:
        """Resolve a `resourceFieldRef`, such as ``limits.cpu`` in cores or ``limits.memory`` in bytes.

        The value is divided by `divisor`, if given, and rounded up.
        """
        kind, _, resource = reference.resource.partition(".")
        limits, requests = resources.limits or {}, resources.requests or {}
        amount = {**limits, **requests}.get(resource, 0) if kind == "requests" else limits.get(resource)
        if amount is None and resource == "cpu":
            return "1"
        if amount is None:
            self._add_warning_or_refusal(place, f"ignored: the container has no {reference.resource}")
            return None
        unit = self._parse_quantity(place, reference.divisor or 1) or 1
        return str(math.ceil(round(self._parse_quantity(place, amount) / unit, 6)))

    def _map_security_context(self, place: str, own: SecurityContext) -> dict[str, Any]:
        of_pod = self._pod.security_context or SecurityContext()
        user = own.run_as_user if own.run_as_user is not None else of_pod.run_as_user
        group = own.run_as_group if own.run_as_group is not None else of_pod.run_as_group
        non_root = own.run_as_non_root if own.run_as_non_root is not None else of_pod.run_as_non_root
        if user is None and group is not None:
            message = "without runAsUser the container runs as root, not as the image's user"
            self._add_warning_or_refusal(f"{place}.runAsGroup", message)
        elif non_root and not user:
            self._add_warning_or_refusal(f"{place}.runAsNonRoot", "not enforced: set runAsUser to a user other than 0")
        capabilities = own.capabilities
        names = str(user) if user is not None else "0" if group is not None else None
        return _drop_unset_fields(
            user=names if group is None else f"{names}:{group}",
            group_add=of_pod.supplemental_groups,
            read_only=own.read_only_root_filesystem,
            privileged=own.privileged,
            security_opt=["no-new-privileges"] if own.allow_privilege_escalation is False else None,
            cap_add=None if capabilities is None else capabilities.add,
            cap_drop=None if capabilities is None else capabilities.drop,
        )


def _drop_unset_fields(**fields: Any) -> dict[str, Any]:
    """Return the fields that are set. 0 counts as set, since it is root's group ID."""
    return {name: value for name, value in fields.items() if value is not False and value not in (None, [], "")}


def _stringify_scalar(value: Any) -> str:
    return "" if value is None else str(value).lower() if isinstance(value, bool) else str(value)


def _translate_node_label(name: str) -> str:
    return {"kubernetes.io/arch": "node.arch", "kubernetes.io/hostname": "node.id"}.get(
        name.removeprefix("beta."), name
    )


def _has_file_source(volume: PodVolume) -> bool:
    own = (volume.config_map, volume.secret)
    return volume.projected is not None or any(source is not None for source in own)


def _resolve_port_number(port: int | str, container: Container) -> int | str:
    """Resolve a named port of `container` to its number. An unknown name is returned unchanged."""
    if isinstance(port, str) and is_unsigned_integer(port):
        return int(port)
    return next((each.container_port for each in container.ports or () if each.name == port), port)


def _map_http_get(get: HttpGet, container: Container) -> dict[str, Any]:
    headers = {header.name: header.value for header in get.http_headers or ()}
    path, port = get.path if get.path.startswith("/") else f"/{get.path}", _resolve_port_number(get.port, container)
    return {
        "path": path,
        "port": port,
        "scheme": get.scheme.lower(),
        **({"headers": headers} if headers else {}),
    }
