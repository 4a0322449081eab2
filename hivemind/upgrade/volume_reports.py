"""Describe what a cluster upgrade does to replicated volumes, and what it waits for. Does no I/O."""

import math
from collections.abc import Iterable, Iterator

from api.interfaces.upgrade import NodeUpgrade, NodeUpgradeStatus
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.volume_groups import find_volume_group, list_group_tasks
from consensus.store.state import State
from hivemind.lifecycle.writer_handover import (
    describe_refused_upgrade,
    describe_volume,
    explain_handover_blocker,
    list_groups_that_fail_over,
)
from hivemind.upgrade.plan import ClusterInventory, is_ready_for_install_script


def list_handover_blockers(state: State, node_id: str) -> Iterator[str]:
    """Yield a message for each volume that must move off the node before its upgrade, but cannot."""
    for group in list_groups_that_fail_over(state, node_id):
        if problem := explain_handover_blocker(state, group):
            yield describe_refused_upgrade(state, group, problem)


def list_handover_warnings(survey: ClusterInventory, planned: Iterable[NodeUpgrade]) -> Iterator[str]:
    """Yield a message for each volume that has to move during the planned upgrade."""
    state = survey.state
    for node in planned:
        if node.status is NodeUpgradeStatus.CURRENT:
            continue
        for group in list_groups_that_fail_over(state, node.node_id):
            if not is_ready_for_install_script(survey.installations[node.node_id]):
                argument = format_for_command(group.volumes[0], group.namespace)
                yield (
                    f"before you upgrade node {node.node_id}, run `hivemind volume move {argument}"
                    f" {group.mirror_ids[0]}`: otherwise a new version that does not start can lose writes"
                )
            elif problem := explain_handover_blocker(state, group):
                yield describe_refused_upgrade(state, group, problem)
            elif node.status is NodeUpgradeStatus.MANUAL:
                yield (
                    f"the install script first moves {describe_volume(group)} off node {node.node_id}, which restarts"
                    " its apps"
                )
            else:
                yield f"{describe_volume(group)} first moves off node {node.node_id}, which restarts its apps"


def list_apps_not_back(before: State, state: State, groups: Iterable[VolumeGroup]) -> Iterator[str]:
    """Yield a message for each app of the moved `groups` that has fewer serving replicas on them than `before`."""
    for group in groups:
        if (moved := find_volume_group(state, group.volumes[0])) is None:
            continue
        served = [task.app for task in list_group_tasks(before, group) if task.wanted and before.serves(task)]
        serving = [task.app for task in list_group_tasks(state, moved) if task.wanted and state.serves(task)]
        for name in sorted(set(served) & state.apps.keys()):
            if serving.count(name) < min(served.count(name), state.apps[name].spec.replicas):
                yield f"app {strip_namespace(name)} is not ready since {describe_volume(group)} moved to {moved.writer}"


def list_failovers(before: State, state: State) -> Iterator[str]:
    """Yield a message for each failover since the state `before`, with the writes that it may have lost."""
    known = {group.promotion for group in before.volume_groups.values()}
    for _, group in sorted(state.volume_groups.items()):
        if (promotion := group.promotion) is None or promotion in known:
            continue
        loss = f"up to {math.ceil(max(promotion.lag_s, promotion.most_lost_s))} s of writes"
        if group.kept_responses or group.lossless_databases:
            loss += ", except database commits and responses that were confirmed by the replica"
        yield (
            f"{describe_volume(group)} failed over from node {promotion.former} to {promotion.node_id}, and lost"
            f" {loss}: `hivemind volume kept ls -n {group.namespace}` lists the data of node {promotion.former}"
        )
