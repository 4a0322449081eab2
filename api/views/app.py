"""API views of apps, with their settings and current state."""

from collections.abc import Sequence
from typing import Literal

from msgspec import Struct, field

from api.views.container import (
    UNKNOWN,
    MountView,
    PortView,
    ResourcesView,
    explain_task_state,
    find_revision_number,
    format_optional_time,
    get_display_health,
    get_display_status,
    is_engine_down,
    is_node_daemon_restarting,
    is_state_unknown,
    list_container_diagnoses,
    make_mount_views,
    make_port_views,
    make_resources_view,
)
from api.views.container_findings import FindingView
from api.views.deployment import deployment_message
from api.views.durable_responses import DurabilityView, make_durability_view
from api.views.image_scan import ImageScanView, list_app_image_scans
from api.views.image_update import ImageCheckView, make_image_update_check_view
from api.views.network_restriction_warnings import warn_of_unrestricted_replicas
from api.views.port_warnings import warn_if_web_port_not_listening
from api.views.struct_fields import extract_struct_fields
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.model.app_spec import AppSpec, EndpointMode, VirtualService
from consensus.model.container_findings import ABOUT_PORTS
from consensus.model.container_settings import LogRotation, ReplicaFact, Ulimit
from consensus.model.database import DatabaseKind, WithoutCopy
from consensus.model.devices import GpuCount
from consensus.model.health_check import GrpcProbe, HealthCheck, HttpProbe, LifecycleAction, TcpProbe
from consensus.model.http_route import HttpRoute
from consensus.model.image import known_digest
from consensus.model.image_update import ImageUpdates
from consensus.model.mounts import AbsolutePath, BindMount, DataDirectory, DataMount, Id, ScratchMount
from consensus.model.namespace import strip_namespace
from consensus.model.side_container import SideContainer
from consensus.model.sizes_and_durations import Duration, Memory
from consensus.model.task import Health, Task, TaskState
from consensus.model.update_strategy import Amount, Strategy
from consensus.model.workload import Toleration
from consensus.queries.apps.dependencies import find_failed_dependency
from consensus.queries.apps.dependency_restarts import has_pending_dependency_restart
from consensus.queries.backups.restores import is_held
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.nodes.stranded_tasks import is_stranded
from consensus.queries.rollouts.first_start import choose_monitor_period_s
from consensus.queries.rollouts.secret_and_config_rollouts import find_versions_to_roll_out
from consensus.store.anonymous_volumes import describe_node_loss_data_risk
from consensus.store.name_resolution import make_shortest_reference
from consensus.store.state import State


class HealthCheckView(Struct, frozen=True):
    """The health check of an app: one of `command`, `http`, `tcp` and `grpc`, or `disable`."""

    command: str | list[str] | None
    http: HttpProbe | None
    tcp: TcpProbe | None
    grpc: GrpcProbe | None
    disable: bool
    interval: Duration
    timeout: Duration
    retries: int
    start_period: Duration


class RestartView(Struct, frozen=True):
    policy: str
    max_attempts: int | None
    window: Duration | None
    backoff: Duration
    max_backoff: Duration


class DependencyView(Struct, frozen=True, omit_defaults=True):
    app: str
    condition: str
    restart: bool = False


class AutoscaledView(Struct, frozen=True):
    """A change that the autoscaler made to an app's replica count."""

    at: str
    previous_replicas: int
    replicas: int
    reason: str


class AutoscaleView(Struct, frozen=True, kw_only=True):
    """The autoscaling settings of an app.

    Attributes:
        last: the autoscaler's most recent change.
    """

    min: int
    max: int
    cpu_target: int
    tolerance: float
    up_window: Duration
    down_window: Duration
    last: AutoscaledView | None


def _make_autoscale_view(app: App) -> AutoscaleView | None:
    rule, done = app.spec.autoscale, app.autoscaled
    if rule is None:
        return None
    last = (
        None
        if done is None
        else AutoscaledView(format_utc(done.at_s), done.previous_replicas, done.replicas, done.reason)
    )
    return AutoscaleView(**extract_struct_fields(type(rule), rule), last=last)


