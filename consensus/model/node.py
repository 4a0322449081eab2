"""Nodes: the present and former members of the cluster."""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable

from msgspec import Struct, field

from consensus.model.architecture import runs
from consensus.model.devices import Holding
from consensus.model.network import OverlayMode, OverlayReport

MOST_HOST_PATHS = 200
TENANT_LABEL = "hivemind.tenant"
"""The label of a node that runs only containers of one tenant, with `isolation_level: hard`: the tenant's id."""


class NodeStatus(enum.StrEnum):
    """The replicated status of a node. It follows gossip with a delay."""

    JOINING = "joining"
    READY = "ready"
    RESTARTING = "restarting"
    LOST = "lost"
    LEFT = "left"


class ConditionKind(enum.StrEnum):
    """Problems of a node that answers."""

    ENGINE_UNAVAILABLE = "engine_unavailable"
    DISK_FULL = "disk_full"
    PORT_CLOSED = "port_closed"
    DOMAINS_CLOSED = "domains_closed"
    NO_ISOLATION = "no_isolation"
    NO_MEMORY_LIMITS = "no_memory_limits"
    UNREACHABLE = "unreachable"
    """The node does not get the log. The leader sets this condition, and the node itself all others."""

    @property
    def stops_work(self) -> bool:
        """Whether the node cannot start containers."""
        return self in (ConditionKind.ENGINE_UNAVAILABLE, ConditionKind.DISK_FULL, ConditionKind.UNREACHABLE)


class NodeCondition(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Something that is wrong with a node.

    Attributes:
        message: the cause, such as the engine's error or the closed ports.
        since_s: Unix time.
        domains: for DOMAINS_CLOSED, the reason for each domain, and for all under ""; empty below feature level 5.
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
    """A port of a machine."""

    port: int
    protocol: str = "tcp"

    def __str__(self) -> str:
        return f"{self.port}/{self.protocol}"


class NodeFacts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a node reports about itself when its daemon starts.

    `overlay_reason` says why the node has no overlay. `overlay_key` is its WireGuard public key in base64.
    """

    address: str
    api_port: int
    peer_port: int
    version: str = ""
    engine: str = ""
    engine_version: str = ""
    architecture: str = ""
    emulates: list[str] = field(default_factory=list)
    """Further architectures that the node runs by emulation."""
    cpu_cores: float = 0.0
    memory_bytes: int = 0
    disk_bytes: int = 0
    labels: dict[str, str] = field(default_factory=dict)
    feature_level: int = 1
    """The newest level that the daemon knows (consensus/log/features.py)."""
    overlay: OverlayMode = OverlayMode.OFF
    overlay_reason: str = ""
    overlay_key: str = ""

    def runs(self, image_architecture: str) -> bool:
        """Whether the node can run images of this architecture."""
        return runs(self.architecture, self.emulates, image_architecture)


class RemovedNode(Struct, frozen=True):
    """The tombstone of a removed node, which is refused everywhere although its certificate is still valid."""

    id: str
    removed_at_s: float


class Node(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A member of the cluster.

    Attributes:
        boot_id: the run of the daemon, by which the leader distinguishes a restart from a pause.
        drained_tasks: the number of tasks when the drain began.
        interrupted: the apps that an operation was changing when the maintenance began, with the id of their
            deployment or "". Their replicas may still start here; see `consensus.queries.resumption`.
        subnet: the node's part of the overlay's range; `subnet6` is that of IPv6.
        overlay: the state of the overlay on this node; None until the present run of the daemon has reported it.
        taken_ports: published ports that another program occupies on this node.
        host_paths: paths that containers mount → whether they exist on this node. If there are MOST_HOST_PATHS, further
            ones are unknown.
        devices: the CDI names of its devices, each with the units that it stands for; see `consensus.model.devices`.
        holdings: the devices that tasks have got here, by task id. Those of tasks that are gone count for nothing.
        conditions: the problems that the daemon reported last, at most one of each kind.
        evacuated: whether replicas that can run elsewhere leave, because a condition has lasted too long.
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
    holdings: dict[str, Holding] = field(default_factory=dict)

    def has_path(self, path: str, *, unless_known: bool) -> bool:
        """Whether the path exists; `unless_known` while the node has not looked for it."""
        return self.host_paths.get(path, unless_known or len(self.host_paths) >= MOST_HOST_PATHS)

    @property
    def all_labels(self) -> dict[str, str]:
        """The daemon's own labels, overlaid with those that were set through the API."""
        return {**self.facts.labels, **self.labels}

    @property
    def tenant(self) -> str | None:
        """The tenant whose containers alone may run here."""
        return self.labels.get(TENANT_LABEL) or self.facts.labels.get(TENANT_LABEL)

    def belongs_to(self, tenant: str | None) -> bool:
        """Whether the node is for the containers of `tenant`; see `State.find_node_tenant`."""
        return tenant is None or (self.tenant or "") == tenant

    @property
    def filters_packets(self) -> bool:
        """Whether it is part of the overlay, where packets between containers are checked."""
        return self.subnet is not None and self.facts.overlay is not OverlayMode.OFF

    @property
    def holds_tasks(self) -> bool:
        """Whether its tasks count as alive. Containers keep running while their daemon restarts."""
        return self.status in (NodeStatus.READY, NodeStatus.RESTARTING)

    @property
    def may_have_bound(self) -> bool:
        """Whether tasks that are bound to this node may start here, which maintenance does not prevent."""
        return self.status is NodeStatus.READY and not self.draining and self.obstacle is None

    @property
    def schedulable(self) -> bool:
        return self.may_have_bound and not self.maintenance

    @property
    def obstacle(self) -> NodeCondition | None:
        """The first condition that prevents the start of containers."""
        return next((condition for condition in self.conditions if condition.kind.stops_work), None)

    def condition(self, kind: ConditionKind) -> NodeCondition | None:
        return next((condition for condition in self.conditions if condition.kind is kind), None)


def normalize_host_name(host_name: str) -> str:
    """Return the part of a host name with which a generated node ID begins."""
    return re.sub(r"[^a-z0-9-]+", "-", host_name.split(".")[0].lower()).strip("-")[:40]


def strip_id_suffix(node_id: str) -> str:
    """Remove the random suffix of a generated node ID, which leaves its host name."""
    return re.sub(r"-[0-9a-f]{6}\Z", "", node_id)


def name_nodes(node_ids: Iterable[str]) -> str:
    """The ids for a message, of which the first three are spelt out: ``n1, n2, n3 and 4 more``."""
    ids = sorted(set(node_ids))
    return ", ".join(ids[:3]) + (f" and {len(ids) - 3} more" if ids[3:] else "")
