"""Translate the apps and jobs of a recovery point into a Docker Compose project. Does no I/O.

The translation starts from the specs rather than the original compose file. The specs include later changes, generated
passwords and image digests, and they also exist for Helm releases and standalone apps.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from itertools import count
from typing import Any

import msgspec
from msgspec import Struct

from consensus.model import secret_references
from consensus.model.app_spec import AppSpec
from consensus.model.image import pinned
from consensus.model.mounts import DataMount, ScratchMount, VolumeMount
from consensus.model.namespace import make_valid_name, strip_namespace
from consensus.model.secret_and_config_mounts import list_secret_and_config_mounts
from consensus.model.side_container import SideContainer
from consensus.model.sizes_and_durations import memory_bytes
from consensus.model.stack_backup_contents import StackContents
from runtime.tasks.container_spec import resolve_command_and_args

Container = AppSpec | SideContainer
Service = dict[str, Any]
VOLUMES = "volumes"
_PROFILE = "manual"
_FIRST_PORT = 8080
_PASSTHROUGH_FIELDS = (
    "working_dir", "user", "read_only", "cap_add", "cap_drop", "privileged", "security_opt", "devices", "ulimits",
    "pids_limit", "cpuset", "oom_score_adj", "stdin_open", "init", "stop_signal", "hostname", "extra_hosts", "dns",
    "dns_search", "dns_opt", "sysctls", "network_mode", "pid", "ipc",
)  # fmt: skip
_TRANSLATED_FIELDS = (
    "name", "namespace", "image", "image_digest", "entrypoint", "command", "args", "env", "env_fields", "resources",
    "volumes", "binds", "scratch", "anonymous_volumes", "secrets", "configs", "group_add", "fs_group", "shm_size",
    "memswap_limit", "health_check", "stop_grace_period", "restart", "depends_on", "ports", "routes", "service",
    "aliases", "networks", "internal", "init_containers", "sidecars", "replicas", "data_directories",
)  # fmt: skip
_CLUSTER_ONLY_FIELDS = (
    "labels", "image_architectures", "resolve_image", "pull_policy", "node_affinity", "tolerations", "spread",
    "service_affinity", "priority_class", "keep_lost", "mode", "drain_timeout", "min_available", "reschedule_after",
    "update_strategy", "rebalance", "autoscale", "image_volumes", "endpoint_mode", "virtual_services", "image_updates",
    "database", "without_copy",
)  # fmt: skip
"""The spec fields that are meaningful only in a cluster, and are dropped.

