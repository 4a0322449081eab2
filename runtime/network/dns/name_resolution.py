"""Resolve cluster DNS names to addresses, and addresses to names, using the replicated state. Does no I/O.

In all functions, `dead` is the set of nodes that gossip considers dead. Their endpoints are omitted at once, before the
leader has replaced them. The exception is a node that announced a restart of its daemon, since its containers keep
running.
"""

import ipaddress
import re
from collections.abc import Iterable, Iterator, Mapping, Set

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app import App
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import domain, qualify_name
from consensus.model.node import ConditionKind, NodeStatus
from consensus.model.service import Service
from consensus.model.task import Task, TaskState
from consensus.queries.network.endpoints import list_traffic_targets, resolves_before_ready, resolves_to_virtual_ip
from consensus.queries.network.hostnames import find_stable_hostname, get_slot_hostname
from consensus.queries.network.shared_names import rank_name_holder
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State
from consensus.store.tables import find_namespace
from runtime import labels
from runtime.network.dns.address_lookup import get_cluster_network, parse_subnet_cached
from runtime.network.dns.clients import DEFAULT_CLIENT, Client
from runtime.network.overlay.plan import NETWORK

SUFFIX = ".local"
_KUBERNETES = (".svc.cluster.local", ".svc")
_REVERSE, _REVERSE6 = ".in-addr.arpa", ".ip6.arpa"
_VIRTUAL, _REPLICAS = "vip.", "tasks."
_LOCALHOST = "localhost"
_HOST_NAME = re.compile("[0-9a-f]{12}")
"""The host name that Docker gives a container: the first 12 digits of its id."""


class TargetPort(Struct, frozen=True):
    """A task's port for SRV records.

    `port` is the port at the task's address. A query selects it by its `name` or by one of `numbers`.
    """

    protocol: str
    port: int
    numbers: tuple[int, ...]
    name: str = ""


class _TaskPorts:
    """A lazy iterable of a task's ports, limited to those in `service` if that is given.

    It is lazy because there may be thousands of ports, and few queries need them.
    """

    def __init__(self, app: App | None, service: str | None, spec: AppSpec, port_map: Mapping[int, int]) -> None:
        self._app, self._service, self._spec, self._port_map = app, service, spec, port_map

    def __iter__(self) -> Iterator[TargetPort]:
        app, service = self._app, self._service
        for port in self._spec.ports if app is None or service is None else app.list_service_ports(service, self._spec):
            number = self._port_map.get(port.container_port, port.container_port)
            yield TargetPort(port.protocol, number, (port.effective_service_port, port.container_port), port.name or "")


class ResolvedAddress(Struct, frozen=True):
    """An address that a name resolves to.

    Attributes:
        task_id, app, node_id: empty unless the address belongs to a task.
        is_client: whether this is the querying client's own address, which must stay first in the answer.
    """

    address: str
    address6: str = ""
    ports: Iterable[TargetPort] = ()
    task_id: str = ""
    app: str = ""
    node_id: str = ""
    is_client: bool = False


def resolve_name(
    state: State, dead: Set[str], name: str, client: Client = DEFAULT_CLIENT, *, replicas: bool = False
) -> tuple[ResolvedAddress, ...] | None:
    """Resolve a cluster name, given in lower case and without a trailing dot, to its addresses.

    Returns None if the cluster has no such name, and an empty tuple if the name exists but has no endpoint that takes
    traffic.

    `web` means the service in the client's own namespace. Failing that, it means the service in another namespace that
    shares a network with the client, or else the service that had this name back when names were unique in the whole
    cluster. `web.shop` means the service in namespace `shop`. Kubernetes names, such as `web.shop.svc.cluster.local`,
    mean the same. Services that the client may not connect to are invisible to it. Among namespaces on shared networks,
    the one that had the name first wins.

    Namespaces of other tenants are searched last. Otherwise another tenant could hijack `vip.web`, the virtual address
    of the service `web`, by creating an app `vip` in a namespace `web`.

    A service with a stable address resolves to that virtual address. So does a service whose ports differ from its
    containers' ports, because clients would not find those ports on the replicas. With `replicas`, both resolve to the
    replicas instead.
    """
    for suffix in _KUBERNETES:
        name = name.removesuffix(suffix)
    if state.tenants and "." in name:
        found = _resolve_service_app_or_task(
            state, dead, name, replace(client, skips_other_tenants=True), replicas=replicas
        )
        if found is not None:
            return found
    return _resolve_service_app_or_task(state, dead, name, client, replicas=replicas)


