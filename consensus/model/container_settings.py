"""The settings available for every container of a replica.

Where compose files have the same setting, the name and meaning are the same.
"""

from collections.abc import Collection, Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.container_resources import Resources
from consensus.model.container_value_parsers import (
    list_item_parse_problems,
    normalize_capability,
    parse_device,
    parse_security_option,
    user,
    validate_group,
    validate_ulimit_name,
)
from consensus.model.devices import GpuCount, Vendor, is_cdi_name
from consensus.model.health_check import HealthCheck, LifecycleAction
from consensus.model.image_and_env_validation import env_problems
from consensus.model.mounts import AbsolutePath, BindMount, DataDirectory, DataMount, Id, ScratchMount
from consensus.model.sizes_and_durations import Memory, catch_parse_problems, memory_bytes

ReplicaFact = Literal["id", "name", "app", "namespace", "slot", "address", "node", "node_address"]


class Ulimit(Struct, frozen=True, forbid_unknown_fields=True):
    """A resource limit of the container's processes.

    Attributes:
        soft, hard: the limits. -1 is unlimited.
    """

    soft: Annotated[int, Meta(ge=-1)]
    hard: Annotated[int, Meta(ge=-1)]


class LogRotation(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The rotation of the engine's log files.

    Attributes:
        max_size: the size of a file, such as ``10Mi``.
        max_files: including the current one.
    """

    max_size: Memory = "10Mi"
    max_files: Annotated[int, Meta(ge=1, le=1000)] = 3


_MAX_ULIMIT = 2**63 - 1
CHECKS = ("health_check", "startup_check", "readiness_check", "post_start", "pre_stop")
"""The names of the fields that hold health checks and lifecycle actions."""


class ContainerSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The settings of one container, except for its program, resources and volumes.

    Attributes:
        entrypoint: replaces the image's entrypoint. `command` then replaces the image's command, as in Docker.
        working_dir: the working directory.
        user: a name or ID, optionally with a group: ``999:999``.
        group_add: supplementary groups.
        read_only: makes the root file system read-only.
        cap_add, cap_drop: capabilities to add or drop, such as ``NET_ADMIN`` or ``ALL``.
        privileged: grants full access to the node.
        security_opt: ``no-new-privileges``, ``seccomp=unconfined``, ``apparmor=PROFILE`` or ``label=…``.
        devices: host devices, such as ``/dev/fuse`` or ``/dev/ttyUSB0:/dev/modem:rw``, or CDI names, such as
            ``nvidia.com/gpu=0``, which are exclusive unless they end in ``=all``.
        gpus: the number of dedicated GPUs, or ``all`` to share the node's GPUs.
        gpu_vendor: the required vendor of `gpus`, such as ``nvidia.com``.
        ulimits: resource limits by name, such as ``nofile``. A number sets both limits; -1 is unlimited.
        pids_limit: the maximum number of processes.
        shm_size: the size of ``/dev/shm``.
        memswap_limit: memory and swap together. By default, a container with a memory limit does not swap.
        cpuset: the allowed CPUs, such as ``0-3`` or ``0,2``.
        oom_score_adj: from -1000 to 1000; higher values are killed first when memory runs out.
        stdin_open: keeps stdin open, so that a shell does not exit.
        init: runs an init process that reaps zombies and forwards signals.
        logging: log rotation.
        pull_policy: when a node pulls the image; ``always`` means before each new container.
        env_fields: variables with replica metadata, as in ``{"POD_IP": "address"}``, also expanded as ``$(POD_IP)`` in
            `env`, `command` and `args`. ``slot`` is the replica's number, from 1.
        binds: host paths.
        scratch: empty directories.
        anonymous_volumes: paths at which each replica gets its own volume, initialised from the image and passed to its
            successors. A job's is deleted with the attempt.
        secrets, configs: secrets and config files, as files or variables.
        data_directories: directories in which `secrets` and `configs` hide the image's files.
        startup_check: delays the other checks until it passes. Too many failures restart the container.
        readiness_check: while it fails, the container gets no requests. `health_check` then controls only restarts.
        post_start: runs after each start, before the container gets requests. If it fails, the container is stopped and
            the restart policy applies.
        pre_stop: runs before the stop signal, within `stop_grace_period`.
    """

    entrypoint: list[str] | None = None
    working_dir: AbsolutePath | None = None
    user: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    group_add: list[Id | str] = field(default_factory=list)
    read_only: bool = False
    cap_add: list[str] = field(default_factory=list)
    cap_drop: list[str] = field(default_factory=list)
    privileged: bool = False
    security_opt: list[str] = field(default_factory=list)
    devices: list[str] = field(default_factory=list)
    ulimits: dict[str, int | Ulimit] = field(default_factory=dict)
    pids_limit: Annotated[int, Meta(ge=1)] | None = None
    shm_size: Memory | None = None
    memswap_limit: Memory | None = None
    cpuset: Annotated[str, Meta(pattern=r"^\d+(-\d+)?(,\d+(-\d+)?)*$", max_length=256)] | None = None
    oom_score_adj: Annotated[int, Meta(ge=-1000, le=1000)] | None = None
    stdin_open: bool = False
    init: bool = False
    logging: LogRotation = LogRotation()
    pull_policy: Literal["missing", "always", "never"] = "missing"
    env_fields: dict[str, ReplicaFact] = field(default_factory=dict)
    binds: list[BindMount] = field(default_factory=list)
    scratch: list[ScratchMount] = field(default_factory=list)
    secrets: list[DataMount] = field(default_factory=list)
    configs: list[DataMount] = field(default_factory=list)
    startup_check: HealthCheck | None = None
    readiness_check: HealthCheck | None = None
    post_start: LifecycleAction | None = None
    pre_stop: LifecycleAction | None = None
    anonymous_volumes: list[AbsolutePath] = field(default_factory=list)
    data_directories: list[DataDirectory] = field(default_factory=list)
    gpus: GpuCount | None = None
    gpu_vendor: Vendor | None = None

    @property
    def has_secret_or_config_mounts(self) -> bool:
        """Whether the node must write secrets, configs or their directories for the container."""
        return bool(self.secrets or self.configs or self.data_directories)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field path, message)."""
        for name, parse in (
            ("group_add", validate_group),
            ("cap_add", normalize_capability),
            ("cap_drop", normalize_capability),
            ("security_opt", parse_security_option),
            ("devices", _check_device),
        ):
            yield from list_item_parse_problems(name, parse, getattr(self, name))
        if self.gpu_vendor is not None and self.gpus is None:
            yield "gpu_vendor", "expected none without `gpus`"
        if self.user is not None:
            yield from catch_parse_problems("user", user, self.user)
        if "\0" in (self.working_dir or ""):
            yield "working_dir", f"expected a path without zero bytes, got {self.working_dir!r}"
        for name, value in self.ulimits.items():
            yield from catch_parse_problems("ulimits", validate_ulimit_name, name)
            numbers = (value,) if isinstance(value, int) else (value.soft, value.hard)
            if max(numbers) > _MAX_ULIMIT:
                yield f"ulimits.{name}", f"expected {_MAX_ULIMIT} at most, or -1 for unlimited"
            elif isinstance(value, int) and value < -1:
                yield f"ulimits.{name}", f"expected a number, or -1 for unlimited, got {value}"
            elif isinstance(value, Ulimit) and _soft_exceeds_hard(value.soft, value.hard):
                yield f"ulimits.{name}.soft", f"expected at most the hard limit {value.hard}, got {value.soft}"
        if self.shm_size is not None:
            yield from _size_problems("shm_size", self.shm_size)
        if self.memswap_limit is not None:
            yield from self._swap_problems(self.memswap_limit)
        yield from _size_problems("logging.max_size", self.logging.max_size)
        yield from env_problems("env_fields", self.env_fields)

    def _swap_problems(self, size: Memory) -> Iterator[tuple[str, str]]:
        problems = list(_size_problems("memswap_limit", size))
        yield from problems
        limit = getattr(self, "resources", Resources()).memory_limit
        if not problems and (limit is None or memory_bytes(size) < memory_bytes(limit)):
            yield "memswap_limit", "expected at least `resources.memory_limit`, which must be set, too"

    def health_check_problems(
        self, *, has_tcp_port: bool, port_names: Collection[str] = ()
    ) -> Iterator[tuple[str, str]]:
        """Yield the errors in the health checks and lifecycle actions, as (field path, message).

        If `has_tcp_port` is true, probes may omit their port. `port_names` lists the port names that probes may use.
        """
        for name in CHECKS:
            given: HealthCheck | LifecycleAction | None = getattr(self, name, None)
            if given is None:
                continue
            if isinstance(given, HealthCheck) and given.disable and name != "health_check":
                yield f"{name}.disable", f"expected false: without `{name}`, there is none"
                continue
            for path, text in given.problems(has_tcp_port=has_tcp_port):
                yield f"{name}.{path}".rstrip("."), text
            for kind in ("http", "tcp"):
                port = getattr(getattr(given, kind, None), "port", None)
                if isinstance(port, str) and port not in port_names:
                    names = f" or one of {', '.join(port_names)}" if port_names else ""
                    yield f"{name}.{kind}.port", f"expected a number{names}, got {port!r}"


def _check_device(text: str) -> None:
    """Raise ValueError unless `text` is a host device mapping or a CDI device name."""
    if is_cdi_name(text):
        return
    if "=" in text and not text.startswith("/"):
        raise ValueError(f"expected a CDI name such as nvidia.com/gpu=0, got {text!r}")
    parse_device(text)


def _soft_exceeds_hard(soft: int, hard: int) -> bool:
    """Return whether the soft limit exceeds the hard limit, where -1 means unlimited."""
    return hard != -1 and (soft == -1 or soft > hard)


def _size_problems(path: str, value: Memory) -> Iterator[tuple[str, str]]:
    try:
        if memory_bytes(value) == 0:
            yield path, "expected more than 0"
    except ValueError as error:
        yield path, str(error)