If a spec sets a field that none of this module's three field lists names, the user is told, so a new field is never
lost silently.
"""
_HOST_ACCESS = ("privileged", "cap_add", "devices", "security_opt", "pid", "ipc")
_FACT = re.compile(r"\$\((\w+)\)")


class ProjectFile(Struct, frozen=True):
    content: bytes
    mode: int = 0o600
    uid: int = 0
    gid: int = 0


class ComposeProject:
    """The compose project for a stack's saved contents. The constructor raises ValueError for invalid values.

    Args:
        filled: the volumes whose files are exported to the folder VOLUMES. All others start empty.
        images: maps each image that only the cluster had to its local tag.

    Attributes:
        document: the contents of the compose file.
        files: the secrets and config files that the project mounts, by relative path.
        sub_paths: the volume subpaths that it mounts, as (volume, path) pairs.
        notes: messages that describe how the project differs from the stack.
    """

    def __init__(self, name: str, contents: StackContents, filled: Collection[str], images: Mapping[str, str]) -> None:
        self.files: dict[str, ProjectFile] = {}
        self.sub_paths: list[tuple[str, str]] = []
        self.notes = [f"Network policy {each} is not exported." for each in contents.policies]
        self.notes += [f"The settings of service {each} are not exported." for each in contents.services]
        self._contents, self._filled, self._images = contents, filled, images
        self._services: dict[str, Service] = {}
        self._volumes: dict[str, Service] = {}
        self._started = {
            app
            for app, spec in contents.apps.items()
            if (spec.replicas or spec.is_global or app in contents.stopped) and app not in contents.finished
        }
        # The upper-case suffix cannot collide with an app's name.
        jobs = {f"{key}-JOB" if key in contents.apps else key: job for key, job in contents.jobs.items()}
        specs = contents.apps | {key: job.task_spec for key, job in jobs.items()}
        self._networks = _make_compose_networks(specs.values())
        taken = {port.host_port for spec in specs.values() for port in spec.ports}
        self._free_ports = (port for port in count(_FIRST_PORT) if port not in taken)
        for key, spec in specs.items():
            self._add_app_or_job_as_service(key, spec.resolve_for_replica(1))
            if key not in self._started:
                schedule = f"; its schedule was {jobs[key].schedule}" if key in jobs and jobs[key].schedule else ""
                self.notes.append(f"{key}: runs only with `docker compose run {key}`{schedule}.")
        document = {"name": name, "services": self._services, "networks": self._networks, "volumes": self._volumes}
        self.document = _escape_dollar_signs(_drop_empty_values(document))

    def _add_app_or_job_as_service(self, name: str, spec: AppSpec) -> None:
        is_started, after = name in self._started, self._translate_dependencies(name, spec)
        joined = spec.networks or [key for key, each in self._networks.items() if each or not spec.internal]
        joined = [] if spec.network_mode else joined
        restart = {"always": "unless-stopped"}.get(spec.restart.policy, spec.restart.policy) if is_started else "no"
        if restart == "on-failure" and spec.restart.max_attempts:
            restart += f":{spec.restart.max_attempts}"

        def add(key: str, container: Container, **more: object) -> None:
            more["profiles"] = [] if is_started else [_PROFILE]
            self._services[key] = self._translate_container(key, name, spec, container) | _drop_empty_values(more)

        for side in spec.init_containers:
            key = f"{name}-INIT-{side.name}"
            add(key, side, depends_on=after, networks=joined, network_mode=spec.network_mode)
            after = {key: {"condition": "service_completed_successfully"}}
        names = {strip_namespace(each) for each in (name, spec.service, *spec.aliases, *spec.ports_by_service) if each}
        suffixes = "", f".{spec.namespace}", f".{spec.namespace}.svc.cluster.local"
        aliases = sorted({each + suffix for each in names for suffix in suffixes} - {name})
        networks = {each: {"aliases": aliases} for each in joined}
        ports = [] if spec.network_mode else self._translate_ports(name, spec)
        add(name, spec, depends_on=after, networks=networks, ports=ports, restart=restart)
        for side in spec.sidecars:
            add(f"{name}-SIDECAR-{side.name}", side, network_mode=f"service:{name}", restart=restart)
        if spec.replicas > 1:
            self.notes.append(f"{name}: runs one replica instead of {spec.replicas}.")

    def _translate_dependencies(self, name: str, spec: AppSpec) -> dict[str, Service]:
        found = {}
        for each in spec.depends_on:
            if (app := each.app.removeprefix(f"{spec.namespace}/")) not in self._started:
                self.notes.append(f"{name}: does not wait for {app}, which the project does not start.")
                continue
            check = self._contents.apps[app].health_check
            condition = {"completed": "completed_successfully"}.get(each.condition, each.condition)
            if condition == "healthy" and (check is None or check.command is None):
                condition = "started"
            found[app] = {"condition": f"service_{condition}"}
        return found

    def _translate_ports(self, name: str, spec: AppSpec) -> list[Service]:
        ports = [
            _make_port_mapping(each.container_port, each.host_port, each.host_address, each.protocol)
            for each in spec.ports
            if each.host_port is not None
        ]
        routed: dict[int, int] = {}
        for route in spec.routes:
            if (port := spec.find_route_port(route)) is None:
                self.notes.append(f"{name}: the redirect of {route.address} is not exported.")
                continue
            # Publish on loopback only, because the route had TLS and may have required a login.
            routed[port] = routed.get(port) or next(self._free_ports)
            url = f"{'https' if route.scheme == 'https' else 'http'}://127.0.0.1:{routed[port]}"
            guard = ", without its access restrictions" if route.is_guarded or route.allow_from else ""
            self.notes.append(f"{name}: {route.address} is at {url}{guard}; the domain needs a reverse proxy.")
        for each in spec.ports:
            if each.service_port not in (None, each.container_port):
                self.notes.append(f"{name}: clients must use port {each.container_port}, not {each.service_port}.")
        return ports + [_make_port_mapping(port, published, "127.0.0.1", "tcp") for port, published in routed.items()]

    def _translate_container(self, name: str, app: str, spec: AppSpec, container: Container) -> Service:
        variables, files = self._translate_secrets_and_configs(name, container)
        known = {"id": app, "name": app, "app": app, "namespace": spec.namespace, "slot": "1"}
        facts = {key: known[fact] for key, fact in container.env_fields.items() if fact in known}

        def expand(text: str) -> str:
            return secret_references.expand_references(
                _FACT.sub(lambda match: facts.get(match[1], match[0]), text), variables
            )

        image = pinned(container.image, container.image_digest)
        service: Service = {"image": self._images.get(image, image)}
        for key, words in zip(("entrypoint", "command"), resolve_command_and_args(container), strict=True):
            if words is not None:
                service[key] = [*map(expand, words)]
        given = _get_non_default_fields(container)
        service |= {key: msgspec.to_builtins(given[key]) for key in _PASSTHROUGH_FIELDS if key in given}
        service |= {key: memory_bytes(given[key]) for key in ("shm_size", "memswap_limit") if key in given}
        lost = sorted(given.keys() - {*_PASSTHROUGH_FIELDS, *_TRANSLATED_FIELDS, *_CLUSTER_ONLY_FIELDS})
        lost += [f"the variable {key}" for key in container.env_fields if key not in facts]
        if (check := container.health_check) is not None and check.command is not None:
            test = ["CMD-SHELL", check.command] if isinstance(check.command, str) else ["CMD", *check.command]
            times_s = {"interval": check.interval_s, "timeout": check.timeout_s, "start_period": check.start_period_s}
            service["healthcheck"] = {"test": [*map(expand, test)], "retries": check.retries}
            service["healthcheck"] |= {key: _format_duration(each) for key, each in times_s.items()}
        elif check is not None:
            service["healthcheck"] = {"disable": True}
            lost += [] if check.disable else ["health_check"]
        mounts = list(self._translate_mounts(app, container))
        service |= _drop_empty_values(
            {
                "pull_policy": "never" if image in self._images else None,
                "environment": facts | {key: expand(text) for key, text in container.env.items()} | variables,
                "volumes": [*mounts, *files],
                "tmpfs": [_format_tmpfs(each) for each in container.scratch if each.memory and each.name is None],
                "group_add": [str(each) for each in (*container.group_add, spec.fs_group) if each is not None],
                "cpus": container.resources.cpu_limit,
                "mem_limit": container.resources.memory_limit_bytes,
                "stop_grace_period": _format_duration(spec.stop_grace_period_s),
            }
        )
        for each in container.data_directories:
            lost += [f"the empty {each.mount_path.rstrip('/')}/{path}" for path in each.empty]
            self.notes.append(
                f"{name}: {each.mount_path} is mounted file by file, so any files that the image has there are visible."
            )
        if lost:
            self.notes.append(f"{name}: not exported: {', '.join(lost)}.")
        access = [key for key in _HOST_ACCESS if key in given] + ["its network"] * (spec.network_mode == "host")
        if access := access + [each["source"] for each in mounts if each.get("source", "").startswith("/")]:
            self.notes.append(f"{name}: gets access to the machine that runs it: {', '.join(access)}.")
        return service

    def _translate_secrets_and_configs(self, name: str, container: Container) -> tuple[dict[str, str], list[Service]]:
        """Return the environment variables and the mounts for a container's secrets and config files."""
        variables, mounts = {}, list[Service]()
        for kind, mount in list_secret_and_config_mounts(container):
            saved = (self._contents.secrets if kind == "secret" else self._contents.configs).get(mount.name)
            if saved is None:
                self.notes.append(f"{name}: {kind} {mount.name} is not in the backup.")
            elif mount.env is not None:
                variables[mount.env] = saved.get_version_value(mount.used_version).decode()
            else:
                path = self._add_mounted_file(f"{kind}s/{name}", mount, saved.get_version_value(mount.used_version))
                mounts.append(_make_bind_mount(f"./{path}", mount.path(kind), read_only=not mount.writable))
        return variables, mounts

    def _add_mounted_file(self, folder: str, mount: DataMount, content: bytes) -> str:
        file = ProjectFile(content, int(mount.mode, 8), mount.uid or 0, mount.gid or 0)
        paths = (f"{folder}/{mount.name}{f'~{number}' if number > 1 else ''}" for number in count(1))
        path = next(each for each in paths if self.files.get(each, file) == file)
        self.files[path] = file
        return path

    def _translate_mounts(self, app: str, container: Container) -> Iterator[Service]:
        slots = self._contents.anonymous_volumes.get(app, {})
        own = container.name if isinstance(container, SideContainer) else ""
        used = {each.path: each.volume for each in (slots[min(slots)].used if slots else ()) if each.container == own}
        named = {each.mount_path: each for each in container.volumes}
        anonymous = {path: VolumeMount(name=volume, mount_path=path) for path, volume in used.items()}
        yield from map(self._translate_volume_mount, (anonymous | named).values())
        yield from ({"type": "volume", "target": path} for path in container.anonymous_volumes if path not in used)
        for bind in container.binds:
            yield _make_bind_mount(bind.host_path, bind.mount_path, read_only=bind.read_only)
        for scratch in container.scratch:
            if scratch.name is not None:
                yield self._mount_empty_volume(f"{app}-SCRATCH-{scratch.name}", scratch.mount_path)
            elif not scratch.memory:
                yield {"type": "volume", "target": scratch.mount_path}

    def _translate_volume_mount(self, mount: VolumeMount) -> Service:
        volume, below = self._contents.volumes.get(mount.name), f"/{mount.sub_path}" if mount.sub_path else ""
        read_only = mount.read_only or (volume is not None and volume.is_read_only)
        if mount.name in self._filled:
            self.sub_paths += [(mount.name, mount.sub_path)] if mount.sub_path else []
            return _make_bind_mount(f"./{VOLUMES}/{mount.name}{below}", mount.mount_path, read_only=read_only)
        if volume is not None and volume.type == "hostpath":
            return _make_bind_mount(f"/{(volume.path or '').strip('/')}{below}", mount.mount_path, read_only=read_only)
        if volume is not None and volume.type == "ephemeral":
            return {"type": "tmpfs", "target": mount.mount_path}
        # Docker cannot mount a subpath of an empty volume, so each subpath becomes its own volume.
        empty = self._mount_empty_volume(make_valid_name(mount.name + below), mount.mount_path)
        return empty | _drop_empty_values({"read_only": read_only})

    def _mount_empty_volume(self, name: str, target: str) -> Service:
        self._volumes[name] = {}
        return {"type": "volume", "source": name, "target": target}


