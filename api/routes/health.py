"""API routes for the health of the cluster, of a container and of a node.

``GET /health`` and ``GET /health/ready`` need no authentication, so that monitors and load balancers can use them.
"""

from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from api.auth.authenticator import parse_bearer
from api.containers.replica_containers import CONTAINER, resolve_container_name
from api.deps import ClusterView
from api.dispatch.call import Call
from api.http.errors import ApiError, Unavailable
from api.http.responses import Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.containers import require_task
from api.routes.nodes import require_node
from api.views.container import UNKNOWN, format_optional_time, is_state_unknown
from api.views.health_counts import HealthCounts
from consensus.apply.node import get_health_status_text
from consensus.authorization.access import Access, RequiredPermission
from consensus.authorization.namespace_scope import EVERYWHERE, NOWHERE, NamespaceScope
from consensus.encoding.timestamp import format_utc
from consensus.model.alert import AlertKind, Severity
from consensus.model.component_alerts import list_failing_components
from consensus.model.task import TaskState, TaskStatus
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import find_namespace
from runtime.container_access import ContainerGone, HealthReport
from runtime.container_gateway.local_handlers import NODE_HISTORY


class Component(Struct, frozen=True, omit_defaults=True):
    """The combined health of all nodes, all containers or all services.

    If the status is ``unknown``, the numbers are the last ones that this node received.

    Attributes:
        unchecked: the number of containers that run without a health check. They count as neither healthy nor
            unhealthy.
    """

    status: str
    total: int
    healthy: int
    unhealthy: int
    unchecked: int = 0


class Components(Struct, frozen=True):
    nodes: Component
    containers: Component
    services: Component


class AlertCounts(Struct, frozen=True):
    critical: int
    warning: int
    info: int


class FailingPart(Struct, frozen=True):
    """A component of a node's daemon that hit an unexpected error. Its alert names the object that caused it."""

    node_id: str
    part: str


class HealthAnswer(Struct, frozen=True, kw_only=True):
    """The health of the cluster.

    Attributes:
        status: ``degraded`` while any node, container or service is not healthy, a component of a daemon is failing, or
            an alert is critical; ``unhealthy`` if there is no leader, or if this node's copy of the state has diverged
            from the others.
        stale: whether the node has no leader. In that case containers and services are ``unknown``, the alerts are the
            last ones that it received, and only the nodes that it hears from by gossip count as healthy.
    """

    status: str
    components: Components
    alerts: AlertCounts
    node_id: str
    leader: str | None
    stale: bool = False
    failing_parts: list[FailingPart] = []


class ReadinessAnswer(Struct, frozen=True):
    """A node that is ready for requests, and its leader."""

    node_id: str
    leader: str


class HistoryEntry(Struct, frozen=True):
    """The result of one health check."""

    timestamp: str
    status: str
    message: str | None


class ContainerHealthAnswer(Struct, frozen=True, kw_only=True):
    """The health of a container with its history."""

    id: str
    status: str
    last_check: str | None
    consecutive_failures: int
    restart_count: int
    health_history: list[HistoryEntry]


class NodeHistoryEntry(Struct, frozen=True, kw_only=True):
    """A sample of the load of a node, in percent of the whole node."""

    timestamp: str
    cpu_usage: float
    memory_usage: float
    disk_usage: float
    network_status: str
    message: str | None


class NodeHealthAnswer(Struct, frozen=True, kw_only=True):
    """The health of a node with its history. Usage values are percentages of the whole node, or null if unknown."""

    id: str
    status: str
    last_seen: str | None
    cpu_usage: float | None
    memory_usage: float | None
    disk_usage: float | None
    network_status: str
    container_count: int
    health_history: list[NodeHistoryEntry]


HEALTH_COUNT_PERMISSION = RequiredPermission(Access.VIEW, "containers:read")
"""The permission that a client needs for a container to be included in its health counts."""
_DEGRADING_ALERT_KINDS = (AlertKind.POOL_FAILED, AlertKind.LINK_BROKEN, AlertKind.DISK_SLOW)
"""Alert kinds that mark the cluster as degraded even if they are not critical, since they are infrastructure faults."""


