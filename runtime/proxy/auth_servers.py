"""Finds the replicas of the auth server that authorizes a route's requests (forward authentication).

HAProxy connects from the node itself, so networks, tenants and network policies do not restrict it. It is therefore
given only replicas that the app's own containers may connect to, and never an address supplied by a user. Does no I/O.
"""

from collections.abc import Sequence

from msgspec import Struct

from consensus.model.forward_auth import OWN_HOST, AuthServer
from consensus.model.http_route import HttpRoute
from consensus.model.task import Task
from consensus.queries.network.endpoints import is_endpoint
from consensus.store.state import State
from runtime.network.dns.clients import ClientIdentifier
from runtime.network.dns.name_resolution import find_service_key
from runtime.network.policy_check import may_connect
from runtime.network.routes import Backend, make_backend


class ResolvedAuthServer(Struct, frozen=True, kw_only=True):
    """The auth server that allows or denies the requests of a route, resolved to its replicas.

    Attributes:
        apps: the keys of the apps that the replicas belong to.
        scheme: the protocol that the replicas speak, as in `HttpRoute`.
        target: the path and query to send to the replicas, if the auth server is addressed by a domain, whose route may
            strip a path prefix.
        problem: why `backends` is empty; "" if the server merely has no healthy replicas yet.
    """

    backends: tuple[Backend, ...] = ()
    apps: frozenset[str] = frozenset()
    scheme: str = "http"
    target: str = ""
    problem: str = ""


class _Unreachable(Exception):
    """The auth server does not exist, or the app may not reach it.

    The message reveals nothing about objects that the app cannot reach.
    """


def resolve_auth_server(
    state: State, route: HttpRoute, server: AuthServer, sources: Sequence[Task]
) -> ResolvedAuthServer:
    """Resolve the auth server of `route` to the replicas that all of `sources` may connect to.

    `sources` are the replicas behind the route.
    """
    sources = [task for task in sources if task.status.ip_address is not None]
    if not sources:
        return ResolvedAuthServer()
    try:
        if server.is_service:
            return _resolve_by_service(state, server, sources)
        return _resolve_by_domain(state, server, route.domain, sources)
    except _Unreachable as error:
        return ResolvedAuthServer(problem=f"login.forward.url: {error}")


def _resolve_by_service(state: State, server: AuthServer, sources: Sequence[Task]) -> ResolvedAuthServer:
    key = find_service_key(state, server.host, ClientIdentifier(state).make_client_for_task(state, sources[0]))
    if key is None or not state.apps_by_service.get(key):
        raise _Unreachable(f"the app's containers reach no service {server.host} with replicas in this cluster")
    tasks = [task for task in state.list_service_tasks(key) if is_endpoint(state, task, key)]
    ports = [(task, _map_to_container_port(state, key, task, server.service_port)) for task in tasks]
    if tasks and all(port is None for _, port in ports):
        raise _Unreachable(f"{server.host} has no port {server.service_port}")
    return ResolvedAuthServer(
        backends=_list_permitted_backends(state, server, sources, ports),
        apps=frozenset(state.apps_by_service[key]),
        scheme=server.scheme,
    )


def _map_to_container_port(state: State, service: str, task: Task, number: int) -> int | None:
    """Return the container port that the service port `number` maps to, or None if there is none."""
    spec = state.resolve_task_spec(task)
    for given in state.services[service].ports:
        if given.protocol == "tcp" and given.port == number:
            if isinstance(given.target, str):
                return spec.tcp_port_names.get(given.target)
            number = given.target
            break
    else:
        for port in state.apps[task.app].list_service_ports(service, spec):
            if port.protocol == "tcp" and port.effective_service_port == number:
                return port.container_port
    if any(port.protocol == "tcp" and port.container_port == number for port in spec.ports):
        return number
    # If the task shares the node's address, undeclared ports belong to other programs.
    address, node = task.status.ip_address or "", state.nodes.get(task.node_id or "")
    is_shared = spec.isolation is None or address.startswith("127.") or node is None or address == node.facts.address
    return None if is_shared else number


def _resolve_by_domain(
    state: State, server: AuthServer, own_domain: str, sources: Sequence[Task]
) -> ResolvedAuthServer:
    """Resolve an auth server that is specified by a domain to the app that has a route for it.

    Wildcard routes and the root route of the protected domain are never used as a fallback. Many apps respond with 200
    to any path, and would admit everyone while the auth server's own route is missing.
    """
    domain = own_domain if server.host == OWN_HOST else server.host
    path, mark, query = server.target.partition("?")
    own_tenant = state.tenant_by_namespace.get(state.resolve_task_spec(sources[0]).namespace)
    having = [
        ((route.exact, len(route.path)), key, route)
        for key in state.apps_by_domain.get(domain, ())
        if state.tenant_by_namespace.get(state.apps[key].spec.namespace) in (None, own_tenant)
        for route in state.apps[key].spec.routes
        if route.domain == domain and route.has(path) and (domain, route.path) != (own_domain, "/")
    ]
    _, key, route = max(having, key=lambda each: each[:2], default=(None, "", None))
    if route is None or route.is_guarded or route.redirect is not None:
        raise _Unreachable(f"no app of this cluster has a route to {domain}{path} without a guard")
    if route.rewrites:
        raise _Unreachable(f"the route to {domain}{path} rewrites paths: name the server's service instead")
    if route.stripped_prefix:
        path = "/" + path.removeprefix(route.stripped_prefix).lstrip("/")
    port = state.apps[key].spec.find_route_port(route)
    ports = [(task, port) for task in state.list_app_tasks(key) if state.takes_traffic(task)]
    return ResolvedAuthServer(
        backends=_list_permitted_backends(state, server, sources, ports),
        apps=frozenset((key,)),
        scheme=route.scheme,
        target=path + mark + query,
    )


def _list_permitted_backends(
    state: State, server: AuthServer, sources: Sequence[Task], ports: Sequence[tuple[Task, int | None]]
) -> tuple[Backend, ...]:
    found = [(task, backend) for task, port in ports if port is not None and (backend := make_backend(task, port))]
    # Replicas of one revision have the same networks and labels.
    kinds = {task.revision: task for task in sources}.values()
    permitted = [backend for task, backend in found if all(may_connect(state, each, task, backend) for each in kinds)]
    if found and not permitted:
        raise _Unreachable(f"networks or network policies keep the app's containers from {server.host}")
    return tuple(permitted)
