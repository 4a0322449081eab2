"""Computes alerts about corrupted volume data from the reports of the nodes' storage pools."""

from collections.abc import Iterator

from consensus.model.alert import AlertKind, Severity
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.model.volume_copies import live_copy_id
from consensus.model.volume_group import DamagedVolume, VolumeGroup
from consensus.queries.alert_reconciliation import ObservedProblem
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.queries.volumes.durable_responses import delays_responses, must_wait_without_mirror
from consensus.queries.volumes.volume_groups import find_volume_group, has_damaged_data_on_node, list_intact_mirrors
from consensus.store.state import State

KINDS = AlertKind.VOLUME_DAMAGED, AlertKind.POOL_DAMAGED
MIN_ALERT_DURATION_S = 60.0
"""The minimum duration of an alert about a damaged mirror.

Without it, a small mirror would be rebuilt before the alert receivers are notified.
"""


def explain_delayed_mirror_rebuild(state: State, group: VolumeGroup, volume: str, node_id: str) -> str:
    """Return why the damaged mirror on `node_id` cannot be rebuilt now, or "" if it can."""
    if has_damaged_data_on_node(state, [volume], group.writer):
        return f"the data on node {group.writer} is damaged, too"
    is_needed = delays_responses(state, group) and must_wait_without_mirror(state, group.namespace)
    if is_needed and group.in_sync_mirror_ids == [node_id] and (group.handover is None or group.handover.to != node_id):
        return "`without_copy: wait` would stall writes meanwhile; add a replica, or unset that option for now"
    return ""


def list_damage_problems(state: State) -> Iterator[tuple[tuple[AlertKind, str], ObservedProblem]]:
    """Yield ((kind, subject), problem) for each damaged volume and damaged storage pool."""
    for node_id, pool in state.storage_pools.items():
        if pool.damage is None or is_node_lost_or_removed(state, node_id):
            continue
        if root := pool.damage.errors_in:
            message = (
                f"the storage pool of node {node_id} has I/O or checksum errors, but no volume has a damaged file; its"
                " metadata or retained data may be damaged. Check `dmesg` and the disk, and drain the node if the disk"
                f" is failing. A clean scrub, or `btrfs device stats -z {root}`, resolves this alert"
            )
            yield (AlertKind.POOL_DAMAGED, node_id), ObservedProblem(Severity.WARNING, f"node/{node_id}", message)
        for name, found in pool.damage.volumes.items():
            if name in state.volumes and (problem := _make_damage_problem(state, state.volumes[name], node_id, found)):
                yield (AlertKind.VOLUME_DAMAGED, live_copy_id(name, node_id)), problem


def list_recent_mirror_damage_alerts(
    state: State, now_s: float
) -> Iterator[tuple[tuple[AlertKind, str], ObservedProblem, float]]:
    """Yield (alert key, problem, end time) for each recent alert about a damaged mirror.

    This keeps the alert open for its minimum duration. The message is worded for the case that the damage is already
    gone.
    """
    for alert in state.list_alerts(AlertKind.VOLUME_DAMAGED):
        # Damage on the writer is critical, and only a user can repair it.
        if alert.severity is Severity.WARNING and 0 <= now_s - alert.created_at_s < MIN_ALERT_DURATION_S:
            volume, _, node_id = alert.topic[1].rpartition("@")
            damage = f"a copy of volume {volume} on node {node_id} had unreadable files"
            message = f"{damage}, and was rebuilt or removed. Check that node's disk"
            problem = ObservedProblem(alert.severity, alert.resource, message)
            yield (AlertKind.VOLUME_DAMAGED, alert.topic[1]), problem, alert.created_at_s + MIN_ALERT_DURATION_S


def _make_damage_problem(state: State, volume: Volume, node_id: str, found: DamagedVolume) -> ObservedProblem | None:
    more = found.count - len(found.files)
    files = ", ".join(found.files) + (f" and {more} more" if more else "")
    damage = f"volume {volume.namespace}/{strip_namespace(volume.name)} on node {node_id} has unreadable files: {files}"
    group, resource = find_volume_group(state, volume.name), f"volume/{volume.name}"
    if find_live_copy(state, volume.name, node_id) is not None:
        severity = Severity.WARNING if volume.snapshot else Severity.CRITICAL
        return ObservedProblem(
            severity, resource, f"{damage}. {_suggest_repair(state, volume, group)}, and check that disk"
        )
    if group is None or node_id not in group.mirror_ids:
        return None
    if delay := explain_delayed_mirror_rebuild(state, group, volume.name, node_id):
        step = f"It is not rebuilt yet: {delay}"
    else:
        step = f"Its rebuild failed, and will be retried: {found.problem}" if found.problem else "It is being rebuilt"
    return ObservedProblem(Severity.WARNING, resource, f"the replica of {damage}. {step}. Check that node's disk")


def _suggest_repair(state: State, volume: Volume, group: VolumeGroup | None) -> str:
    if volume.snapshot:
        return "Delete this snapshot"
    if group is not None and (intact := list_intact_mirrors(state, group)):
        move = f"hivemind volume move {strip_namespace(volume.name)} {intact[0]} -n {volume.namespace}"
        return f"Switch to the replica with `{move}`, which loses no writes and rebuilds this copy"
    return "Replace or delete these files, or restore a backup (`hivemind help restores`)"
