"""Translates a task and its app or job spec into the container engine's spec. Does no I/O."""

import re
from collections.abc import Callable, Mapping
from typing import cast

import msgspec
from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings, ReplicaFact, Ulimit
from consensus.model.container_value_parsers import (
    get_sysctl_namespace,
    normalize_capability,
    parse_device,
    parse_security_option,
)
from consensus.model.devices import DeviceAllocation, is_cdi_name
from consensus.model.image import pinned
from consensus.model.namespace import strip_namespace
from consensus.model.side_container import SideContainer
from consensus.model.sizes_and_durations import memory_bytes
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from runtime import labels
from runtime.engine.base import (
    CONTAINER_MODE_PREFIX,
    ContainerPort,
    ContainerSpec,
    ImageHealthCheck,
    ImageRef,
    LogRotation,
    Mount,
    PortProtocol,
)
from runtime.engine.errors import InvalidSpec
from runtime.health.inferred_ports import list_awaited_image_ports
from runtime.network.overlay.attachment import NetworkAttachment
from runtime.volumes.mounting.engine_mounts import build_engine_mounts

MARKER_DIRECTORY = "/.hivemind-database"
"""The directory that only the containers of managed databases have. `runtime.databases.config_files` explains why."""
_REFERENCE = re.compile(r"\$\(([A-Za-z_][A-Za-z0-9_]*)\)")
_NO_SEARCH, _EDNS0 = ".", "edns0"


class ReplicaSettings(Struct, frozen=True, kw_only=True):
    """The settings that all containers of one task share.

    Attributes:
        spec: the spec of the task's app, or `JobSpec.task_spec`.
        node_address: the address at which other nodes reach this node.
        address: the replica's own IP address. None while none of its containers is running.
        attachment: the overlay network's configuration, or None for the engine's default network.
        find_volume: looks up a volume of the cluster by name.
        engine_names: the engine's names for the volumes that the container mounts.
        service_links: the Kubernetes-style environment variables from `service_links`. The spec's variables override
            them.
        holding: the GPUs and CDI devices allocated to the replica.
        hostname: the hostname inherited from the replica's predecessors; see `find_stable_hostname`.
    """

    task: Task
    spec: AppSpec
    cluster_id: str
    node_id: str
    node_address: str = ""
    address: str | None = None
    attachment: NetworkAttachment | None = None
    find_volume: Callable[[str], Volume | None] = lambda name: None
    engine_names: Mapping[str, str] = {}
    service_links: Mapping[str, str] = {}
    holding: DeviceAllocation | None = None
    hostname: str | None = None


