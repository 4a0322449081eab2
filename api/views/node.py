"""API views of nodes, which combine the Raft state with resource metrics from gossip."""

from collections.abc import Mapping

from msgspec import Struct

from api.deps import ClusterView, MemberView
from api.views.container import get_display_status
from api.views.struct_fields import extract_struct_fields
from consensus.authorization.access import Access, RequiredPermission
from consensus.authorization.namespace_scope import NamespaceScope
from consensus.encoding.timestamp import format_utc
from consensus.model.devices import list_individual_devices
from consensus.model.node import Node, NodeStatus
from consensus.model.operation import OperationStep
from consensus.model.overlay_network import OverlayMode, OverlayStatus
from consensus.queries.apps.devices import map_devices_to_tasks
from consensus.queries.nodes.drain import measure_drain_progress
from consensus.queries.nodes.volume_drain_blockers import list_mirror_blockers
from consensus.queries.operations.operation_conflicts import RULES, describe_wait, list_node_conflicts
from consensus.store.state import State
from consensus.store.tables import find_namespace


class NodeResources(Struct, frozen=True, kw_only=True):
    """The resources of a node: CPU in cores, memory and disk in bytes.

    The available amounts are those that the node last reported as free.
    """

    cpu_total: float
    cpu_available: float
    memory_total: int
    memory_available: int
    disk_total: int
    disk_available: int


class _CommonNodeFields(Struct, frozen=True, kw_only=True):
    """The node fields that the list view and the detail view share.

    Attributes:
        cloud_instance: the name of the cloud instance that runs this node, or null for other machines.
    """

    id: str
    address: str
    api_port: int
    peer_port: int
    status: str
    message: str
    role: str
    leader: bool
    version: str
    engine: str
    architecture: str
    maintenance: bool
    draining: bool
    joined_at: str
    labels: dict[str, str]
    cloud_instance: str | None
    resources: NodeResources


class NodeItem(_CommonNodeFields, frozen=True, kw_only=True):
    """A node.

    Attributes:
        containers: the number of containers on it.
    """

    containers: int


class NodeContainer(Struct, frozen=True):
    """A container on a node."""

    id: str
    name: str
    status: str


class TaintView(Struct, frozen=True):
    """A taint of a node."""

    key: str
    value: str
    effect: str


class CapabilityView(Struct, frozen=True):
    """A capability that the machine has or lacks.

    Attributes:
        detail: what provides it, or what is missing.
    """

    name: str
    available: bool
    detail: str


class NodeNetwork(Struct, frozen=True):
    """A node's subnets and status in the overlay network.

    Attributes:
        overlay_status: ``connected``, ``degraded`` or ``disabled``.
        overlay_message: why the node is not connected.
        capabilities: the networking capabilities detected on the machine. Empty until its daemon has checked.
    """

    subnet: str | None
    subnet6: str | None
    overlay_status: str
    overlay_message: str
    capabilities: list[CapabilityView]


class HostPortView(Struct, frozen=True):
    """A port of a node."""

    port: int
    protocol: str


class ConditionView(Struct, frozen=True):
    """A problem on a node that is otherwise still in service.

    Attributes:
        type: ``engine_unavailable``, ``disk_full``, ``port_closed``, ``domains_closed``, ``no_isolation``,
            ``no_memory_limits`` or ``unreachable``.
        message: the cause.
    """

    type: str
    message: str
    since: str


class NodeDevice(Struct, frozen=True):
    """A GPU or another device of a node.

    Attributes:
        name: its CDI name, such as ``nvidia.com/gpu=0``.
        reserved: whether a replica has exclusive use of it.
        container_id: the ID of that replica, if the user may see it.
    """

    name: str
    reserved: bool
    container_id: str | None


class NodeStoragePool(Struct, frozen=True):
    """Whether a node supports a storage pool, which replicated volumes require.

    Attributes:
        kind: ``path`` for a directory on btrfs, ``file`` for a file on a loop device; empty if it is not available.
        message: why it is not available.
    """

    available: bool
    kind: str
    message: str


