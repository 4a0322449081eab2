"""Decides which program is the newest, what forbids an upgrade, and whose turn it is. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct

from api.interfaces.upgrade import NodeUpgrade, NodeUpgradeStatus, UpgradeRefused
from consensus.model.node import Node, NodeStatus, name_nodes
from consensus.model.part_alerts import list_failing_parts
from consensus.queries.reboots import find_running_reboot
from consensus.store.state import State
from hivemind.installation.services import Installation, Method, SwapState
from hivemind.upgrade.commands import explain_manual_upgrade


class Survey(Struct, frozen=True, kw_only=True):
    """The cluster at one moment.

    Attributes:
        installations: of the nodes that answered; None for a version that does not describe its installation.
        silent: why the other nodes gave no answer.
    """

    state: State
    leader: str | None
    voters: tuple[str, ...]
    installations: Mapping[str, Installation | None]
    silent: Mapping[str, str]

    def list_members(self) -> list[Node]:
        return [node for _, node in sorted(self.state.nodes.items()) if node.status is not NodeStatus.LEFT]

    def list_described(self) -> list[tuple[str, Installation]]:
        return [(node_id, each) for node_id, each in sorted(self.installations.items()) if each is not None]


def choose_source(survey: Survey, preferred: str) -> str:
    """Return a node with the newest program: by feature level, then by version, then by its first installation.

    Of several nodes with that program, it is `preferred` if possible. Raises UpgradeRefused if two programs tie.
    """
    # A machine that gets an old program late, as by joining, does not make that program new.
    first_s: dict[str, float] = {}
    for _, each in survey.list_described():
        first_s[each.digest] = min(first_s.get(each.digest, math.inf), _date_installation(each))
    ranks = {node_id: (*_rank_version(each), first_s[each.digest]) for node_id, each in survey.list_described()}
    if not ranks:
        raise UpgradeRefused("no node reports its version")
    digests = {node_id: each.digest for node_id, each in survey.list_described()}
    highest = max(ranks.values())
    newest = [node_id for node_id, rank in ranks.items() if rank == highest]
    if len({digests[node_id] for node_id in newest}) > 1:
        raise UpgradeRefused(
            f"{name_nodes(newest)} run different builds of one version, and none is known to be the newest: select the"
            " source with `hivemind cluster upgrade --from NODE`"
        )
    return preferred if digests.get(preferred) == digests[newest[0]] else newest[0]


def _rank_version(installed: Installation) -> tuple[int, tuple[int, ...]]:
    release = re.match(r"\d+(\.\d+)*", installed.version)
    return installed.feature_level, tuple(map(int, release[0].split("."))) if release else ()


def _date_installation(installed: Installation) -> float:
    """Return when the machine got its program, in Unix seconds. A swap may use files that were kept from earlier."""
    swap = installed.swap
    if swap is not None and swap.state in (SwapState.TRYING, SwapState.CONFIRMED) and swap.digest == installed.digest:
        return swap.began_at_s
    return -math.inf if installed.installed_at_s is None else installed.installed_at_s


def list_absences(survey: Survey) -> Iterator[str]:
    """Yield why no daemon may restart now. With all nodes ready, one restart leaves three or more voters a quorum."""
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


def list_open_swaps(survey: Survey) -> Iterator[str]:
    """Yield the nodes whose program is not confirmed, so that their daemons may restart at any time."""
    for node_id, installed in survey.list_described():
        if installed.swap is not None and not installed.swap.state.is_final:
            yield f"node {node_id} is still verifying its new version"


def list_downgrades(survey: Survey, source: str, program: Installation) -> Iterator[str]:
    """Yield why `program` is too old: it could not read what a program of a higher feature level has stored."""
    higher = [node_id for node_id, each in survey.list_described() if each.feature_level > program.feature_level]
    if higher:
        yield f"node {source} supports only feature level {program.feature_level}, which is below {name_nodes(higher)}"


def list_troubles(state: State, node_id: str) -> set[str]:
    """Return the conditions and failing parts of a node. One that a new program brings stops the upgrade."""
    node = state.nodes.get(node_id)
    parts = {
        f"its component {part} is failing"
        for each, part in list_failing_parts(state.alerts.values())
        if each == node_id
    }
    return parts | {f"it has the condition {each.kind}" for each in (node.conditions if node is not None else ())}


def order_turns(node_ids: Iterable[str], survey: Survey) -> list[str]:
    """Return the nodes in the order of their turns: those without a vote risk least, and the leader is last."""
    return sorted(node_ids, key=lambda node_id: (node_id == survey.leader, node_id in survey.voters, node_id))


def plan_nodes(survey: Survey, program: Installation, install_command: str) -> list[NodeUpgrade]:
    """Return what an upgrade to `program` does with each node that has answered."""
    planned = []
    for node_id in order_turns(survey.installations.keys() & survey.state.nodes.keys(), survey):
        installed, facts = survey.installations[node_id], survey.state.nodes[node_id].facts
        message = command = ""
        if installed is not None and installed.digest == program.digest:
            status = NodeUpgradeStatus.CURRENT
        elif installed is not None and installed.method is Method.SCRIPT and not installed.obstacle:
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


def list_warnings(survey: Survey, planned: Iterable[NodeUpgrade]) -> Iterator[str]:
    for each in planned:
        if each.status is not NodeUpgradeStatus.CURRENT and each.node_id in survey.voters and len(survey.voters) < 3:
            yield f"while node {each.node_id} restarts, the cluster has no leader and accepts no changes"
