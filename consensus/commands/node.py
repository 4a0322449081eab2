"""Raft commands for nodes: membership, status, labels, maintenance and reports."""

from msgspec import field

from consensus.commands.base import Command
from consensus.model.host_path_home import PathKind
from consensus.model.node import HostPort, NodeCondition, NodeFacts, NodeStatus, Taint


class AddNode(Command, frozen=True):
    """Add a node that has joined with a valid token. Rejected while a live node has the same id."""

    node_id: str
    facts: NodeFacts


class StartNode(Command, frozen=True):
    """Record that a node's daemon has started, which makes the node ready.

    Attributes:
        boot_id: identifies this run of the daemon.
        not_serving: the ids of the node's tasks that are no longer serving, as after a power cut. A lost node can
            report task statuses only after this command, and these replicas must get no requests in between.
    """

    node_id: str
    boot_id: str
    facts: NodeFacts
    not_serving: tuple[str, ...] = ()


class SetNodeStatus(Command, frozen=True):
    """Set a node's status. Proposed by the leader, and rejected if the status is no longer `expected`."""

    node_id: str
    expected: NodeStatus
    status: NodeStatus
    boot_id: str = ""
    message: str = ""


class SetMaintenance(Command, frozen=True):
    node_id: str
    enable: bool
    drain: bool = False


class LabelNode(Command, frozen=True):
    """Replace the node's labels and taints that were set through the API."""

    node_id: str
    labels: dict[str, str]
    taints: list[Taint] = field(default_factory=list)


class ChangeNodeLabels(Command, frozen=True):
    """Add, change or remove individual labels and taints of a node.

    Attributes:
        labels: the new values; None removes the label.
        add_taints: each replaces a taint with the same key and effect.
        remove_taints: an empty effect matches all effects.
    """

    node_id: str
    labels: dict[str, str | None] = field(default_factory=dict)
    add_taints: list[Taint] = field(default_factory=list)
    remove_taints: list[Taint] = field(default_factory=list)


class RemoveNode(Command, frozen=True):
    """Remove a node from the cluster. Rejected while the node has unfinished tasks, unless `force` is set.

    With `unless_last`, it is also rejected if no other node would be left to run the apps.
    """

    node_id: str
    force: bool = False
    unless_last: bool = False


class ReportPorts(Command, frozen=True):
    """Record the host ports that a node's daemon cannot open because other programs use them."""

    node_id: str
    boot_id: str
    taken: tuple[HostPort, ...]


class ReportPaths(Command, frozen=True):
    """Record which of the host paths that containers mount exist on a node, and what they contain."""

    node_id: str
    boot_id: str
    found: dict[str, bool]
    kinds: dict[str, PathKind] = field(default_factory=dict)


class ReportDevices(Command, frozen=True):
    """Record all of a node's devices, in the format of `Node.devices`."""

    node_id: str
    boot_id: str
    devices: dict[str, tuple[str, ...]]


class ReportFacts(Command, frozen=True):
    """Record a change in a node's facts (engine, capacity, addresses) while its daemon is running."""

    node_id: str
    boot_id: str
    facts: NodeFacts
    machine: str = ""


class ReportConditions(Command, frozen=True):
    """Replace a node's conditions (its current problems). Their `since_s` is set when the command is applied."""

    node_id: str
    boot_id: str
    conditions: tuple[NodeCondition, ...]


class MarkUnreachable(Command, frozen=True):
    """Set a node's `UNREACHABLE` condition, or clear it if `message` is empty."""

    node_id: str
    message: str


class EvacuateNode(Command, frozen=True):
    """Move all movable tasks off a node that cannot start containers, until it can again."""

    node_id: str
