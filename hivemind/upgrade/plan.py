"""Plan a cluster upgrade: find the newest version, check for blockers, and order the nodes. Does no I/O."""

import math
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct

from api.interfaces.upgrade import NodeUpgrade, NodeUpgradeStatus, UpgradeRefused
from consensus.model.component_alerts import list_failing_components
from consensus.model.node import Node, NodeStatus, format_node_ids
from consensus.queries.operations.reboots import find_running_reboot
from consensus.store.state import State
from hivemind.installation.services import Installation, Method, SwapState
from hivemind.upgrade.manual_upgrade_commands import explain_manual_upgrade


class ClusterInventory(Struct, frozen=True, kw_only=True):
    """A snapshot of the cluster and of the versions installed on its nodes.

    Attributes:
        installations: the installation of each node that responded, or None if the node is too old to report it.
        silent: the error message for each node that did not respond.
    """

    state: State
    leader: str | None
    voters: tuple[str, ...]
    installations: Mapping[str, Installation | None]
    silent: Mapping[str, str]

    def list_members(self) -> list[Node]:
        return [node for _, node in sorted(self.state.nodes.items()) if node.status is not NodeStatus.LEFT]

    def list_known_installations(self) -> list[tuple[str, Installation]]:
        return [(node_id, each) for node_id, each in sorted(self.installations.items()) if each is not None]


def choose_newest_version_node(survey: ClusterInventory, preferred: str) -> str:
    """Choose a node that runs the newest build: by feature level, then version, then first installation time.

    If several nodes run that build, choose `preferred` if possible. Raises UpgradeRefused if two builds tie.
    """
    # Use each build's earliest installation time. Installing an old build later, as on a joining node, does not make it
    # newer.
    first_s: dict[str, float] = {}
    for _, each in survey.list_known_installations():
        first_s[each.digest] = min(first_s.get(each.digest, math.inf), _get_installed_at_s(each))
    ranks = {
        node_id: (each.feature_level, each.release, first_s[each.digest])
        for node_id, each in survey.list_known_installations()
    }
    if not ranks:
        raise UpgradeRefused("no node reports its version")
    digests = {node_id: each.digest for node_id, each in survey.list_known_installations()}
    highest = max(ranks.values())
    newest = [node_id for node_id, rank in ranks.items() if rank == highest]
    if len({digests[node_id] for node_id in newest}) > 1:
        raise UpgradeRefused(
            f"{format_node_ids(newest)} run different builds of one version, and none is known to be the"
            " newest: select the"
            " source with `hivemind cluster upgrade --from NODE`"
        )
    return preferred if digests.get(preferred) == digests[newest[0]] else newest[0]


def _get_installed_at_s(installed: Installation) -> float:
    """Return when a machine got its current build, in Unix seconds.

    An upgrade's start time takes precedence, because the upgrade may have reused files from an earlier installation.
    """
    swap = installed.swap
    if swap is not None and swap.state in (SwapState.TRYING, SwapState.CONFIRMED) and swap.digest == installed.digest:
        return swap.began_at_s
    return -math.inf if installed.installed_at_s is None else installed.installed_at_s


def list_restart_blockers(survey: ClusterInventory) -> Iterator[str]:
    """Yield the reasons why no daemon may be restarted now, such as a node that is not ready.

    If all nodes are ready, a cluster with three or more voters keeps its quorum during one restart.
    """
    if survey.leader is None:
        yield "the cluster has no leader"
    if find_running_reboot(survey.state) is not None:
        yield "a reboot of nodes is in progress"
    for node in survey.list_members():
        if node.status is NodeStatus.LOST:
            yield f"node {node.id} is lost: bring it back, or remove it with `hivemind node rm {node.id}`"
        elif node.status is not NodeStatus.READY:
            yield f"node {node.id} is {node.status}"
        elif node.id not in survey.installations:
            yield survey.silent.get(node.id, f"node {node.id} has just joined")


def list_unconfirmed_upgrades(survey: ClusterInventory) -> Iterator[str]:
    """Yield a message for each node whose new version is not confirmed yet, and whose daemon may thus restart."""
    for node_id, installed in survey.list_known_installations():
        if installed.swap is not None and not installed.swap.state.is_final:
            yield f"node {node_id} is still verifying its new version"


def list_downgrade_blockers(survey: ClusterInventory, source: str, program: Installation) -> Iterator[str]:
    """Yield a message if installing the version `program` would downgrade a node to a lower feature level.

    That version could not read data that was stored at the higher level.
    """
    higher = [
        node_id for node_id, each in survey.list_known_installations() if each.feature_level > program.feature_level
    ]
    if higher:
        yield (
            f"node {source} supports only feature level {program.feature_level}, which is below"
            f" {format_node_ids(higher)}"
        )


def list_node_errors(state: State, node_id: str) -> set[str]:
    """Describe a node's conditions and failing components. The upgrade stops if a new version adds any."""
    node = state.nodes.get(node_id)
    parts = {
        f"its component {part} is failing"
        for each, part in list_failing_components(state.alerts.values())
        if each == node_id
    }
    return parts | {f"it has the condition {each.kind}" for each in (node.conditions if node is not None else ())}


def order_nodes_for_upgrade(node_ids: Iterable[str], survey: ClusterInventory) -> list[str]:
    """Return the nodes in upgrade order: non-voters first, as they carry the least risk, and the leader last."""
    return sorted(node_ids, key=lambda node_id: (node_id == survey.leader, node_id in survey.voters, node_id))


def is_ready_for_install_script(installed: Installation | None) -> bool:
    """Return whether the install script would upgrade a node with a trial, after moving its replicated volumes."""
    return installed is not None and installed.method is Method.SCRIPT and not installed.obstacle


def plan_node_upgrades(survey: ClusterInventory, program: Installation, install_command: str) -> list[NodeUpgrade]:
    """Return the planned action for each responding node in an upgrade to `program`."""
    planned = []
    for node_id in order_nodes_for_upgrade(survey.installations.keys() & survey.state.nodes.keys(), survey):
        installed, facts = survey.installations[node_id], survey.state.nodes[node_id].facts
        message = command = ""
        if installed is not None and installed.digest == program.digest:
            status = NodeUpgradeStatus.CURRENT
        elif installed is not None and is_ready_for_install_script(installed) and installed.can_unpack_this_version:
            status = NodeUpgradeStatus.WAITING
        else:
            status = NodeUpgradeStatus.MANUAL
            message, command = explain_manual_upgrade(facts, installed, program.version, install_command)
        planned.append(
            NodeUpgrade(
                node_id=node_id,
                status=status,
                method=installed.method.value if installed is not None else "",
                version=installed.version if installed is not None else facts.version,
                digest=installed.digest if installed is not None else "",
                message=message,
                command=command,
            )
        )
    return sorted(planned, key=lambda each: (each.status is not NodeUpgradeStatus.CURRENT, bool(each.message)))


def list_leader_outage_warnings(survey: ClusterInventory, planned: Iterable[NodeUpgrade]) -> Iterator[str]:
    for each in planned:
        if each.status is not NodeUpgradeStatus.CURRENT and each.node_id in survey.voters and len(survey.voters) < 3:
            yield f"while node {each.node_id} restarts, the cluster has no leader and accepts no changes"