def find_service_key(state: State, name: str, client: Client) -> str | None:
    """Return the key of the service that the DNS name `name` refers to for `client`, or None."""
    for suffix in _KUBERNETES:
        name = name.removesuffix(suffix)
    rounds = (replace(client, skips_other_tenants=True), client)
    keys = (
        _find_resource_key(state, "services", each, asking)
        for asking in rounds
        for each in (name, name.removesuffix(SUFFIX))
    )
    return next(filter(None, keys), None)


def _resolve_service_app_or_task(
    state: State, dead: Set[str], name: str, client: Client, *, replicas: bool
) -> tuple[ResolvedAddress, ...] | None:
    bare = name.removesuffix(SUFFIX)
    for candidate in (name, bare) if bare != name else (name, name + SUFFIX):
        found = _resolve_service(state, dead, candidate, client, replicas=replicas)
        if found is None and (app := _find_resource_key(state, "apps", candidate, client)) is not None:
            found = tuple(_make_serving_targets(state.list_app_tasks(app), state, dead))
        if found is None:
            found = _resolve_task(state, dead, candidate, client)
        if found is not None:
            return found
    if name == _LOCALHOST or name.endswith(f".{_LOCALHOST}"):
        # RFC 6761 §6.3: never forwarded, since a search domain may have a host of this name.
        return (ResolvedAddress("127.0.0.1", "::1"),)
    return _resolve_docker_container_name(state, dead, name, client)


def _find_resource_key(state: State, table: str, name: str, client: Client) -> str | None:
    """Return the key of the app or service that `name` refers to for `client`, or None."""

    def in_namespace(namespace: str, name: str) -> str | None:
        return find_row_key(lambda key: find_namespace(state, table, key), namespace, name)

    rows = getattr(state, table)
    found: list[str | None] = [qualify_name(client.namespace, name)]
    near = {each: key for each in client.neighbours if (key := in_namespace(each, name)) is not None}
    if len(near) > 1:
        ranks = {each: rank_name_holder(state, each, name, client.namespace, client.networks) for each in near}
        near = {each: near[each] for each in sorted(near, key=ranks.__getitem__)}
    found += near.values()
    found.append(name)
    bare, _, other = name.rpartition(".")
    if bare and not (client.skips_other_tenants and _is_of_other_tenant(state, other, client)):
        found.append(in_namespace(other, bare))
    return next((key for key in found if key in rows and _may_reach(state, table, key, client)), None)


def _is_of_other_tenant(state: State, namespace: str, client: Client) -> bool:
    tenant = state.find_tenant(namespace)
    return tenant is not None and client.namespace not in tenant.namespaces


def _may_reach(state: State, table: str, key: str | None, client: Client) -> bool:
    assert key is not None
    if client.isolation is None:
        return True
    apps = [key] if table == "apps" else state.apps_by_service.get(key, ())
    if not apps and _is_of_other_tenant(state, namespace := state.services[key].namespace, client):
        # Such a service has only external endpoints, and so no containers whose networks could decide.
        return not (state.is_namespace_isolated(namespace) or state.is_namespace_isolated(client.namespace))
    return client.may_reach(state, (state.apps[app].spec for app in apps))


def looks_like_cluster_name(name: str) -> bool:
    """Return whether an unknown name looks like a cluster name: a single label, or a name ending in .local.

    Other networks use such names too.
    """
    return "." not in name or name.endswith(SUFFIX)


def parse_reverse_name(name: str) -> str | None:
    """Parse a reverse lookup name into its IP address, or return None for any other name.

    Reverse names are under in-addr.arpa (RFC 1035 §3.5) or ip6.arpa (RFC 3596 §2.5).
    """
    try:
        if name.endswith(_REVERSE):
            return str(ipaddress.IPv4Address(".".join(reversed(name.removesuffix(_REVERSE).split(".")))))
        if name.endswith(_REVERSE6):
            nibbles = name.removesuffix(_REVERSE6).split(".")[::-1]
            if len(nibbles) == 32 and all(len(nibble) == 1 for nibble in nibbles):
                return str(ipaddress.IPv6Address(int("".join(nibbles), 16)))
    except ValueError:
        pass
    return None


