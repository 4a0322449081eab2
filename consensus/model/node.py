"""The replicated records of cluster nodes, both current members and removed ones."""

import enum
import re
from collections.abc import Iterable

from msgspec import Struct, field

from consensus.model.architecture import can_run_architecture
from consensus.model.devices import DeviceAllocation
from consensus.model.host_path_home import PathKind, list_parents
from consensus.model.overlay_network import OverlayMode, OverlayReport

MAX_HOST_PATHS = 200
TENANT_LABEL = "hivemind.tenant"
"""The label that dedicates a node to one tenant with `isolation_level: hard`. Its value is the tenant's id."""


class NodeStatus(enum.StrEnum):
    """A node's status in the replicated state. It lags behind the gossip protocol's view."""

    JOINING = "joining"
    READY = "ready"
    RESTARTING = "restarting"
    LOST = "lost"
    LEFT = "left"


class ConditionKind(enum.StrEnum):
    """The kinds of problems that a running node can have."""

    ENGINE_UNAVAILABLE = "engine_unavailable"
    DISK_FULL = "disk_full"
    PORT_CLOSED = "port_closed"
    DOMAINS_CLOSED = "domains_closed"
    NO_ISOLATION = "no_isolation"
    NO_MEMORY_LIMITS = "no_memory_limits"
    UNREACHABLE = "unreachable"
    """The node is not receiving the Raft log. The leader sets this condition; the node itself reports all others."""

    @property
    def blocks_container_starts(self) -> bool:
        """Whether this condition prevents the node from starting containers."""
        return self in (ConditionKind.ENGINE_UNAVAILABLE, ConditionKind.DISK_FULL, ConditionKind.UNREACHABLE)