def _copy_to_view[V: Struct](view: type[V], value: Struct) -> V:
    """Build a `view` struct from the same-named fields of `value`."""
    return view(**extract_struct_fields(view, value))


class AppContainer(Struct, frozen=True, omit_defaults=True):
    """A container of an app.

    Attributes:
        health: the same as in the container list, except that ``none`` is reported as ``healthy``, because released
            clients wait for that value.
        unchecked: true if the container serves traffic without a health check. Omitted if false.
        message: a human-readable reason why the container is not running.
        findings: machine-readable diagnoses from the container's node.
        unexpected_restarts: the number of restarts since the container last exited cleanly (code 0 after a stable run).
            The restart that followed the clean exit is not counted.
        revision: the revision in the app's history that it runs, or null for a revision that is still being rolled out.
        standby: whether it belongs to the idle set of a blue-green deployment, which gets no requests.
        retired: whether it is being removed. Omitted if false.
    """

    id: str
    node_id: str | None
    status: str
    health: str
    message: str
    findings: list[FindingView]
    restart_count: int
    unexpected_restarts: int
    started_at: str | None
    revision: int | None
    standby: bool
    retired: bool = False
    unchecked: bool = False


def _make_app_container(state: State, task: Task) -> AppContainer:
    health = get_display_health(state, task)
    return AppContainer(
        id=task.id,
        node_id=task.node_id,
        status=get_display_status(state, task),
        health=Health.HEALTHY.value if health == Health.NONE else health,
        unchecked=health == Health.NONE,
        message=explain_task_state(state, task),
        findings=list_container_diagnoses(state, task, task.status),
        restart_count=task.status.restart_count,
        unexpected_restarts=task.status.unexpected_restarts,
        started_at=format_optional_time(task.status.started_at_s),
        revision=find_revision_number(state, task),
        standby=state.is_on_standby(task),
        retired=not task.wanted,
    )


class AppItem(Struct, frozen=True, kw_only=True):
    """An app.

    Attributes:
        image_digest: the digest of `image` in its registry, or null if each node resolves the tag itself.
        status: ``running`` if all desired replicas run, ``scaled_down`` if none are desired, and ``completed`` if all
            have exited successfully and are not restarted. If some replicas fail or lose their node, it is ``degraded``
            while others run, and otherwise ``failed``. It is ``suspended`` if the app's tenant is suspended or a
            restore has stopped the app. In all other cases it is ``deploying``.
        domains: the domains that every node serves for the app.
    """

    name: str
    namespace: str
    image: str
    image_digest: str | None
    replicas: int
    running_replicas: int
    status: str
    service: str
    created_at: str
    updated_at: str
    ports: list[PortView]
    domains: list[str]
    labels: dict[str, str]


