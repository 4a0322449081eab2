"""Nodes: membership, status, labels, maintenance and reports."""

from __future__ import annotations

from msgspec import field

from consensus.commands.base import Command
from consensus.model.node import HostPort, NodeCondition, NodeFacts, NodeStatus, Taint


class AddNode(Command, frozen=True):
    """Adds a node that has joined with a valid token. Refused while a live node has the same id."""

    node_id: str
    facts: NodeFacts


class StartNode(Command, frozen=True):
    """The report of a node's daemon at its start, which makes the node ready.

    Attributes:
        boot_id: identifies this run of the daemon.
        not_serving: the ids of the tasks that no longer serve, as after a power cut. A lost node can report only after
            this command, and its replicas must get no requests in between.
    """

    node_id: str
    boot_id: str
    facts: NodeFacts
    not_serving: tuple[str, ...] = ()


class SetNodeStatus(Command, frozen=True):
    """The leader's decision about a node's status. Refused if the status is no longer `expected`."""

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
    """Replaces the labels and taints that were set through the API."""

    node_id: str
    labels: dict[str, str]
    taints: list[Taint] = field(default_factory=list)


class ChangeNodeLabels(Command, frozen=True):
    """Changes single labels and taints.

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
    """Removes a node from the cluster. Refused while the node has unfinished tasks, except with `force`.

    With `unless_last`, it is also refused if no other node would be left for the apps.
    """

    node_id: str
    force: bool = False
    unless_last: bool = False


class ReportPorts(Command, frozen=True):
    """The host ports that the node's daemon cannot open because other programs use them."""

    node_id: str
    boot_id: str
    taken: tuple[HostPort, ...]


class ReportPaths(Command, frozen=True):
    """The paths that containers mount, and whether they exist on the node."""

    node_id: str
    boot_id: str
    found: dict[str, bool]


class ReportDevices(Command, frozen=True):
    """All devices of a node, as in `Node.devices`."""

    node_id: str
    boot_id: str
    devices: dict[str, tuple[str, ...]]


class ReportFacts(Command, frozen=True):
    """The node's facts, reported when they change while its daemon runs, such as after an upgrade of its engine."""

    node_id: str
    boot_id: str
    facts: NodeFacts


class ReportConditions(Command, frozen=True):
    """All present problems of a node. `since_s` of each condition is set when the command is applied."""

    node_id: str
    boot_id: str
    conditions: tuple[NodeCondition, ...]


class MarkUnreachable(Command, frozen=True):
    """Sets the condition UNREACHABLE of a node, or with an empty `message` clears it."""

    node_id: str
    message: str


class EvacuateNode(Command, frozen=True):
    """Moves tasks that can run elsewhere off a node that cannot start containers, until it can again."""

    node_id: str