def container_spec(
    replica: ReplicaSettings, container: AppSpec | SideContainer, *, image: ImageRef | None = None, joins: str = ""
) -> ContainerSpec:
    """Build the spec for one container of `replica`. Pass the replica's own spec as `container` for the main one.

    Hivemind's labels override user labels with the same name. If the container has no health check of its own, the
    check of `image` is stored in a label, where `image_check` finds it. Jobs are not probed.

    Args:
        joins: the engine id of the container whose network namespace the new one shares, including its ports, hostnames
            and resolvers.

    Raises:
        InvalidSpec: a variable needs the replica's address, which is not known yet.
    """
    task, spec = replica.task, replica.spec
    check = None if image is None or container.health_check is not None or task.run else image.health_check
    facts = {**replica.service_links, **_resolve_env_fields(replica, container)}
    command, args = resolve_command_and_args(container)
    is_replica = container is spec and not task.run
    image_ports = list_awaited_image_ports(image, command, args) if image is not None and is_replica else ()
    resources = container.resources
    name = labels.container_name(task.id)
    own = ContainerSpec(
        name=name if container is spec else f"{name}.{container.name}",
        image=pinned(container.image, container.image_digest),
        command=_expand_references_in_args(command, facts),
        args=_expand_references_in_args(args, facts),
        env={
            **_make_job_env(task),
            **facts,
            **{name: _expand_variable_references(text, facts) for name, text in container.env.items()},
        },
        labels={
            # Users must not set this label, because the node reads the file that it names.
            **{name: text for name, text in spec.labels.items() if name != labels.SECRET_VARIABLES},
            **labels.make_node_ownership_labels(replica.cluster_id, replica.node_id),
            labels.APP: task.app,
            labels.TASK: task.id,
            **({} if check is None else {labels.IMAGE_CHECK: msgspec.json.encode(check).decode()}),
            **({labels.IMAGE_PORTS: ",".join(map(str, image_ports))} if image_ports else {}),
        },
        cpu_cores=resources.cpu or None,
        cpu_limit_cores=resources.cpu_limit,
        memory_bytes=resources.memory_bytes or None,
        memory_limit_bytes=resources.memory_limit_bytes,
        pids_limit=container.pids_limit,
        mounts=build_engine_mounts(
            container,
            labels.get_parent_task_id(task.id),
            find_volume=replica.find_volume,
            engine_name=lambda name: replica.engine_names.get(name, ""),
            name="" if container is spec else container.name,
        ),
        sysctls={
            name: value
            for name, value in spec.sysctls.items()
            if not (joins and get_sysctl_namespace(name) == "network")
        },
        pid=spec.pid,
        ipc=spec.ipc,
        user=container.user,
        group_add=tuple(map(str, (*container.group_add, *(() if spec.fs_group is None else (spec.fs_group,))))),
        workdir=container.working_dir,
        read_only=container.read_only,
        cap_add=tuple(map(normalize_capability, container.cap_add)),
        cap_drop=tuple(map(normalize_capability, container.cap_drop)),
        privileged=container.privileged,
        security_opt=tuple("=".join(parse_security_option(text)) for text in container.security_opt),
        devices=tuple(parse_device(text) for text in container.devices if not is_cdi_name(text)),
        cdi_devices=_find_cdi_devices(replica, container),
        ulimits={
            name: value if isinstance(value, Ulimit) else Ulimit(value, value)
            for name, value in container.ulimits.items()
        },
        shm_size_bytes=None if container.shm_size is None else memory_bytes(container.shm_size),
        memswap_bytes=None if container.memswap_limit is None else memory_bytes(container.memswap_limit),
        cpuset=container.cpuset,
        oom_score_adj=container.oom_score_adj,
        stdin_open=container.stdin_open,
        init=container.init,
        stop_signal=container.stop_signal,
        stop_grace_s=spec.stop_grace_period_s,
        log_rotation=LogRotation(
            max_bytes=memory_bytes(container.logging.max_size), max_files=container.logging.max_files
        ),
    )
    if container is spec:
        own = msgspec.structs.replace(own, ports=_make_container_ports(spec))
        if spec.database is not None:
            switch = Mount(kind="tmpfs", source="", target=MARKER_DIRECTORY, size_bytes=4096, mode=0o555)
            own = msgspec.structs.replace(own, mounts=(*own.mounts, switch))
    return (
        msgspec.structs.replace(own, network=f"{CONTAINER_MODE_PREFIX}{joins}")
        if joins
        else _add_network_settings(own, replica)
    )


def _find_cdi_devices(replica: ReplicaSettings, container: AppSpec | SideContainer) -> tuple[str, ...]:
    """Return the names of the CDI devices allocated to the container. Raises `InvalidSpec` if they are missing."""
    if not (container.gpus or any(map(is_cdi_name, container.devices))):
        return ()
    if replica.holding is None:
        raise InvalidSpec(f"the replica was assigned no devices on node {replica.node_id}")
    return replica.holding.names["" if container is replica.spec else container.name]


def resolve_command_and_args(
    container: WorkloadSpec | SideContainer,
) -> tuple[tuple[str, ...] | None, tuple[str, ...] | None]:
    """Return the engine's `command` and `args`, which replace the image's entrypoint and command.

    Without `entrypoint`, the container's `command` replaces the image's entrypoint, as in Kubernetes. With it,
    `command` replaces the image's command, as in Docker, and `args` follow it.
    """
    command = None if container.command is None else tuple(container.command)
    args = None if container.args is None else tuple(container.args)
    if container.entrypoint is None:
        return command, args
    return tuple(container.entrypoint), None if command is args is None else (*(command or ()), *(args or ()))