class AppDetail(AppItem, frozen=True, kw_only=True, omit_defaults=True):
    """An app with its settings and containers.

    Attributes:
        deployment_id: the deployment in progress.
        deployment_message: the progress of that deployment, and what is delaying it.
        outdated_replicas: how many replicas still have to be updated, for example after a restart or a new version of a
            secret.
        failed_dependency: a dependency whose replica has terminated, so that this app's replicas would wait for it
            indefinitely.
        deploy_watch_s: how long new replicas must keep running for a deploy to succeed.
        warnings: warnings about data that a node failure would lose, replicas that run without network isolation, and a
            `PORT` that is not open.

    Optional settings, such as `entrypoint`, are omitted if the app does not set them.
    """

    mode: str
    image_architectures: list[str]
    resolve_image: bool
    containers: list[AppContainer]
    resources: ResourcesView
    env: dict[str, str]
    command: list[str] | None
    args: list[str] | None
    volumes: list[MountView]
    health_check: HealthCheckView | None
    restart: RestartView
    depends_on: list[DependencyView]
    min_available: Amount | None
    reschedule_after: Duration | None
    node_affinity: str | None
    service_affinity: str | None
    priority_class: str | None
    stop_signal: str | None
    stop_grace_period: Duration
    drain_timeout: Duration | None
    keep_lost: bool
    rebalance: bool
    autoscale: AutoscaleView | None
    tolerations: list[Toleration]
    spread: str | None
    update_strategy: Strategy | None
    deployment_id: str | None
    deployment_message: str | None
    revision: int
    generation: int
    outdated_replicas: int = 0
    failed_dependency: str | None = None
    deploy_watch_s: float = 0.0
    entrypoint: list[str] | None = None
    working_dir: AbsolutePath | None = None
    user: str | None = None
    group_add: list[Id | str] = field(default_factory=list)
    read_only: bool = False
    cap_add: list[str] = field(default_factory=list)
    cap_drop: list[str] = field(default_factory=list)
    privileged: bool = False
    security_opt: list[str] = field(default_factory=list)
    devices: list[str] = field(default_factory=list)
    gpus: GpuCount | None = None
    gpu_vendor: str | None = None
    ulimits: dict[str, int | Ulimit] = field(default_factory=dict)
    pids_limit: int | None = None
    shm_size: Memory | None = None
    memswap_limit: Memory | None = None
    cpuset: str | None = None
    oom_score_adj: int | None = None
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
    hostname: str | None = None
    extra_hosts: dict[str, str] = field(default_factory=dict)
    dns: list[str] = field(default_factory=list)
    dns_search: list[str] = field(default_factory=list)
    dns_opt: list[str] = field(default_factory=list)
    sysctls: dict[str, str] = field(default_factory=dict)
    networks: list[str] = field(default_factory=list)
    internal: bool = False
    network_mode: Literal["host", "none"] | None = None
    pid: Literal["host"] | None = None
    ipc: Literal["host"] | None = None
    fs_group: Id | None = None
    init_containers: list[SideContainer] = field(default_factory=list)
    sidecars: list[SideContainer] = field(default_factory=list)
    stable_names: bool = False
    aliases: list[str] = field(default_factory=list)
    routes: list[HttpRoute] = field(default_factory=list)
    anonymous_volumes: list[AbsolutePath] = field(default_factory=list)
    data_directories: list[DataDirectory] = field(default_factory=list)
    image_volumes: Literal["keep", "discard"] = "keep"
    endpoint_mode: EndpointMode | None = None
    virtual_services: list[VirtualService] = field(default_factory=list)
    service_links: bool = False
    image_updates: ImageUpdates | None = None
    database: DatabaseKind | None = None
    without_copy: WithoutCopy = "continue"
    image_check: ImageCheckView | None = None
    durable_responses: DurabilityView | None = None
    image_scans: list[ImageScanView] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def _is_replica_running(state: State, task: Task) -> bool:
    return task.wanted and task.status.state is TaskState.RUNNING and not is_state_unknown(state, task)


def _is_restarting_cleanly(state: State, task: Task) -> bool:
    return task.status.is_restarting_cleanly and not is_state_unknown(state, task)


def _has_replica_failed(task: Task) -> bool:
    return task.status.state is TaskState.FAILED or task.status.keeps_crashing or task.status.listens_on_wrong_port


def _is_crashing_or_not_listening(task: Task) -> bool:
    """Return whether a running replica is crash-looping or not listening on its ports."""
    return task.status.keeps_crashing or task.status.find(*ABOUT_PORTS) is not None


def _compute_app_status(state: State, app: App, tasks: Sequence[Task]) -> str:
    wanted = app.spec.replicas
    if state.is_namespace_suspended(app.spec.namespace) or is_held(state, app.spec):
        return "suspended"
    if not wanted and (not app.spec.is_global or app.name in state.stopped_apps):
        return "scaled_down"
    replicas = [task for task in tasks if task.wanted]
    working = sum(
        (_is_replica_running(state, task) and not _is_crashing_or_not_listening(task))
        or _is_restarting_cleanly(state, task)
        for task in replicas
    )
    if wanted and working >= wanted:
        return "running"
    failed = [task for task in replicas if _has_replica_failed(task) or is_state_unknown(state, task)]
    failed += [task for task in replicas if task.is_unschedulable and is_stranded(state, task)]
    # A replica of an earlier version keeps receiving requests even though a port is closed.
    if failed and (working or any(task.serving and task.status.listens_on_wrong_port for task in failed)):
        return "degraded"
    if failed:
        may_run = all(is_node_daemon_restarting(state, task) or is_engine_down(state, task) for task in failed)
        return UNKNOWN if may_run else "failed"
    completed = sum(task.status.state is TaskState.COMPLETED for task in replicas)
    return "completed" if completed >= wanted > 0 else "deploying"