class NodeCondition(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A current problem of a node.

    Attributes:
        message: the cause, such as the container engine's error or the list of closed ports.
        since_s: when the problem began, in Unix time.
        domains: for DOMAINS_CLOSED, maps each affected domain to the reason. The key "" applies to all domains. Empty
            below feature level 5.
    """

    kind: ConditionKind
    message: str
    since_s: float = 0.0
    domains: dict[str, str] = field(default_factory=dict)


class Taint(Struct, frozen=True, omit_defaults=True):
    key: str
    value: str = ""
    effect: str = "NoSchedule"


class HostPort(Struct, frozen=True, order=True):
    """A port number and protocol on a node's host."""

    port: int
    protocol: str = "tcp"

    def __str__(self) -> str:
        return f"{self.port}/{self.protocol}"


class NodeFacts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The information that a node reports about itself when its daemon starts.

    `overlay_reason` explains why the node has no overlay network. `overlay_key` is the node's WireGuard public key in
    base64.
    """

    address: str
    api_port: int
    peer_port: int
    version: str = ""
    engine: str = ""
    engine_version: str = ""
    architecture: str = ""
    emulates: list[str] = field(default_factory=list)
    """Additional CPU architectures that the node can run through emulation."""
    cpu_cores: float = 0.0
    memory_bytes: int = 0
    disk_bytes: int = 0
    labels: dict[str, str] = field(default_factory=dict)
    feature_level: int = 1
    """The highest feature level that the daemon supports (consensus/log/feature_levels.py)."""
    overlay: OverlayMode = OverlayMode.OFF
    overlay_reason: str = ""
    overlay_key: str = ""

    def runs(self, image_architecture: str) -> bool:
        """Return whether the node can run images of this architecture."""
        return can_run_architecture(self.architecture, self.emulates, image_architecture)


class RemovedNode(Struct, frozen=True):
    """The tombstone of a removed node. All nodes reject that node, even though its certificate is still valid."""

    id: str
    removed_at_s: float


class Node(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A member of the cluster.

    Attributes:
        boot_id: identifies the current run of the daemon, so that the leader can distinguish a restart from a pause.
        drained_tasks: the number of tasks when the drain began.
        interrupted: the apps that were being changed when maintenance began, each with its deployment id or "".
            Replicas of these apps may still start on this node; see `consensus.queries.nodes.restart_during_drain`.
        subnet: the node's IPv4 subnet of the overlay network. `subnet6` is the IPv6 subnet.
        overlay: the status of the overlay network on this node; None until the current run of the daemon has reported
            it.
        taken_ports: published ports that another program is using on this node.
        host_paths: maps each host path that containers mount to whether it exists on this node. At most MAX_HOST_PATHS
            paths are tracked; any others are unknown.
        path_kinds: what each existing host path contains, by normalized path; from feature level 9 on.
        devices: maps the CDI name of each device to the individual devices that the name stands for; see
            `consensus.model.devices`.
        holdings: the devices allocated to tasks on this node, by task id. Entries for tasks that no longer exist are
            ignored.
        conditions: the problems that the daemon last reported, at most one of each kind.
        evacuated: whether replicas that can run elsewhere are being moved off the node because a condition has lasted
            too long.
        machine: identifies the node's machine, so that deploys from it are recognised. Empty if its engine is remote.
    """

    id: str
    facts: NodeFacts
    status: NodeStatus = NodeStatus.JOINING
    status_message: str = ""
    status_since_s: float
    joined_at_s: float
    boot_id: str = ""
    maintenance: bool = False
    draining: bool = False
    drained_tasks: int = 0
    interrupted: dict[str, str] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    taints: list[Taint] = field(default_factory=list)
    subnet: str | None = None
    subnet6: str | None = None
    overlay: OverlayReport | None = None
    taken_ports: tuple[HostPort, ...] = ()
    conditions: tuple[NodeCondition, ...] = ()
    evacuated: bool = False
    host_paths: dict[str, bool] = field(default_factory=dict)
    devices: dict[str, tuple[str, ...]] = field(default_factory=dict)
    holdings: dict[str, DeviceAllocation] = field(default_factory=dict)
    machine: str = ""
    path_kinds: dict[str, PathKind] = field(default_factory=dict)

    def has_host_path(self, path: str, *, unless_known: bool) -> bool:
        """Return whether a host path exists on the node.

        For a path that the node has not checked yet, the result is `unless_known`. If the node already tracks the
        maximum number of paths, an unchecked path is assumed to exist.
        """
        return self.host_paths.get(path, unless_known or len(self.host_paths) >= MAX_HOST_PATHS)

    def find_path_kind(self, path: str) -> PathKind | None:
        """Return what the node has reported for a normalized host path or its nearest parent, or None."""
        kinds = self.path_kinds
        return (
            next((kinds[each] for each in (path, *list_parents(path)[:-1]) if each in kinds), None) if kinds else None
        )

    @property
    def all_labels(self) -> dict[str, str]:
        """The labels from the daemon's configuration, overridden by the labels set through the API."""
        return {**self.facts.labels, **self.labels}

    @property
    def tenant(self) -> str | None:
        """The tenant to which this node is dedicated, or None if the node is shared."""
        return self.labels.get(TENANT_LABEL) or self.facts.labels.get(TENANT_LABEL)

    def is_dedicated_to_tenant(self, tenant: str | None) -> bool:
        """Return whether the node is dedicated to `tenant`; see `State.find_required_tenant_label`.

        A `tenant` of None matches every node, and "" matches the nodes that are not dedicated to a tenant.
        """
        return tenant is None or (self.tenant or "") == tenant

    @property
    def filters_packets(self) -> bool:
        """Whether the node is part of the overlay network, where traffic between containers is filtered."""
        return self.subnet is not None and self.facts.overlay is not OverlayMode.OFF

    @property
    def tasks_count_as_alive(self) -> bool:
        """Whether the node's tasks are considered alive. Containers keep running while their daemon restarts."""
        return self.status in (NodeStatus.READY, NodeStatus.RESTARTING)

    @property
    def accepts_bound_tasks(self) -> bool:
        """Whether tasks that are bound to this node may start on it. Maintenance mode does not prevent that."""
        return self.status is NodeStatus.READY and not self.draining and self.obstacle is None

    @property
    def schedulable(self) -> bool:
        return self.accepts_bound_tasks and not self.maintenance

    @property
    def obstacle(self) -> NodeCondition | None:
        """The first condition that prevents the node from starting containers, or None."""
        return next((condition for condition in self.conditions if condition.kind.blocks_container_starts), None)

    def condition(self, kind: ConditionKind) -> NodeCondition | None:
        return next((condition for condition in self.conditions if condition.kind is kind), None)


def normalize_host_name(host_name: str) -> str:
    """Convert a host name to the prefix of a generated node ID."""
    return re.sub(r"[^a-z0-9-]+", "-", host_name.split(".")[0].lower()).strip("-")[:40]


def strip_id_suffix(node_id: str) -> str:
    """Remove the random suffix of a generated node ID, which leaves its host name."""
    return re.sub(r"-[0-9a-f]{6}\Z", "", node_id)


def format_node_ids(node_ids: Iterable[str]) -> str:
    """Format node ids for a message, listing at most three: ``n1, n2, n3 and 4 more``."""
    ids = sorted(set(node_ids))
    return ", ".join(ids[:3]) + (f" and {len(ids) - 3} more" if ids[3:] else "")
