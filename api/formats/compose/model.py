"""Structs for the output of ``docker compose config --format json``, limited to what Hivemind supports."""

from typing import Any

from msgspec import Struct, field

from api.deploy_engine.model.desired_state import ComposeContent, Texts
from api.formats.compose.mounts.facts import MOUNTS_KEY, ProjectMount
from consensus.model.mounts import DataDirectory


class ComposePort(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    target: int
    published: str | None = None
    host_ip: str | None = None
    protocol: str = "tcp"
    mode: str = "ingress"
    name: str | None = None
    app_protocol: str | None = None


class ComposeTmpfs(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    size: str | int | None = None
    mode: int | None = None


class ComposeVolumeOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    nocopy: bool = False
    subpath: str | None = None
    labels: Texts = field(default_factory=dict)


class ComposeMount(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    type: str = "volume"
    source: str | None = None
    target: str
    read_only: bool = False
    consistency: str | None = None
    bind: dict[str, Any] = field(default_factory=dict)
    volume: ComposeVolumeOptions = ComposeVolumeOptions()
    tmpfs: ComposeTmpfs = ComposeTmpfs()


class ComposeFileMount(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A secret or config mounted in a container. `writable` is set for a project file mounted without `ro`."""

    source: str
    target: str | None = None
    uid: str | None = None
    gid: str | None = None
    mode: str | int | None = None
    writable: bool = field(default=False, name="x-writable")


class ComposeDependency(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    condition: str = "service_started"
    restart: bool = False
    required: bool = True


class ComposeHealthcheck(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    test: list[str] | None = None
    interval: str | None = None
    timeout: str | None = None
    start_period: str | None = None
    start_interval: str | None = None
    retries: int | None = None
    disable: bool = False


class ComposeDevice(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    source: str
    target: str | None = None
    permissions: str = "rwm"


class ComposeLogging(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    driver: str | None = None
    options: Texts = field(default_factory=dict)


class ComposeUlimit(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    soft: int
    hard: int


class ComposeHook(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    command: list[str]
    user: str | None = None
    privileged: bool = False
    working_dir: str | None = None
    environment: Texts = field(default_factory=dict)


class ComposeResources(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    cpus: float | None = None
    memory: str | int | None = None
    pids: int | None = None
    devices: list[Any] = []
    generic_resources: list[Any] = []


class ComposeReservedResources(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    limits: ComposeResources = ComposeResources()
    reservations: ComposeResources = ComposeResources()


class ComposeRestartPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    condition: str = "any"
    delay: str | None = None
    max_attempts: int | None = None
    window: str | None = None


class ComposeUpdate(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    parallelism: int | None = None
    delay: str | None = None
    failure_action: str | None = None
    monitor: str | None = None
    max_failure_ratio: float | None = None
    order: str | None = None


class ComposePlacement(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    constraints: list[str] = []
    preferences: list[dict[str, str]] = []
    max_replicas_per_node: int | None = None


class ComposeDeploy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    mode: str = "replicated"
    replicas: int | None = None
    labels: Texts = field(default_factory=dict)
    endpoint_mode: str | None = None
    resources: ComposeReservedResources = ComposeReservedResources()
    restart_policy: ComposeRestartPolicy | None = None
    update_config: ComposeUpdate | None = None
    rollback_config: ComposeUpdate | None = None
    placement: ComposePlacement = ComposePlacement()


class ComposeServiceNetwork(Struct, frozen=True, kw_only=True):
    """A service's options for one network. Hivemind supports only `aliases`."""

    aliases: list[str] = []
    ipv4_address: str | None = None
    ipv6_address: str | None = None
    link_local_ips: list[str] = []
    mac_address: str | None = None
    interface_name: Any = None
    driver_opts: Any = None
    priority: Any = None
    gw_priority: Any = None


class ComposeService(Struct, frozen=True, kw_only=True):
    """A compose service, without the keys that Hivemind does not support."""

    image: str | None = None
    entrypoint: list[str] | None = None
    command: list[str] | None = None
    environment: Texts = field(default_factory=dict)
    labels: Texts = field(default_factory=dict)
    ports: list[ComposePort] = []
    expose: list[str] = []
    volumes: list[ComposeMount] = []
    tmpfs: list[str] = []
    secrets: list[ComposeFileMount] = []
    configs: list[ComposeFileMount] = []
    data_directories: list[DataDirectory] = field(default_factory=list, name="x-directories")
    depends_on: dict[str, ComposeDependency] = field(default_factory=dict)
    healthcheck: ComposeHealthcheck | None = None
    deploy: ComposeDeploy = ComposeDeploy()
    scale: int | None = None
    restart: str | None = None
    cpus: float | None = None
    mem_limit: str | int | None = None
    mem_reservation: str | int | None = None
    pids_limit: int | None = None
    user: str | None = None
    group_add: list[str] = []
    working_dir: str | None = None
    hostname: str | None = None
    container_name: str | None = None
    links: list[str] = []
    networks: dict[str, ComposeServiceNetwork | None] | list[str] = field(default_factory=dict)
    read_only: bool = False
    privileged: bool = False
    init: bool = False
    cap_add: list[str] = []
    cap_drop: list[str] = []
    security_opt: list[str] = []
    devices: list[ComposeDevice] = []
    gpus: str | int | list[Any] = []
    sysctls: Texts = field(default_factory=dict)
    ulimits: dict[str, int | ComposeUlimit] = field(default_factory=dict)
    shm_size: str | int | None = None
    memswap_limit: str | int | None = None
    cpuset: str | None = None
    oom_score_adj: int | None = None
    stdin_open: bool = False
    tty: bool = False
    extra_hosts: list[str] = []
    dns: list[str] = []
    dns_search: list[str] = []
    dns_opt: list[str] = []
    logging: ComposeLogging | None = None
    network_mode: str | None = None
    pid: str | None = None
    ipc: str | None = None
    pull_policy: str | None = None
    stop_signal: str | None = None
    stop_grace_period: str | None = None
    post_start: list[ComposeHook] = []
    pre_stop: list[ComposeHook] = []


class ComposeNetwork(Struct, frozen=True, kw_only=True):
    """A compose network. `driver` and the fields after it are ignored, and only cause warnings."""

    name: str | None = None
    external: bool = False
    internal: bool = False
    driver: str | None = None
    driver_opts: Any = None
    ipam: Any = None
    labels: Any = None
    enable_ipv4: Any = None
    enable_ipv6: Any = None


class ComposeVolume(Struct, frozen=True, kw_only=True):
    name: str | None = None
    external: bool = False
    driver: str | None = None
    driver_opts: Texts = field(default_factory=dict)
    labels: Texts = field(default_factory=dict)
    extension: dict[str, Any] | None = field(default=None, name="x-hivemind")


class ComposeProject(Struct, frozen=True, kw_only=True):
    """A compose project.

    Attributes:
        inactive: the services whose profiles are not enabled. A deploy leaves them unchanged.
        inactive_mounts: the container paths of each inactive service's writable mounts.
        unselected: for each inactive service that `--only` excludes, the compose keys (such as ports and Traefik
            labels) that other services' routes depend on.
        mounts: the bind mounts as the files have them, each with its home. None if the client only sent volume names.
    """

    services: dict[str, dict[str, Any]]
    name: str | None = None
    volumes: dict[str, ComposeVolume | None] = field(default_factory=dict)
    networks: dict[str, ComposeNetwork | None] = field(default_factory=dict)
    secrets: dict[str, ComposeContent] = field(default_factory=dict)
    configs: dict[str, ComposeContent] = field(default_factory=dict)
    inactive: list[str] = field(default_factory=list, name="x-hivemind-inactive")
    inactive_mounts: dict[str, list[str]] = field(default_factory=dict, name="x-hivemind-inactive-mounts")
    unselected: dict[str, dict[str, Any]] = field(default_factory=dict, name="x-hivemind-unselected")
    mounts: list[ProjectMount] | None = field(default=None, name=MOUNTS_KEY)
    extension: dict[str, Any] | None = field(default=None, name="x-hivemind")