def _make_component_health(total: int, healthy: int, unhealthy: int, unchecked: int = 0) -> Component:
    if not unhealthy:
        word = "healthy"
    elif healthy or unchecked:
        word = "degraded"
    else:
        word = "unhealthy"
    return Component(word, total, healthy, unhealthy, unchecked)


def _count_component_health(state: State, reach: NamespaceScope, known: HealthCounts) -> Components:
    ready, counts = known.compute_counts(state, reach)
    return Components(
        nodes=_make_component_health(len(state.nodes), ready, len(state.nodes) - ready),
        containers=_make_component_health(
            counts["containers"], counts["healthy"], counts["unhealthy"], counts["unchecked"]
        ),
        services=_make_component_health(counts["services"], counts["answered"], counts["silent"]),
    )


def _count_alerts(state: State, reach: NamespaceScope, severity: Severity) -> int:
    keys = state.get_indexed_keys(secondary_indexes.ALERTS_BY_SEVERITY, severity)
    if reach.everywhere or reach.nowhere:
        return len(keys) if reach.everywhere else 0
    return sum(reach.holds(find_namespace(state, "alerts", key)) for key in keys)


def _make_leaderless_health(known: Components, state: State, cluster: ClusterView) -> Components:
    """Return the health of the nodes, containers and services, as far as a node without a leader can tell.

    Its state may be stale.
    """
    alive = {node_id for node_id, member in cluster.members().items() if member.state == "alive"} | {cluster.node_id}
    nodes = {cluster.node_id, *state.nodes}
    return Components(
        nodes=_make_component_health(len(nodes), len(nodes & alive), len(nodes - alive)),
        containers=replace(known.containers, status="unknown"),
        services=replace(known.services, status="unknown"),
    )


def describe_health(state: State, cluster: ClusterView, reach: NamespaceScope, known: HealthCounts) -> HealthAnswer:
    """Compute the cluster's health. Only the containers, services and alerts in the scope `reach` are counted."""
    state = cluster.add_uncommitted_observations(state)
    components, stale = _count_component_health(state, reach, known), cluster.leader_id is None
    if stale:
        components = _make_leaderless_health(components, state, cluster)
    words = {components.nodes.status, components.containers.status, components.services.status}
    severities = (Severity.CRITICAL, Severity.WARNING, Severity.INFO)
    # Use this node's own view of its components, which is current even while there is no leader to report to.
    failing = [
        each for each in list_failing_components(state.list_alerts(AlertKind.PART_FAILED)) if each[0] != cluster.node_id
    ]
    failing += [(cluster.node_id, part) for part in cluster.failing_parts]
    # The overall status is that of the whole cluster, regardless of what the client may see.
    is_alarmed = state.get_indexed_keys(secondary_indexes.ALERTS_BY_SEVERITY, Severity.CRITICAL)
    is_whole = words == {"healthy"} and not (
        failing or is_alarmed or any(map(state.list_alerts, _DEGRADING_ALERT_KINDS))
    )
    return HealthAnswer(
        status="unhealthy" if stale or cluster.unfit else "healthy" if is_whole else "degraded",
        components=components,
        alerts=AlertCounts(*(_count_alerts(state, reach, severity) for severity in severities)),
        node_id=cluster.node_id,
        leader=cluster.leader_id,
        stale=stale,
        failing_parts=[FailingPart(node_id, part) for node_id, part in sorted(failing)],
    )


async def get_health(call: Call) -> Response:
    """Get the health of the cluster.

    For a user who is limited to some namespaces, only the containers, services and alerts there are counted. If the
    cluster has tenants, none are counted for an unauthenticated request.
    """
    reach = await _find_health_count_namespaces(call)
    return Response(describe_health(call.state, call.deps.cluster, reach, call.services.health))


async def get_readiness(call: Call) -> Response:
    """Check whether this node is ready for requests.

    The status is 503 while the node has no leader, cannot catch up with it, or is shutting down.
    """
    cluster, catch_up = call.deps.cluster, call.services.catch_up
    await catch_up.catch_up_before_read()
    if call.services.closing.closed:
        raise Unavailable(f"node {cluster.node_id} is shutting down")
    if cluster.leader_id is None:
        raise Unavailable(f"node {cluster.node_id} has no leader")
    if catch_up.is_stale or cluster.unfit is not None or call.state.cluster is None:
        raise Unavailable(f"node {cluster.node_id} has not caught up with its leader")
    return Response(ReadinessAnswer(cluster.node_id, cluster.leader_id))


