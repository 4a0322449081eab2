"""API views of containers. Each container in the API corresponds to a task in the Raft state."""

from msgspec import Struct
from msgspec.structs import replace

from api.views.container_findings import FindingView, list_finding_views
from api.views.port_wait_message import describe_port_open_deadline
from api.views.struct_fields import extract_struct_fields
from consensus.encoding.timestamp import format_utc
from consensus.model.app_spec import AppSpec, Port
from consensus.model.container_resources import Resources
from consensus.model.image import known_digest
from consensus.model.namespace import strip_namespace
from consensus.model.node import ConditionKind, NodeStatus
from consensus.model.published_port import PublishMode
from consensus.model.side_container import SideContainer
from consensus.model.sizes_and_durations import Memory
from consensus.model.task import DesiredState, Task, TaskState, TaskStatus
from consensus.model.volume_group import PolicyRequest
from consensus.queries.nodes.stranded_tasks import explain_stranded_task
from consensus.store.state import State


class PortView(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A port of a container.

    Attributes:
        node_port: the port on which the container is reachable at its `ip_address`; null until the container runs.
    """

    container_port: int
    host_port: int | None
    protocol: str
    node_port: int | None
    name: str | None = None
    service: str | None = None
    service_port: int | None = None
    host_address: str | None = None
    mode: PublishMode = "ingress"


class MountView(Struct, frozen=True, omit_defaults=True):
    """A volume mount of a container."""

    name: str
    mount_path: str
    read_only: bool
    shared: bool | None = None
    sub_path: str | None = None
    per_replica: bool = False
    policy: PolicyRequest | None = None


class ResourcesView(Struct, frozen=True):
    cpu: float
    memory: Memory
    cpu_limit: float | None
    memory_limit: Memory | None


class HealthView(Struct, frozen=True):
    """The health of a container.

    Attributes:
        status: `none` for a running container without a health check.
    """

    status: str
    last_check: str | None = None


class ReplicaContainer(Struct, frozen=True, kw_only=True):
    """One of the containers of a replica.

    Attributes:
        name: the container's name. The main container is named after its app or job.
        role: `init`, `main` or `sidecar`.
    """

    name: str
    role: str
    image: str
    image_digest: str | None
    status: str
    health: str
    restart_count: int
    message: str
    findings: list[FindingView] = []
    exit_code: int | None
    started_at: str | None
    finished_at: str | None


class ContainerItem(Struct, frozen=True, kw_only=True):
    """A container that is a replica of an app, or part of a job run.

    Attributes:
        revision: the revision in the app's history that it runs. Null for jobs, and until that revision is in the
            history.
        standby: whether it belongs to the idle set of a blue-green deployment, which gets no requests.
        retired: whether it is being removed.
        message: a human-readable reason for its state.
        findings: machine-readable diagnoses of the main container, from its node.
        unexpected_restarts: the number of restarts since the container last exited cleanly (code 0 after a stable run).
            The restart that followed the clean exit is not counted.
    """

    id: str
    name: str
    app: str
    namespace: str
    image: str
    image_digest: str | None
    revision: int | None
    standby: bool
    retired: bool
    status: str
    message: str
    findings: list[FindingView]
    node_id: str | None
    engine_id: str | None
    created_at: str
    started_at: str | None
    finished_at: str | None
    ip_address: str | None
    ip6_address: str | None
    ports: list[PortView]
    health: HealthView
    restart_count: int
    unexpected_restarts: int
    exit_code: int | None


class ContainerDetail(ContainerItem, frozen=True, kw_only=True):
    """A container with its settings."""

    environment: dict[str, str]
    labels: dict[str, str]
    volumes: list[MountView]
    resources: ResourcesView
    containers: list[ReplicaContainer]


UNKNOWN = "unknown"


def is_state_unknown(state: State, task: Task) -> bool:
    """Return whether the task's state is unknown because its node, daemon or container engine is down."""
    node = state.nodes.get(task.node_id or "")
    is_away = node is not None and (
        node.status in (NodeStatus.LOST, NodeStatus.RESTARTING) or node.condition(ConditionKind.UNREACHABLE) is not None
    )
    return (is_away or is_engine_down(state, task)) and not task.status.state.terminal


def is_engine_down(state: State, task: Task) -> bool:
    """Return whether the task has a container that cannot be observed because the node's engine is down."""
    node = state.nodes.get(task.node_id or "")
    if node is None or node.status is NodeStatus.LOST or task.status.state < TaskState.RUNNING:
        return False
    return node.condition(ConditionKind.ENGINE_UNAVAILABLE) is not None


def is_node_daemon_restarting(state: State, task: Task) -> bool:
    """Return whether the daemon on the task's node has announced that it is restarting.

    Its containers may have kept running, or may be down together with it.
    """
    node = state.nodes.get(task.node_id or "")
    return node is not None and node.status is NodeStatus.RESTARTING


def get_display_status(state: State, task: Task) -> str:
    """Return the task's status for API clients. A running task that is being removed is ``stopping``."""
    if is_state_unknown(state, task):
        return UNKNOWN
    reported = task.status.state
    if not task.wanted and not reported.terminal:
        return TaskState.STOPPING.api_name
    return reported.api_name


def get_display_health(state: State, task: Task) -> str:
    """Return the combined result of the task's health checks, for API clients."""
    return UNKNOWN if is_state_unknown(state, task) else task.health.value


def explain_task_state(state: State, task: Task) -> str:
    """Return the reason for the task's state, from its node or the scheduler, or "" if there is none."""
    if is_state_unknown(state, task) and is_node_daemon_restarting(state, task):
        return f"node {task.node_id} is restarting"
    if is_state_unknown(state, task) and is_engine_down(state, task):
        return f"the container engine of node {task.node_id} does not respond"
    if is_state_unknown(state, task):
        return (task.wanted and explain_stranded_task(state, task)) or f"node {task.node_id} is lost"
    return (task.message or task.placement_message) + describe_port_open_deadline(state, task)


def list_container_diagnoses(state: State, task: Task, status: TaskStatus) -> list[FindingView]:
    """Return the diagnoses in the `status` of one of the task's containers.

    The list is empty while the task's node cannot report.
    """
    return list_finding_views(status) if status.message and not is_state_unknown(state, task) else []


def make_port_views(ports: list[Port], task: Task | None = None) -> list[PortView]:
    port_map = task.status.port_map if task is not None else {}
    return [
        PortView(
            container_port=port.container_port,
            host_port=port.host_port,
            protocol=port.protocol,
            node_port=port_map.get(port.container_port),
            name=port.name,
            service=None if port.service is None else strip_namespace(port.service),
            service_port=port.service_port,
            host_address=port.host_address,
            mode=port.mode,
        )
        for port in ports
    ]


def make_resources_view(resources: Resources) -> ResourcesView:
    return ResourcesView(resources.cpu, resources.memory, resources.cpu_limit, resources.memory_limit)


def make_mount_views(spec: AppSpec) -> list[MountView]:
    return [
        MountView(**extract_struct_fields(MountView, replace(mount, name=strip_namespace(mount.name))))
        for mount in spec.volumes
    ]


def format_optional_time(time_s: float | None) -> str | None:
    return None if time_s is None else format_utc(time_s)


def find_revision_number(state: State, task: Task) -> int | None:
    app = state.apps.get(task.app)
    entries = () if app is None else app.history
    return next((entry.number for entry in reversed(entries) if entry.revision == task.revision), None)


def make_container_item(state: State, task: Task) -> ContainerItem:
    spec, status = state.resolve_task_spec(task), task.status
    return ContainerItem(
        id=task.id,
        name=task.name,
        app=strip_namespace(task.app),
        namespace=spec.namespace,
        image=spec.image,
        image_digest=known_digest(spec.image, spec.image_digest),
        revision=find_revision_number(state, task),
        standby=state.is_on_standby(task),
        retired=task.desired_state is DesiredState.REMOVED,
        status=get_display_status(state, task),
        message=explain_task_state(state, task),
        findings=list_container_diagnoses(state, task, status),
        node_id=task.node_id,
        engine_id=status.engine_id,
        created_at=format_utc(task.created_at_s),
        started_at=format_optional_time(status.started_at_s),
        finished_at=format_optional_time(status.finished_at_s),
        ip_address=status.ip_address,
        ip6_address=status.ip6_address,
        ports=make_port_views(spec.ports, task),
        health=HealthView(get_display_health(state, task)),
        restart_count=status.restart_count,
        unexpected_restarts=status.unexpected_restarts,
        exit_code=status.exit_code,
    )


def make_container_detail(state: State, task: Task, *, last_check_s: float | None) -> ContainerDetail:
    spec, item = state.resolve_task_spec(task), make_container_item(state, task)
    same = {name: getattr(item, name) for name in ContainerItem.__struct_fields__ if name != "health"}
    return ContainerDetail(
        **same,
        health=HealthView(item.health.status, format_optional_time(last_check_s)),
        environment=spec.env,
        labels=spec.labels,
        volumes=make_mount_views(spec),
        resources=make_resources_view(spec.resources),
        containers=_list_replica_containers(state, task),
    )


def _list_replica_containers(state: State, task: Task) -> list[ReplicaContainer]:
    """Return the containers of a replica in start order."""
    spec = state.resolve_task_spec(task)

    def part(one: SideContainer | AppSpec, role: str, status: TaskStatus) -> ReplicaContainer:
        return ReplicaContainer(
            name=strip_namespace(one.name),
            role=role,
            image=one.image,
            image_digest=known_digest(one.image, one.image_digest),
            status=UNKNOWN if is_state_unknown(state, task) else status.state.api_name,
            health=UNKNOWN if is_state_unknown(state, task) else status.worst_health.value,
            restart_count=status.restart_count,
            message=status.message,
            findings=list_container_diagnoses(state, task, status),
            exit_code=status.exit_code,
            started_at=format_optional_time(status.started_at_s),
            finished_at=format_optional_time(status.finished_at_s),
        )

    def parts(sides: list[SideContainer], role: str) -> list[ReplicaContainer]:
        return [part(side, role, task.containers.get(side.name, TaskStatus())) for side in sides]

    return [*parts(spec.init_containers, "init"), *parts(spec.sidecars, "sidecar"), part(spec, "main", task.status)]
