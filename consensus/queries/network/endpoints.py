"""Service discovery: whether a service's name resolves to its virtual IP, and which replicas get its traffic."""

from consensus.model.app import App
from consensus.model.app_spec import AppSpec, EndpointMode
from consensus.model.service import Service
from consensus.model.task import Task, TaskState
from consensus.store import secondary_indexes
from consensus.store.state import State

STABLE_ADDRESSES = 4
"""The feature level from which all nodes serve virtual addresses on all ports.

It is not defined in `consensus.log.feature_levels`, because importing that module would load all command classes into
the DNS standby process.
"""


def find_endpoint_mode(state: State, service: Service) -> EndpointMode | None:
    """Return the endpoint mode that the service's apps request, or None. If they disagree, `dnsrr` wins."""
    if state.feature_level < STABLE_ADDRESSES:
        return None
    modes = {
        state.apps[app].spec.find_endpoint_mode(service.name) for app in state.apps_by_service.get(service.name, ())
    }
    if "dnsrr" in modes:
        return "dnsrr"
    return "vip" if "vip" in modes else None


def resolves_to_virtual_ip(state: State, service: Service) -> bool:
    """Return whether the service's name resolves to its virtual IP, with all ports forwarded to the replicas.

    External endpoints are reachable only on the service's declared ports, so the name of a service that has any keeps
    resolving to the endpoints' addresses.
    """
    return bool(service.virtual_ip) and not service.endpoints and find_endpoint_mode(state, service) == "vip"


def resolves_before_ready(state: State, spec: AppSpec, service: str) -> bool:
    """Return whether the name of `service` resolves to replicas of `spec` as soon as they start, as in Docker.

    Otherwise it resolves to them only while they are ready to serve.
    """
    is_asked = spec.effective_endpoint_mode is not None and spec.find_virtual_service(service) is None
    return is_asked and state.feature_level >= STABLE_ADDRESSES


def is_reached_at_own_nodes(state: State, app: App) -> bool:
    """Return whether the app or its services publish a port in `host` mode, only on nodes with its replicas."""
    services = (state.services[name] for name in app.service_names if name in state.services)
    return app.spec.has_host_mode_port or any(port.mode == "host" for service in services for port in service.ports)


def is_endpoint(state: State, task: Task, service: str) -> bool:
    """Return whether a replica is ready for `service`, or is running and the service includes unready replicas."""
    if state.takes_traffic(task, service) or _is_draining_dependency(state, task):
        return True
    virtual = state.apps[task.app].spec.find_virtual_service(service)
    return virtual is not None and virtual.includes_unready and task.wanted and _is_running(state, task)


def list_traffic_targets(state: State, service: Service) -> list[Task]:
    """Return the replicas that receive connections to the name of `service`.

    Normally these are the serving replicas. If there are none, running replicas are used, as in docker compose, because
    a replica may need a client in order to become healthy. The last resort is replicas that are draining before their
    successors start. A readiness check or a service health check disables these fallbacks, since its purpose is to keep
    requests away.
    """
    tasks = list(state.list_service_tasks(service.name))
    serving = [task for task in tasks if is_endpoint(state, task, service.name)]
    if serving or service.health_check is not None:
        return serving
    running = [task for task in tasks if _may_be_fallback_target(state, task, service.name)]
    return [task for task in running if task.wanted] or running


def _is_draining_dependency(state: State, task: Task) -> bool:
    """Return whether the task is a dependency's last replica and is being replaced.

    The task stays an endpoint, because dependent apps may need it to finish their requests in progress.
    """
    if (
        task.wanted
        or task.serving_since_s is None
        or not state.get_indexed_keys(secondary_indexes.APPS_BY_DEPENDENCY, task.app)
    ):
        return False
    node = state.nodes.get(task.node_id or "")
    is_up = (
        (task.status.serves or task.status.state is TaskState.STOPPING)
        and node is not None
        and node.tasks_count_as_alive
    )
    is_replaced = any(other.wanted and _is_running(state, other) for other in state.list_app_tasks(task.app))
    return is_up and not is_replaced and state.apps[task.app].spec.replicas > 0


def _is_running(state: State, task: Task) -> bool:
    node = state.nodes.get(task.node_id or "")
    is_up = task.status.state is TaskState.RUNNING and node is not None and node.tasks_count_as_alive
    return is_up and not state.is_on_standby(task)


def _may_be_fallback_target(state: State, task: Task, service: str) -> bool:
    if not _is_running(state, task):
        return False
    is_guarded = state.specs[task.app, task.revision].readiness_check is not None
    return not is_guarded and resolves_before_ready(state, state.apps[task.app].spec, service)