def _make_container_ports(spec: AppSpec) -> tuple[ContainerPort, ...]:
    return tuple(
        ContainerPort(
            container_port=port.container_port, protocol=cast(PortProtocol, port.protocol), host_port=port.host_port
        )
        for port in spec.ports
    )


def _add_network_settings(container: ContainerSpec, replica: ReplicaSettings) -> ContainerSpec:
    """Return `container` with its replica's network, DNS and hostname settings."""
    spec, attachment = replica.spec, replica.attachment
    resolvers = () if attachment is None or spec.network_mode == "none" else attachment.resolvers
    search, options = tuple(spec.dns_search), tuple(spec.dns_opt)
    if resolvers and not spec.dns:
        # Hivemind's resolvers apply the machine's search domains. If the container applied them, its C library might
        # try them before the cluster's own names. The machine's options are not copied either: with `ndots`, Docker's
        # own resolver would return an empty response for names without a dot.
        search, options = search or (_NO_SEARCH,), (_EDNS0, *options)
    return msgspec.structs.replace(
        container,
        network=spec.network_mode or (None if attachment is None else attachment.network),
        dns=tuple(spec.dns) or resolvers,
        dns_search=search,
        dns_opt=options,
        extra_hosts=spec.extra_hosts,
        hostname=spec.hostname or spec.get_stable_hostname(replica.task.slot) or replica.hostname,
    )


def read_image_ports(container_labels: Mapping[str, str]) -> frozenset[int]:
    """Return the image's ports that `container_spec` stored in the labels."""
    return frozenset(map(int, re.findall(r"\b[0-9]{1,5}\b", container_labels.get(labels.IMAGE_PORTS, ""))))


def image_check(container_labels: Mapping[str, str]) -> ImageHealthCheck | None:
    """Return the image's health check that `container_spec` stored in the labels, or None."""
    written = container_labels.get(labels.IMAGE_CHECK)
    try:
        return None if written is None else msgspec.json.decode(written, type=ImageHealthCheck)
    except msgspec.DecodeError:
        return None  # The user set a label of this name.


def _make_job_env(task: Task) -> dict[str, str]:
    """Return the environment variables of a job task: the id of its run, and its zero-based index in the run."""
    return {"HIVEMIND_RUN": task.run, "HIVEMIND_RUN_INDEX": str(task.slot - 1)} if task.run else {}


def _expand_references_in_args(words: tuple[str, ...] | None, facts: Mapping[str, str]) -> tuple[str, ...] | None:
    return None if words is None else tuple(_expand_variable_references(word, facts) for word in words)


def _expand_variable_references(text: str, facts: Mapping[str, str]) -> str:
    """Expand ``$(NAME)`` references in `text` from `facts`. Unknown names stay, because a shell may execute them."""
    return _REFERENCE.sub(lambda match: facts.get(match[1], match[0]), text) if facts else text


def _resolve_env_fields(replica: ReplicaSettings, container: ContainerSettings) -> dict[str, str]:
    """Return the environment variables that `env_fields` requests, such as the replica's address or slot.

    Raises `InvalidSpec` if a value is not known yet.
    """
    if not container.env_fields:
        return {}
    task, spec = replica.task, replica.spec
    address = replica.node_address if spec.network_mode == "host" else replica.address
    facts: dict[ReplicaFact, str | None] = {
        "id": task.id,
        "name": spec.get_stable_hostname(task.slot) or task.name,
        "app": strip_namespace(spec.name),
        "namespace": spec.namespace,
        "slot": str(task.slot),
        "address": address,
        "node": replica.node_id,
        "node_address": replica.node_address,
    }
    env = {}
    for name, fact in container.env_fields.items():
        value = facts[fact]
        if value is None:
            raise InvalidSpec(f"env_fields.{name}: the replica's {fact} is not known before it runs")
        env[name] = value
    return env