def _make_compose_networks(specs: Collection[AppSpec]) -> dict[str, Service]:
    """Return the compose networks. A network is internal if any internal app joins it.

    Apps that name no network join every network that they are allowed to.
    """
    networks: dict[str, Service] = {}
    for spec in sorted(specs, key=lambda each: each.internal):
        for name in spec.networks or ["INTERNAL" if spec.internal else "default"]:
            networks[name] = {"internal": True} if spec.internal else {}
    return networks


def _get_non_default_fields(container: Container) -> dict[str, Any]:
    """Return the fields that differ from their defaults."""
    default = type(container)(name="", image="")
    return {key: value for key, value in msgspec.structs.asdict(container).items() if value != getattr(default, key)}


def _make_bind_mount(source: str, target: str, *, read_only: bool) -> Service:
    return _drop_empty_values({"type": "bind", "source": source, "target": target, "read_only": read_only})


def _make_port_mapping(target: int, published: int, address: str | None, protocol: str) -> Service:
    return _drop_empty_values({"target": target, "published": str(published), "host_ip": address, "protocol": protocol})


def _format_tmpfs(mount: ScratchMount) -> str:
    size = None if mount.size is None else memory_bytes(mount.size)
    options = _drop_empty_values({"size": size, "mode": mount.mode or "1777", "uid": mount.uid, "gid": mount.gid})
    return (
        f"{mount.mount_path}:{'exec,' * mount.executable}{','.join(f'{key}={each}' for key, each in options.items())}"
    )


def _format_duration(seconds: float) -> str:
    return f"{seconds:.3f}".rstrip("0").removesuffix(".") + "s"


def _drop_empty_values(values: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if value}


def _escape_dollar_signs(value: Any) -> Any:
    """Recursively escape ``$``, because Compose would replace ``$NAME`` with a variable from the user's shell."""
    if isinstance(value, dict):
        return {key: _escape_dollar_signs(each) for key, each in value.items()}
    if isinstance(value, list):
        return [*map(_escape_dollar_signs, value)]
    return value.replace("$", "$$") if isinstance(value, str) else value