async def _find_health_count_namespaces(call: Call) -> NamespaceScope:
    public, authorization = NOWHERE if call.state.tenants else EVERYWHERE, call.headers.get("authorization")
    try:
        if call.state.tenants:
            identity = await call.services.authenticator.identify(authorization, call.address)
        elif (token := parse_bearer(authorization or "")) is not None:
            # Monitors poll this route, so it neither contacts the leader nor counts a wrong password towards a lockout.
            identity = call.services.authenticator.identify_token(token)
        else:
            return public
    except ApiError:
        return public
    reach = identity.get_allowed_namespaces(HEALTH_COUNT_PERMISSION)
    return public if reach.nowhere else reach


async def get_container_health(call: Call) -> Response:
    """Get the health of a container with its history."""
    task = require_task(call)
    container = resolve_container_name(call.state.resolve_task_spec(task), call.query.text("container"))
    status = task.containers.get(container, TaskStatus()) if container else task.status
    health = status.worst_health if container else task.health
    report = HealthReport(health=health)
    if task.node_id is not None and task.status.state >= TaskState.STARTING:
        with suppress(ContainerGone):
            report = await call.deps.containers.health(task, container=container)
    return Response(
        ContainerHealthAnswer(
            id=task.id,
            status=UNKNOWN if is_state_unknown(call.state, task) else health.value,
            last_check=format_optional_time(report.last_check_s),
            consecutive_failures=report.consecutive_failures,
            restart_count=task.status.restart_count,
            health_history=[
                HistoryEntry(format_utc(record.timestamp_s), record.health.value, record.message or None)
                for record in report.history
            ],
        )
    )


async def get_node_health(call: Call) -> Response:
    """Get the health of a node with its history."""
    node = require_node(call)
    member = call.deps.cluster.members().get(node.id)
    vitals = member.vitals if member is not None else None
    alive = member is not None and member.state == "alive"
    # Only the node itself has its history, so skip the request if it is unreachable.
    samples = (await call.deps.nodes.call(node.id, NODE_HISTORY, None))[::-1] if alive else []
    last_seen_s = member.last_seen_s if member is not None else None
    return Response(
        NodeHealthAnswer(
            id=node.id,
            status=get_health_status_text(node),
            last_seen=format_optional_time(last_seen_s if last_seen_s is not None else node.status_since_s),
            cpu_usage=vitals.cpu_percent if vitals else None,
            memory_usage=vitals.memory_percent if vitals else None,
            disk_usage=vitals.disk_percent if vitals else None,
            network_status="connected" if alive else "disconnected",
            container_count=vitals.container_count if vitals else len(list(call.state.list_node_tasks(node.id))),
            health_history=[
                NodeHistoryEntry(
                    timestamp=format_utc(sample.timestamp_s),
                    cpu_usage=sample.cpu_percent,
                    memory_usage=sample.memory_percent,
                    disk_usage=sample.disk_percent,
                    network_status="connected",
                    message=None,
                )
                for sample in samples
            ],
        )
    )


ROUTES = (
    Route(method="GET", path="/health", access=Access.PUBLIC, handler=get_health, answer=HealthAnswer, probe=True),
    Route(
        method="GET",
        path="/health/ready",
        access=Access.PUBLIC,
        handler=get_readiness,
        answer=ReadinessAnswer,
        probe=True,
    ),
    Route(
        method="GET",
        path="/health/container/{container_id}",
        access=Access.VIEW,
        permission="containers:read",
        handler=get_container_health,
        parameters=(CONTAINER,),
        owner=RouteTargetRow("tasks", "container_id"),
        answer=ContainerHealthAnswer,
    ),
    Route(
        method="GET",
        path="/health/node/{node_id}",
        access=Access.VIEW,
        permission="nodes:read",
        handler=get_node_health,
        answer=NodeHealthAnswer,
    ),
)