def find_ptr_name(state: State, dead: Set[str], address: str) -> str | None:
    """Return the PTR name of the service or task that has this address, or None."""
    service = state.service_by_address.get(address)
    if service is not None:
        return f"{_VIRTUAL}{domain(service).removesuffix(SUFFIX)}{SUFFIX}"
    parsed = ipaddress.ip_address(address)
    for node in state.nodes.values():
        subnets = [subnet for subnet in (node.subnet, node.subnet6) if subnet]
        if any(parsed in parse_subnet_cached(subnet) for subnet in subnets):
            for target in _make_serving_targets(state.list_node_tasks(node.id), state, dead):
                if address in (target.address, target.address6):
                    return make_task_dns_name(target)
    return None


def make_task_dns_name(target: ResolvedAddress) -> str:
    """Return the DNS name that resolves to this target alone."""
    return f"{target.task_id}{SUFFIX}"


def _resolve_service(
    state: State, dead: Set[str], name: str, client: Client, *, replicas: bool
) -> tuple[ResolvedAddress, ...] | None:
    key = _find_resource_key(state, "services", name, client)
    if key is not None:
        service = state.services[key]
        return (
            _resolve_replicas(state, dead, service)
            if replicas
            else _resolve_to_vip_or_replicas(state, dead, service, client)
        )
    for prefix in (_VIRTUAL, _REPLICAS):
        bare = name.removeprefix(prefix)
        keys = (_find_resource_key(state, "services", each, client) for each in (bare, bare + SUFFIX))
        if bare != name and (key := next((key for key in keys if key is not None), None)) is not None:
            service = state.services[key]
            if prefix == _REPLICAS:
                return _resolve_replicas(state, dead, service)
            return (ResolvedAddress(service.virtual_ip),) if service.virtual_ip else ()
    return None


def _resolve_to_vip_or_replicas(
    state: State, dead: Set[str], service: Service, client: Client
) -> tuple[ResolvedAddress, ...]:
    """Resolve a service's plain name, to either its virtual address or its replicas."""
    if service.virtual_ip and _remaps_ports(state, service.name):
        return (ResolvedAddress(service.virtual_ip),)
    task = state.tasks.get(client.task_id)
    if task is not None and (own := _resolve_for_own_replica(state, dead, service, task)):
        return own
    node = None if task is None else state.nodes.get(task.node_id or "")
    # A virtual address does not work on a node without nftables rules.
    if resolves_to_virtual_ip(state, service) and not (node and node.condition(ConditionKind.NO_ISOLATION)):
        return (ResolvedAddress(service.virtual_ip),)
    return _resolve_replicas(state, dead, service)


def _resolve_for_own_replica(state: State, dead: Set[str], service: Service, task: Task) -> tuple[ResolvedAddress, ...]:
    """Resolve a service's name for one of its own replicas. Returns an empty tuple for other clients.

    A replica may bind to the name or use it in its health check, so its own address comes first, followed by its peers'
    addresses. The old replica that it replaces is excluded, because otherwise a broken replica's check might pass
    against the old one.
    """
    address, address6 = task.addresses
    if address is None or task.app not in state.apps_by_service.get(service.name, ()):
        return ()
    if not resolves_before_ready(state, state.apps[task.app].spec, service.name):
        return ()
    peers = (each for each in list_traffic_targets(state, service) if (each.app, each.slot) != (task.app, task.slot))
    return ResolvedAddress(address, address6 or "", is_client=True), *_make_overlay_targets(
        _filter_reachable_tasks(peers, state, dead), state
    )


def _resolve_replicas(state: State, dead: Set[str], service: Service) -> tuple[ResolvedAddress, ...]:
    external = tuple(ResolvedAddress(endpoint.ip_address) for endpoint in service.endpoints)
    tasks = list(_filter_reachable_tasks(list_traffic_targets(state, service), state, dead))
    found = (*_make_overlay_targets(tasks, state, service.name), *external)
    # The user-space proxy behind the virtual address also reaches tasks outside of the overlay.
    return (ResolvedAddress(service.virtual_ip),) if tasks and not found and service.virtual_ip else found


def _remaps_ports(state: State, service: str) -> bool:
    """Return whether any port of the service maps to a different container port number."""
    apps = (state.apps[app] for app in state.apps_by_service.get(service, ()))
    ports = (port for app in apps for port in app.list_service_ports(service, app.spec))
    return any(port.service_port != port.container_port for port in ports if port.service_port)