def make_app_item(state: State, app: App) -> AppItem:
    tasks = [state.tasks[task_id] for task_id in state.task_ids_by_app.get(app.name, ())]
    tasks = [task for task in tasks if not state.is_on_standby(task)]
    running = sum(_is_replica_running(state, task) for task in tasks)
    wanted = app.spec.replicas
    return AppItem(
        name=strip_namespace(app.name),
        namespace=app.spec.namespace,
        image=app.spec.image,
        image_digest=known_digest(app.spec.image, app.spec.image_digest),
        replicas=wanted,
        running_replicas=running,
        status=_compute_app_status(state, app, tasks),
        service=strip_namespace(app.service_name),
        created_at=format_utc(app.created_at_s),
        updated_at=format_utc(app.updated_at_s),
        ports=make_port_views(app.spec.ports),
        domains=list(dict.fromkeys(route.domain for route in app.spec.routes)),
        labels=dict(app.spec.labels),
    )


def _find_failed_dependency_name(state: State, app: App) -> str | None:
    may_wait = app.spec.depends_on and app.spec.replicas
    failed = find_failed_dependency(state, app.name, app.revision) if may_wait else None
    return (
        None
        if failed is None
        else make_shortest_reference(make_namespace_lookup(state, "apps"), app.spec.namespace, failed.app)
    )


def app_detail(state: State, app: App, now_s: float, deploy_watch_s: float) -> AppDetail:
    tasks = state.list_app_tasks(app.name)
    wanted = [task for task in tasks if task.wanted and not state.is_on_standby(task)]
    item, spec, deployment = (
        make_app_item(state, app),
        to_user_facing_spec(state, app.spec),
        state.find_active_deployment(app),
    )
    check = spec.health_check
    settings = {name: getattr(spec, name) for name in AppDetail.__struct_fields__ if name in AppSpec.__struct_fields__}
    views = {
        "resources": make_resources_view(spec.resources),
        "volumes": make_mount_views(spec),
        "health_check": None if check is None else _copy_to_view(HealthCheckView, check),
        "restart": _copy_to_view(RestartView, spec.restart),
        "depends_on": [_copy_to_view(DependencyView, dependency) for dependency in spec.depends_on],
        "autoscale": _make_autoscale_view(app),
    }
    awaits_update = has_pending_dependency_restart(state, app) or find_versions_to_roll_out(state, app) is not None
    loss = describe_node_loss_data_risk(state, app.name, spec) if app.name in state.app_volumes else None
    return AppDetail(
        **{**settings, **extract_struct_fields(AppItem, item), **views},
        containers=[_make_app_container(state, task) for task in tasks],
        outdated_replicas=len(wanted) if awaits_update else sum(map(state.is_outdated, wanted)),
        failed_dependency=_find_failed_dependency_name(state, app),
        deployment_id=app.rollout or None,
        deployment_message=None if deployment is None else deployment_message(state, app, deployment, now_s),
        deploy_watch_s=choose_monitor_period_s(app, deploy_watch_s),
        revision=app.revision,
        generation=app.generation,
        image_check=make_image_update_check_view(state, app),
        durable_responses=make_durability_view(state, spec.namespace) if spec.has_durable_routes else None,
        image_scans=list_app_image_scans(state, app, now_s),
        warnings=[
            *([loss] if loss else []),
            *warn_of_unrestricted_replicas(state, app),
            *warn_if_web_port_not_listening(state, app, now_s),
        ],
    )