class NodeDetail(_CommonNodeFields, frozen=True, kw_only=True):
    """A node with its containers, taints and network.

    Attributes:
        taken_ports: published ports that another program uses.
        missing_paths: paths that containers mount and that do not exist on the node.
        devices: the devices listed in the node's CDI files.
        conditions: the problems of the node.
        storage_pool: null until the node has reported it.
    """

    containers: list[NodeContainer]
    taints: list[TaintView]
    network: NodeNetwork
    taken_ports: list[HostPortView]
    missing_paths: list[str]
    devices: list[NodeDevice]
    conditions: list[ConditionView]
    storage_pool: NodeStoragePool | None
    drain: DrainView | None
    rtt_ms: float | None


class DrainRemaining(Struct, frozen=True):
    """Something that remains on a draining node: a container, a volume, a cloud floating IP or an operation.

    A volume is listed only if it is replicated and not mounted.

    Attributes:
        id: the container's ID, the volume's name, or the IP address.
        app: empty for a volume or an address.
        volume: the name of the replicated volume, or of the volume whose move the container is waiting for. Otherwise
            empty.
        message: what it is waiting for.
        blocked: whether it will not move automatically.
        pinned: whether it is blocked by a volume on the node, so that waiting does not help.
        operation: whether it is a migration, a restore or another operation that must finish first.
    """

    id: str
    app: str
    message: str
    blocked: bool
    pinned: bool = False
    volume: str = ""
    operation: bool = False


class DrainView(Struct, frozen=True):
    """The progress of a drain: `done` of `total` containers have left the node.

    Attributes:
        copies: messages about the node's replicas of other nodes' volumes, and about data that it retains for undo.
            These do not hold up the drain, but `hivemind leave` and the deletion of a cloud machine wait for them.
    """

    total: int
    done: int
    remaining: list[DrainRemaining]
    copies: list[str] = []


def make_drain_view(state: State, node: Node, reach: NamespaceScope) -> DrainView | None:
    progress = measure_drain_progress(state, node)
    if progress is None:
        return None
    remaining = [
        DrainRemaining(
            one.task_id or one.volume or one.address or one.stack,
            one.app,
            one.message,
            one.blocked,
            one.pinned,
            one.volume,
            operation=bool(one.stack),
        )
        for one in progress.remaining
        if reach.holds(
            one.stack or find_namespace(state, "tasks" if one.task_id else "volumes", one.task_id or one.volume)
        )
    ]
    copies = [
        hold.message
        for hold in list_mirror_blockers(state, node.id)
        if reach.holds(state.volumes[hold.volume].namespace)
    ]
    copies += [
        f"`hivemind leave` is {describe_wait(claim)}"
        for claim in list_node_conflicts(state, OperationStep.LEAVE, node.id)
        if claim.activity not in RULES[OperationStep.DRAIN].waits and reach.holds(claim.stack)
    ]
    return DrainView(progress.total, progress.total - len(progress.remaining), remaining, copies)


def get_node_display_status(node: Node) -> str:
    """Return the node's status for API clients.

    For a ready node that accepts no new containers, the status names the reason.
    """
    if node.status is not NodeStatus.READY:
        return node.status.value
    if node.obstacle is not None:
        return node.obstacle.kind.value
    return "maintenance" if node.maintenance or node.draining else node.status.value


def _make_node_resources(node: Node, member: MemberView | None) -> NodeResources:
    facts = node.facts
    vitals = member.vitals if member is not None else None
    if vitals is None:
        # Without metrics the load is unknown, so report no free resources.
        return NodeResources(
            cpu_total=facts.cpu_cores,
            cpu_available=0.0,
            memory_total=facts.memory_bytes,
            memory_available=0,
            disk_total=facts.disk_bytes,
            disk_available=0,
        )
    return NodeResources(
        cpu_total=facts.cpu_cores,
        cpu_available=round(max(0.0, facts.cpu_cores * (1 - vitals.cpu_percent / 100)), 3),
        memory_total=facts.memory_bytes or vitals.memory_total_bytes,
        memory_available=vitals.memory_available_bytes,
        disk_total=facts.disk_bytes or vitals.disk_total_bytes,
        disk_available=vitals.disk_available_bytes,
    )


VIEW_CONTAINERS = RequiredPermission(Access.VIEW, "containers:read")
Members = Mapping[str, MemberView]
"""The gossip members by node ID, as `ClusterView.members` returns them. Call that method only once per response,
because it copies the member table.
"""