def _resolve_task(state: State, dead: Set[str], name: str, client: Client) -> tuple[ResolvedAddress, ...] | None:
    """Resolve a task's id, `SLOT.APP`, `TASK_NAME.APP` or `TASK_ID.APP`. Task names and app names may contain dots.

    A replica with a stable name also resolves as `web-0.SERVICE` as soon as it is running, because members of a
    clustered app must find each other before they are ready.
    """
    task = state.tasks.get(name)
    if task is not None and client.may_reach(state, [state.resolve_task_spec(task)]):
        return tuple(_make_serving_targets([task], state, dead))
    head, _, app = name.partition(".")
    while app:
        if (key := _find_resource_key(state, "services", app, client)) is not None:
            peers = [task for task in state.list_service_tasks(key) if _find_stable_replica_name(state, task) == head]
            if peers:
                return tuple(_make_overlay_targets(_filter_running_tasks(peers), state))
        if (key := _find_resource_key(state, "apps", app, client)) is not None:
            tasks = [task for task in state.list_app_tasks(key) if head in (str(task.slot), task.name, task.id)]
            if tasks:
                return tuple(_make_serving_targets(tasks, state, dead))
        label, _, app = app.partition(".")
        head = f"{head}.{label}"
    return None


def _find_stable_replica_name(state: State, task: Task) -> str | None:
    return state.resolve_task_spec(task).get_stable_hostname(task.slot) if task.wanted else None


def _resolve_docker_container_name(
    state: State, dead: Set[str], name: str, client: Client
) -> tuple[ResolvedAddress, ...] | None:
    """Resolve the host name or container name that Docker assigns to a container.

    Docker resolves these only on the container's own node, but clustered software announces its host name to peers on
    other nodes.
    """
    name = name.removesuffix(f".{NETWORK}")
    task = state.tasks.get(name.removeprefix(labels.container_name("")))
    if task is None and _HOST_NAME.fullmatch(name):
        named = (task for task in state.tasks.values() if _has_host_name(state, task, name))
        task = max(named, key=lambda task: task.serving, default=None)
    if task is None or not client.may_reach(state, [state.resolve_task_spec(task)]):
        return None
    return tuple(_make_serving_targets([task], state, dead))


def _has_host_name(state: State, task: Task, name: str) -> bool:
    if (task.status.engine_id or "").startswith(name):
        return True
    # The cheaper test comes first.
    return get_slot_hostname(state, task) == name and find_stable_hostname(state, task) is not None


def _filter_reachable_tasks(tasks: Iterable[Task], state: State, dead: Set[str]) -> Iterator[Task]:
    """Yield the tasks that have an address and are not on a dead node."""
    for task in tasks:
        if task.status.ip_address is None or task.node_id is None:
            continue
        if task.node_id not in dead or state.nodes[task.node_id].status is NodeStatus.RESTARTING:
            yield task


def _filter_running_tasks(tasks: Iterable[Task]) -> Iterator[Task]:
    for task in tasks:
        if task.status.state is TaskState.RUNNING and task.status.ip_address is not None and task.node_id is not None:
            yield task


def _make_serving_targets(tasks: Iterable[Task], state: State, dead: Set[str]) -> Iterator[ResolvedAddress]:
    """Yield the targets for the tasks that take traffic and are in the overlay network."""
    return _make_overlay_targets(_filter_reachable_tasks(filter(state.takes_traffic, tasks), state, dead), state)


def _make_overlay_targets(tasks: Iterable[Task], state: State, service: str | None = None) -> Iterator[ResolvedAddress]:
    """Yield the targets for the running `tasks` in the overlay, with all their ports or just those in `service`.

    An address outside of the overlay is valid on the task's own node only, and may belong to another container
    elsewhere.
    """
    ranges = [ipaddress.IPv4Network(text) for text in get_cluster_network(state).ranges]
    for task in tasks:
        address, node_id = task.status.ip_address, task.node_id
        assert address is not None
        assert node_id is not None
        if not any(ipaddress.IPv4Address(address) in known for known in ranges):
            continue
        ports = _TaskPorts(state.apps.get(task.app), service, state.resolve_task_spec(task), task.status.port_map)
        yield ResolvedAddress(address, task.status.ip6_address or "", ports, task.id, task.app, node_id)