def make_node_item(state: State, cluster: ClusterView, members: Members, node: Node) -> NodeItem:
    facts = node.facts
    return NodeItem(
        id=node.id,
        address=facts.address,
        api_port=facts.api_port,
        peer_port=facts.peer_port,
        status=get_node_display_status(node),
        message=node.status_message or (node.obstacle.message if node.obstacle is not None else ""),
        role="manager" if node.id in cluster.voters else "worker",
        leader=node.id == cluster.leader_id,
        version=facts.version,
        engine=facts.engine,
        architecture=facts.architecture,
        maintenance=node.maintenance,
        draining=node.draining,
        joined_at=format_utc(node.joined_at_s),
        labels=node.all_labels,
        cloud_instance=_find_cloud_instance_name(state, node),
        resources=_make_node_resources(node, members.get(node.id)),
        containers=len(state.task_ids_by_node.get(node.id, ())),
    )


def _find_cloud_instance_name(state: State, node: Node) -> str | None:
    machines = state.cloud_machines.values()
    return next((machine.name for machine in machines if machine.node_id == node.id), None)


def make_node_detail(state: State, cluster: ClusterView, node: Node, *, reach: NamespaceScope) -> NodeDetail:
    """Return the detail view of a node.

    A node runs containers of all namespaces, so `containers` is filtered to the namespaces in `reach`.
    """
    members = cluster.members()
    item, member = make_node_item(state, cluster, members, node), members.get(node.id)
    tasks = sorted(state.list_node_tasks(node.id), key=lambda task: (task.app, task.slot, task.id))
    pool = state.storage_pools.get(node.id)
    return NodeDetail(
        **extract_struct_fields(_CommonNodeFields, item),
        containers=[
            NodeContainer(task.id, task.name, get_display_status(state, task))
            for task in tasks
            if reach.holds(state.resolve_task_spec(task).namespace)
        ],
        taints=[TaintView(taint.key, taint.value, taint.effect) for taint in node.taints],
        network=make_node_network_view(node, member),
        taken_ports=[HostPortView(port.port, port.protocol) for port in node.taken_ports],
        devices=_list_devices(state, node, reach),
        missing_paths=_missing_paths(state, node, reach),
        conditions=[ConditionView(each.kind.value, each.message, format_utc(each.since_s)) for each in node.conditions],
        storage_pool=None if pool is None else NodeStoragePool(not pool.problem, pool.kind, pool.problem),
        drain=make_drain_view(state, node, reach),
        rtt_ms=None if member is None or member.rtt_s is None else round(member.rtt_s * 1000, 3),
    )


def _list_devices(state: State, node: Node, reach: NamespaceScope) -> list[NodeDevice]:
    holders = map_devices_to_tasks(state, node)
    shown = {
        unit: each
        for unit, each in holders.items()
        if reach.holds(state.resolve_task_spec(state.tasks[each]).namespace)
    }
    return [NodeDevice(unit, unit in holders, shown.get(unit)) for unit in list_individual_devices(node.devices)]


def _missing_paths(state: State, node: Node, reach: NamespaceScope) -> list[str]:
    missing = [path for path, exists in node.host_paths.items() if not exists]
    if not missing:
        return []
    specs = [spec for spec in state.specs.values() if reach.holds(spec.namespace)]
    mounted = frozenset().union(*(spec.host_paths | state.list_per_node_volume_paths(spec) for spec in specs))
    return [path for path in missing if path in mounted]


def make_node_network_view(node: Node, member: MemberView | None) -> NodeNetwork:
    status, message = _compute_overlay_status(node, member)
    reported = () if node.overlay is None else node.overlay.capabilities
    capabilities = [CapabilityView(each.name, each.available, each.detail) for each in reported]
    return NodeNetwork(node.subnet, node.subnet6, status.value, message, capabilities)


def _compute_overlay_status(node: Node, member: MemberView | None) -> tuple[OverlayStatus, str]:
    """Return the node's overlay status and the reason for it.

    A node that the other members cannot reach is degraded, regardless of what it last reported.
    """
    if node.facts.overlay is OverlayMode.OFF:
        return OverlayStatus.DISABLED, node.facts.overlay_reason
    if member is None or member.state != "alive":
        return OverlayStatus.DEGRADED, "the node does not respond"
    if node.overlay is None:
        return OverlayStatus.DEGRADED, "its daemon is starting"
    return node.overlay.status, node.overlay.reason
